//! Determines the state of a Proxmox VE guest.
//!
//! Whether a guest runs is taken from its process, as `qm` and `pct` do. The file `.rrd` only adds
//! QEMU's run state: pvestatd refreshes it every 10 s, and if pvestatd stalls, its lines stay for
//! five minutes (pve-cluster, `status.c`).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use peerage_inventory::{Kind, State};

use crate::discovery::SOCKETS;
use crate::processes;

/// The directory with the pid files of VMs. It exists on every Proxmox VE host.
const PID_DIR: &str = "/run/qemu-server";

/// Age after which a line of `.rrd` no longer counts as current.
const RRD_AGE_MAX: Duration = Duration::from_secs(60);

/// Tolerance for comparing a process's start time, which is derived from the boot time in whole
/// seconds, with other times.
const START_TIME_SLACK: Duration = Duration::from_secs(2);

/// A guest's line in `.rrd`: `pve-vm-9.0/ID:UPTIME:NAME:STATUS:TEMPLATE:TIME:…` (pvestatd,
/// `update_qemu_status`).
pub(super) struct RrdLine<'a> {
    status: &'a str,
    time: SystemTime,
}

impl<'a> RrdLine<'a> {
    /// Parses a line, and returns it with the guest's id. Returns `None` for nodes and storages.
    pub(super) fn parse(line: &'a str) -> Option<(&'a str, Self)> {
        let mut fields =
            line.split_once('/').filter(|(series, _)| series.contains("-vm"))?.1.split(':');
        let id = fields.next()?;
        let status = fields.nth(2)?;
        let seconds = fields.nth(1).and_then(|time| time.parse::<u32>().ok()).unwrap_or(0);
        Some((id, Self { status, time: UNIX_EPOCH + Duration::from_secs(seconds.into()) }))
    }
}

/// The main process of a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    Alive {
        pid: Option<u32>,
        started: Option<SystemTime>,
    },
    Gone,
    /// The host's runtime files cannot be seen, for example from inside a container.
    NotVisible,
}

impl Process {
    pub(super) fn pid(self) -> Option<u32> {
        match self {
            Self::Alive { pid, .. } => pid,
            Self::Gone | Self::NotVisible => None,
        }
    }

    fn alive(pid: Option<u32>) -> Self {
        let started = pid.and_then(processes::start_time_ms);
        Self::Alive { pid, started: started.map(|ms| UNIX_EPOCH + Duration::from_millis(ms)) }
    }
}

/// A snapshot of the host's runtime state. May block.
pub(super) struct Runtime {
    pid_dir: PathBuf,
    /// The contents of `/proc/net/unix`.
    sockets: String,
}

impl Runtime {
    pub(super) fn of_this_host() -> Self {
        let sockets = String::from_utf8_lossy(&fs::read(SOCKETS).unwrap_or_default()).into_owned();
        Self { pid_dir: PID_DIR.into(), sockets }
    }

    pub(super) fn find_process(&self, id: &str, kind: Kind) -> Process {
        if !self.pid_dir.exists() {
            return Process::NotVisible;
        }
        if kind == Kind::Vm {
            let pid_file = self.pid_dir.join(format!("{id}.pid"));
            return match fs::read_to_string(&pid_file) {
                Ok(pid) => find_qemu(&pid, &pid_file).unwrap_or(Process::Gone),
                Err(error) if error.kind() == ErrorKind::NotFound => Process::Gone,
                Err(_) => Process::NotVisible,
            };
        }
        // The monitor's command socket outlives the cgroup, until the container is cleaned up.
        let pid = processes::init_pid(&processes::cgroup_dir(&format!("/lxc/{id}")));
        let has_monitor = self.sockets.contains(&format!(" @/var/lib/lxc/{id}/command\n"));
        if pid.is_some() || has_monitor { Process::alive(pid) } else { Process::Gone }
    }
}

