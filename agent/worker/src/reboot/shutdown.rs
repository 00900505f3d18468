//! Shuts down the guests that peerage manages when their host shuts down: in the reverse of their start
//! order, and at once where that is equal.
//!
//! `peerage-vms.service` runs this as root, and it needs neither the agent nor the helper.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::{Duration, Instant};
use std::{env, fs, io, thread};

use peerage_engines::RunState;
use peerage_guest::vm::{Startup, VmId};
use peerage_helper::FILE;
use peerage_helper::vms::{FAILOVER_MARKER, FROZEN_EXTENSION, RECORD_EXTENSION, state_dir};
use peerage_vm::Result;
use tracing::{info, warn};

use super::{leases, paused_vms};
use crate::error::run;
use crate::hypervisor::Hypervisor as _;
use crate::lease::marks::Marks;
use crate::libvirt::{Libvirt, SAVE_TIMEOUT};
use crate::state::StateDir;
use crate::{container, log};

/// The first argument that selects the shutdown.
pub const SHUTDOWN: &str = "@vm-shutdown";

const TIMEOUT_VARIABLE: &str = "PEERAGE_SHUTDOWN_TIMEOUT";
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(300);

/// How long libvirt may take to stop the remaining VMs after the timeout.
const DESTROY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a paused VM is waited for. An aborted migration resumes its source in this time.
const PAUSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The request is repeated, because a guest misses it while it boots.
const REQUEST_INTERVAL: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Where libvirt keeps a status file for each running domain.
const STATUS_DIR: &str = "/run/libvirt/qemu";

pub(crate) fn is_shutting_down() -> Result<bool> {
    let system_state = run(&["systemctl", "show", "--property=SystemState", "--value"])?;
    Ok(system_state.trim() == "stopping")
}

/// Shuts the VMs down if the host is shutting down.
///
/// # Errors
/// systemd does not answer, or the state directory cannot be read.
pub fn shutdown_main() -> Result<()> {
    log::begin(io::stderr);
    // The unit also stops when it is restarted or removed.
    if !is_shutting_down()? {
        return Ok(());
    }

    let state = StateDir(state_dir(Path::new(FILE)));
    let uses_failover = state.0.join(FAILOVER_MARKER).exists();
    if uses_failover && let Err(error) = Marks::create().and_then(|marks| marks.begin_shutdown()) {
        warn!(%error, "cannot keep the VMs with failover from being restarted");
    }
    let timeout = read_timeout();
    // The containers and the VMs do not wait for each other.
    thread::scope(|scope| {
        scope.spawn(|| {
            if let Err(error) = container::shutdown::shut_down_all(&state, timeout) {
                warn!(%error, "cannot shut the containers down");
            }
        });
        let result = if has_running_domains() { shut_down_all(&state, timeout) } else { Ok(()) };
        if uses_failover {
            leases::release_all(StateDir(state.0.clone()));
        }
        result
    })
}

fn shut_down_all(state: &StateDir, default_timeout: Duration) -> Result<()> {
    let mut groups = BTreeMap::<u64, Vec<(VmId, Duration)>>::new();
    for id in vms_to_stop(state)? {
        let startup = startup_of(state, &id);
        let timeout = match startup.down {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None => default_timeout,
        };
        groups.entry(startup.rank()).or_default().push((id, timeout));
    }
    for group in groups.into_values().rev() {
        shut_down_together(state, group);
    }
    paused_vms::save_foreign(state)
}

