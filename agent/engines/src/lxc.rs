//! Driver for LXC. There is no daemon: a container is a directory, and a running one has a command
//! socket and a cgroup.

mod operations;

use std::fs;
use std::path::{Path, PathBuf};

use peerage_inventory::{Engine, Guest, Kind, Manager, ManagerKind, State};

pub(super) use self::operations::LxcEngine;
use super::discovery::{EngineSite, SOCKETS, sorted_entries};
use super::driver::EngineError;
use super::polled::GuestScanner;
use super::processes;

pub(super) struct Lxc {
    folder: PathBuf,
    /// Whether Proxmox VE is installed. It keeps its containers here under their numeric ids, and
    /// its own driver lists them.
    has_pve: bool,
}

impl Lxc {
    pub(super) fn new(site: &EngineSite) -> Self {
        Self {
            folder: site.place.clone(),
            has_pve: EngineSite::detect(Engine::Pve.into()).is_some(),
        }
    }
}

impl GuestScanner for Lxc {
    fn scan_guests(&mut self) -> Result<Vec<Guest>, EngineError> {
        // Report an unreadable directory, which `sorted_entries` would show as empty.
        fs::read_dir(&self.folder).map_err(|error| EngineError::from_io(&self.folder, &error))?;
        let mut folders = sorted_entries(&self.folder);
        // Keep a directory unless its `config` is known to be missing, because other users usually
        // cannot read a container's directory.
        folders.retain(|folder| {
            folder.is_dir() && !matches!(folder.join("config").try_exists(), Ok(false))
        });
        let sockets =
            if folders.is_empty() { Vec::new() } else { fs::read(SOCKETS).unwrap_or_default() };
        let sockets = String::from_utf8_lossy(&sockets);
        // A running container listens on the abstract socket `@FOLDER/command`.
        let running =
            sockets.lines().filter_map(|line| line.split_once(" @")?.1.strip_suffix("/command"));
        let running: Vec<&Path> = running.map(Path::new).collect();
        let guests = folders.iter().filter_map(|folder| {
            let name = folder.file_name()?.to_str()?;
            let is_plain_lxc = !self.has_pve || name.parse::<u32>().is_err();
            is_plain_lxc.then(|| read_container(folder, name, running.contains(&folder.as_path())))
        });
        Ok(guests.collect())
    }
}

fn read_container(folder: &Path, name: &str, is_running: bool) -> Guest {
    let group = processes::cgroup_dir(&format!("/lxc.payload.{name}"));
    let (state, word) = match is_running {
        false => (State::Stopped, "STOPPED"),
        true if processes::is_frozen(&group) => (State::Paused, "FROZEN"),
        true => (State::Running, "RUNNING"),
    };
    let config = fs::read_to_string(folder.join("config")).unwrap_or_default();
    let pairs = config.lines().filter_map(|line| line.split_once('='));
    let pairs = Vec::from_iter(pairs.map(|(key, value)| (key.trim(), value.trim())));
    let starts_at_boot = pairs.contains(&("lxc.start.auto", "1"));
    let pid = is_running.then(|| processes::init_pid(&group)).flatten();
    let macs = pairs.iter().filter(|(key, _)| key.ends_with(".hwaddr"));
    Guest {
        pid,
        since_ms: pid.and_then(processes::start_time_ms),
        macs: macs.map(|(_, mac)| mac.to_string()).collect(),
        manager: starts_at_boot.then(|| Manager::new(ManagerKind::Autostart, "")),
        is_transient: pairs.contains(&("lxc.ephemeral", "1")),
        ..Guest::new(Engine::Lxc, name, name, Kind::Container, state, word)
    }
}
