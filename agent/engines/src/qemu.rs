//! Driver for QEMU processes that no engine started, found by their command lines. These guests are
//! listed but cannot be controlled.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use peerage_inventory::{Engine, GUESTS_MAX, Guest, Kind, State, mac, machine_id_hash};

use super::driver::EngineError;
use super::polled::GuestScanner;
use super::processes;

/// Command-line substrings that mark a QEMU as managed by an engine.
const MANAGED_MARKERS: [&str; 5] = [
    "/var/lib/libvirt/qemu/",
    "/run/qemu-server/",
    "/log/incus/",
    "/log/lxd/",
    "/snap/lxd/common/",
];

/// Number of scans in which a new process is inspected. After that it is inspected once every
/// [`RESCAN_INTERVAL`] scans, because it may become a QEMU through `exec`.
const INITIAL_SCANS: u32 = 3;
const RESCAN_INTERVAL: u32 = 60;

#[derive(Default)]
pub(super) struct Qemu {
    /// By pid: the number of scans that have seen the process, and its guest if it is a QEMU.
    processes: BTreeMap<u32, (u32, Option<Guest>)>,
}

impl GuestScanner for Qemu {
    fn scan_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        let entries = fs::read_dir("/proc")
            .map_err(|error| EngineError::from_io(Path::new("/proc"), &error))?;
        let mut before = std::mem::take(&mut self.processes);
        for pid in entries.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
            let (scans, mut guest) = before.remove(&pid).unwrap_or_default();
            // Adding the pid spreads the processes over the scans.
            let is_rescan_due = scans.wrapping_add(pid).is_multiple_of(RESCAN_INTERVAL);
            if scans < INITIAL_SCANS || guest.is_some() || is_rescan_due {
                guest = read_guest(pid);
            }
            self.processes.insert(pid, (scans.wrapping_add(1), guest));
        }
        let guests = self.processes.values().filter_map(|(_, guest)| guest.clone());
        Ok(guests.take(GUESTS_MAX).collect())
    }
}

fn read_guest(pid: u32) -> Option<Guest> {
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
    let guest = parse_cmdline(pid, &String::from_utf8_lossy(&line))?;
    let (state, word) = if processes::is_stopped(pid) {
        (State::Paused, "stopped by a signal")
    } else {
        (guest.state, "running")
    };
    Some(Guest { since_ms: processes::start_time_ms(pid), state, word: word.to_owned(), ..guest })
}

fn parse_cmdline(pid: u32, line: &str) -> Option<Guest> {
    let args: Vec<&str> = line.split('\0').collect();
    let value = |option: &str| args.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
    let mut options = args.iter().flat_map(|word| word.split(','));
    // libvirt starts a QEMU without a machine to probe its capabilities.
    let is_probe = value("-machine").is_some_and(|machine| machine.starts_with("none"));
    if line.is_empty() || is_probe || MANAGED_MARKERS.iter().any(|marker| line.contains(marker)) {
        return None;
    }
    let name = value("-name")
        .and_then(|name| name.split(',').next())
        .map(|name| name.trim_start_matches("guest="));
    let name = name.map_or_else(|| format!("qemu-{pid}"), str::to_owned);
    let id = value("-uuid").map_or_else(|| pid.to_string(), str::to_ascii_lowercase);
    Some(Guest {
        pid: Some(pid),
        macs: options.clone().filter_map(|option| mac(option.strip_prefix("mac=")?)).collect(),
        image: options
            .find_map(|option| option.strip_prefix("file="))
            .or(value("-hda"))
            .map(str::to_owned),
        machine: machine_id_hash(&id),
        ..Guest::new(Engine::Qemu, &id, &name, Kind::Vm, State::Running, "running")
    })
}