/// Shuts VMs down at once, each within its timeout, and waits for all of them.
fn shut_down_together(state: &StateDir, vms: Vec<(VmId, Duration)>) {
    let longest = vms.iter().map(|(_, timeout)| *timeout).max().unwrap_or_default();
    let mut deadline = Instant::now() + longest + DESTROY_TIMEOUT;
    // A thread sends a later deadline if it needs one, and drops its sender at its end.
    let (sender, deadlines) = mpsc::channel();
    // Each VM has its own thread and connection, since a call blocks while its QEMU hangs.
    for (id, timeout) in vms {
        let sender = sender.clone();
        let state = StateDir(state.0.clone());
        thread::spawn(move || {
            if let Err(error) = shut_down(&state, &id, timeout, &sender) {
                warn!(vm = %id, %error, "cannot stop the VM");
            }
        });
    }
    drop(sender);
    loop {
        match deadlines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(later) => deadline = deadline.max(later),
            Err(RecvTimeoutError::Disconnected) => return,
            Err(RecvTimeoutError::Timeout) => return warn!("libvirt has not stopped all VMs"),
        }
    }
}

/// Returns a VM's place in the order. A VM without a readable record has none.
pub(crate) fn startup_of(state: &StateDir, id: &VmId) -> Startup {
    let spec = state.read_spec(id).ok().flatten();
    spec.map(|spec| spec.startup).unwrap_or_default()
}

pub(crate) fn vms_to_stop(state: &StateDir) -> Result<Vec<VmId>> {
    // Killing a QEMU whose VM was taken over could let its pending writes reach the storage.
    let frozen = state.list(FROZEN_EXTENSION)?;
    let mut ids = state.list(RECORD_EXTENSION)?;
    ids.retain(|id| !frozen.contains(id));
    Ok(ids)
}

/// Does not ask libvirt: its idle daemon has exited, and cannot be activated during a shutdown.
fn has_running_domains() -> bool {
    let mut entries = fs::read_dir(STATUS_DIR).into_iter().flatten().flatten();
    entries.any(|entry| entry.path().extension() == Some("xml".as_ref()))
}

fn read_timeout() -> Duration {
    let Ok(text) = env::var(TIMEOUT_VARIABLE) else { return DEFAULT_TIMEOUT };
    match text.parse::<u32>() {
        Ok(seconds) => Duration::from_secs(seconds.into()),
        Err(error) => {
            warn!(%error, "ignoring {TIMEOUT_VARIABLE}, which is not a number of seconds");
            DEFAULT_TIMEOUT
        }
    }
}

fn shut_down(
    state: &StateDir,
    id: &VmId,
    timeout: Duration,
    deadlines: &Sender<Instant>,
) -> Result<()> {
    let libvirt = Libvirt::new()?;
    let started = Instant::now();
    let mut next_request = started;
    while started.elapsed() < timeout {
        match libvirt.run_state(id) {
            Ok(RunState::Off) => return Ok(()),
            Ok(RunState::Running) if Instant::now() >= next_request => {
                info!(vm = %id, "asking the VM to shut down");
                if let Err(error) = libvirt.request_shutdown(id) {
                    warn!(vm = %id, %error, "the request has failed");
                }
                next_request = Instant::now() + REQUEST_INTERVAL;
            }
            Ok(RunState::PausedByUser | RunState::PausedByMigration)
                if started.elapsed() >= PAUSE_TIMEOUT =>
            {
                break;
            }
            // An error that lasts is reported by the final call.
            Ok(_) | Err(_) => {}
        }
        thread::sleep(POLL_INTERVAL);
    }

    // A paused VM is never resumed, because another host may own its disks by now.
    if let Ok(RunState::PausedByUser | RunState::PausedByMigration | RunState::Other) =
        libvirt.run_state(id)
    {
        // The receiver is gone only if it has stopped waiting.
        let _ = deadlines.send(Instant::now() + SAVE_TIMEOUT);
        match paused_vms::save(&libvirt, state, id) {
            Ok(()) => return Ok(()),
            Err(error) => warn!(vm = %id, %error, "cannot save the memory of the paused VM"),
        }
    }

    // QEMU can still flush its disks now. Later, its storage and its network may be gone.
    warn!(vm = %id, "the VM has not shut down, and is forced off");
    libvirt.destroy(id)
}
