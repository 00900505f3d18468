//! Driver for QEMU processes that no engine started, found by their command lines. These guests are
//! listed but cannot be controlled.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use peerage_model::guests::{Engine, GUESTS_MAX, Guest, Kind, State, mac, machine_mark};

use super::driver::Trouble;
use super::polled::Look;
use super::processes;

/// Command-line substrings that mark a QEMU as managed by an engine.
const CLAIMED: [&str; 5] = [
    "/var/lib/libvirt/qemu/",
    "/run/qemu-server/",
    "/log/incus/",
    "/log/lxd/",
    "/snap/lxd/common/",
];

/// Number of scans in which a new process is inspected. After that it is inspected once every
/// [`LOOKS_BETWEEN`] scans, because it may become a QEMU through `exec`.
const LOOKS_AT_FIRST: u32 = 3;
const LOOKS_BETWEEN: u32 = 60;

#[derive(Default)]
pub(super) struct Qemu {
    /// By pid: the number of scans that have seen the process, and its guest if it is a QEMU.
    processes: BTreeMap<u32, (u32, Option<Guest>)>,
}

impl Look for Qemu {
    fn look(&mut self) -> Result<Vec<Guest>, Trouble> {
        let all = fs::read_dir("/proc").map_err(|error| Trouble::at(Path::new("/proc"), &error))?;
        let mut before = std::mem::take(&mut self.processes);
        for pid in all.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            let (looks, mut guest) = before.remove(&pid).unwrap_or_default();
            if looks < LOOKS_AT_FIRST
                || guest.is_some()
                || looks.wrapping_add(pid).is_multiple_of(LOOKS_BETWEEN)
            {
                guest = read(pid);
            }
            self.processes.insert(pid, (looks.wrapping_add(1), guest));
        }
        Ok(self
            .processes
            .values()
            .filter_map(|(_, guest)| guest.clone())
            .take(GUESTS_MAX)
            .collect())
    }
}

fn read(pid: u32) -> Option<Guest> {
    // Check the name first: reading the command line can hang if the process is blocked on disk
    // I/O.
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    if !name.starts_with("qemu-system") && !["qemu-kvm", "kvm"].contains(&name.trim()) {
        return None;
    }
    // A QEMU inside a container is that container's guest, not the host's.
    if processes::is_in_container(pid) {
        return None;
    }
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let guest = guest(pid, &String::from_utf8_lossy(&line))?;
    let (state, word) = if processes::is_stopped(pid) {
        (State::Paused, "stopped by a signal")
    } else {
        (guest.state, "running")
    };
    Some(Guest { since_ms: processes::started_ms(pid), state, word: word.to_owned(), ..guest })
}

fn guest(pid: u32, line: &str) -> Option<Guest> {
    let words: Vec<&str> = line.split('\0').collect();
    let value = |option: &str| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
    let options = || words.iter().flat_map(|word| word.split(','));
    // libvirt starts a QEMU without a machine to probe its capabilities.
    let is_probe = value("-machine").is_some_and(|machine| machine.starts_with("none"));
    if line.is_empty() || is_probe || CLAIMED.iter().any(|sign| line.contains(sign)) {
        return None;
    }
    let name = value("-name")
        .and_then(|name| name.split(',').next())
        .map(|it| it.trim_start_matches("guest="));
    let name = name.map_or_else(|| format!("qemu-{pid}"), str::to_owned);
    let id = value("-uuid").map_or_else(|| pid.to_string(), str::to_ascii_lowercase);
    Some(Guest {
        pid: Some(pid),
        macs: options().filter_map(|option| mac(option.strip_prefix("mac=")?)).collect(),
        image: options()
            .find_map(|option| option.strip_prefix("file="))
            .or(value("-hda"))
            .map(str::to_owned),
        machine: machine_mark(&id),
        ..Guest::new(Engine::Qemu, &id, &name, Kind::Vm, State::Running, "running")
    })
}