fn find_qemu(pid: &str, pid_file: &Path) -> Option<Process> {
    let pid: u32 = pid.trim().parse().ok()?;
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    let process = Process::alive(Some(pid));
    // A killed QEMU leaves its pid file, and another process can get the pid. The times alone are
    // not conclusive, because the clock may have been stepped.
    let written = fs::metadata(pid_file).and_then(|file| file.modified()).ok()?;
    let is_younger_than_file = matches!(process, Process::Alive { started: Some(at), .. } if at > written + START_TIME_SLACK);
    let has_qemu_name = name.trim() == "kvm" || name.starts_with("qemu");
    let is_pid_reused = is_younger_than_file && !has_qemu_name;
    if is_pid_reused { None } else { Some(process) }
}

/// Returns a guest's state and status string.
pub(super) fn state<'a>(
    kind: Kind,
    process: Process,
    line: Option<&RrdLine<'a>>,
    now: SystemTime,
) -> (State, &'a str) {
    let status = match (process, line) {
        (Process::Gone, _) => "stopped",
        (Process::NotVisible, line) => line.map_or("unknown", |line| line.status),
        (Process::Alive { started, .. }, Some(line)) if kind == Kind::Vm => {
            let is_earlier_run = line.status == "stopped"
                || started.is_some_and(|at| at > line.time + START_TIME_SLACK);
            match line.status {
                _ if is_earlier_run => "running",
                "running" => "running",
                _ if line.time + RRD_AGE_MAX < now => "running, but pvestatd is not reporting",
                status => status,
            }
        }
        (Process::Alive { .. }, _) => "running",
    };
    let state = match status {
        "running" => State::Running,
        "stopped" => State::Stopped,
        "paused" | "suspended" | "prelaunch" => State::Paused,
        // QEMU lives and keeps the guest's memory. `io-error` is the usual result of full storage.
        "internal-error" | "io-error" | "guest-panicked" => State::Paused,
        "shutdown" => State::Stopping,
        _ => State::Unknown,
    };
    (state, status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_decides_liveness_and_rrd_only_refines_it() {
        let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
        let alive = |seconds| Process::Alive { pid: Some(7), started: Some(at(seconds)) };
        for (process, status, time, expected) in [
            (alive(500), "stopped", 995, State::Running),
            (Process::Gone, "running", 995, State::Stopped),
            (alive(500), "io-error", 995, State::Paused),
            (alive(500), "guest-panicked", 995, State::Paused),
            (alive(999), "paused", 990, State::Running),
            (alive(500), "paused", 800, State::Unknown),
            (Process::NotVisible, "paused", 995, State::Paused),
        ] {
            let line = format!("pve-vm-9.0/100:77:mail:{status}:0:{time}:2:0.1");
            let (_, line) = RrdLine::parse(&line).unwrap();
            let (found, _) = state(Kind::Vm, process, Some(&line), at(1000));
            assert_eq!(found, expected, "{process:?} {status} {time}");
        }
        assert_eq!(state(Kind::Vm, alive(500), None, at(1000)).0, State::Running);
    }

    #[test]
    fn pid_file_of_a_dead_qemu_is_not_a_running_vm() {
        let folder = tempfile::tempdir().unwrap();
        let sockets = "00: 00000002 0 0 0001 01 9 @/var/lib/lxc/4000000001/command\n".to_owned();
        let runtime = Runtime { pid_dir: folder.path().into(), sockets };
        let file = folder.path().join("100.pid");
        let own = std::process::id();
        assert_eq!(runtime.find_process("100", Kind::Vm), Process::Gone);
        fs::write(&file, format!("{own}\n")).unwrap();
        assert_eq!(runtime.find_process("100", Kind::Vm).pid(), Some(own));
        // The file is older than the process, so the pid has been reused.
        fs::File::open(&file).unwrap().set_modified(UNIX_EPOCH).unwrap();
        assert_eq!(runtime.find_process("100", Kind::Vm), Process::Gone);
        assert_ne!(runtime.find_process("4000000001", Kind::Container), Process::Gone);
        assert_eq!(runtime.find_process("400000000", Kind::Container), Process::Gone);
    }
}
