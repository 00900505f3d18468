//! Starts a host's VMs in their order when it boots.
//!
//! libvirt starts the domains with autostart in no particular order, unless the file [`AUTOSTARTED`]
//! says that it has done so in this boot (`virDriverShouldAutostart`). If a VM has a start order,
//! `peerage-vms-start.service` creates that file before libvirt's daemon starts, and then starts all
//! those domains itself. It does the same to leave out the VMs that the agent's [`verdict`] names.
//! It also loads the containers' firewall. It works without the agent and the helper.
//!
//! The autostart flag stays libvirt's own, so a host without this unit still starts its VMs.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use peerage_guest::vm::VmId;
use peerage_guest::vm::health::StartProgress;
use peerage_helper::FILE;
use peerage_helper::vms::{RECORD_EXTENSION, state_dir};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::shutdown::{is_shutting_down, startup_of};
use super::verdict;
use crate::error::AtPath as _;
use crate::hypervisor::Hypervisor;
use crate::libvirt::Libvirt;
use crate::state::StateDir;
use crate::system::{LocalSystem, start_marks};
use crate::{firewall, log};

/// The first argument that selects the startup.
pub const STARTUP: &str = "@vm-startup";

const STATUS_DIR: &str = "/run/libvirt/qemu";
const AUTOSTARTED: &str = "/run/libvirt/qemu/autostarted";

/// Exists while this program owes the starts. It is in the unit's runtime directory, which systemd
/// removes when the unit ends.
const IN_PROGRESS: &str = "run/peerage-vms-start/in-progress";

/// How long libvirt's daemon may take to answer. It waits for the host's mounts and networks.
const LIBVIRT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the step `hold`, before libvirt's daemon starts, or `run`.
///
/// # Errors
/// `/run` cannot be written, or libvirt does not answer.
pub fn startup_main(step: Option<&str>) -> Result<()> {
    log::begin(io::stderr);
    let state = StateDir(state_dir(Path::new(FILE)));
    match step {
        Some("hold") => hold_autostart(&state),
        Some("run") if is_in_progress(Path::new("/")) => start_all(&state),
        Some("run") => Ok(()),
        _ => fail!(Invalid, "only systemd runs this command"),
    }
}

/// Returns whether the host with this root directory has yet to start some of its VMs.
pub(crate) fn is_in_progress(root: &Path) -> bool {
    root.join(IN_PROGRESS).exists()
}

fn hold_autostart(state: &StateDir) -> Result<()> {
    let verdict = verdict::wait(state)?;
    let unfiltered = firewall::load_at_boot(state)?;
    let held = verdict.stale.union(&verdict.on_trial).chain(&unfiltered);
    for id in held.filter(|id| id.is_container()) {
        // The agent then pauses a stale container.
        if let Err(error) = verdict::turn_off_onboot(state, id) {
            warn!(container = %id, %error, "cannot keep the container from starting");
        }
    }

    let holds_vm = verdict.held().any(|id| !id.is_container());
    let has_order =
        state.list(RECORD_EXTENSION)?.iter().any(|id| startup_of(state, id).affects_boot());
    if !(has_order || holds_vm) || Path::new(AUTOSTARTED).exists() {
        return Ok(());
    }
    // This comes first: libvirt must never be held back without anyone to do its work.
    fs::write(Path::new("/").join(IN_PROGRESS), "").at(IN_PROGRESS)?;
    fs::create_dir_all(STATUS_DIR).at(STATUS_DIR)?;
    fs::write(AUTOSTARTED, "").at(AUTOSTARTED)
}

fn start_all(state: &StateDir) -> Result<()> {
    let (libvirt, domains) = wait_for_libvirt()?;
    let mut queue = Vec::new();
    for (id, name) in domains {
        queue.push((startup_of(state, &id), name, id));
    }
    queue.sort_by_cached_key(|(startup, name, _)| (startup.rank(), name.clone()));

    // The `up` delay of the last VM that has started. It is waited out once, before the next start.
    let mut delay = Duration::ZERO;
    for (startup, name, id) in queue {
        if !is_due(&libvirt, &id) {
            continue;
        }
        // libvirt's daemon may exit while it is idle.
        libvirt.disconnect();
        thread::sleep(std::mem::take(&mut delay));
        // A user may have started the VM during the delay.
        if !is_due(&libvirt, &id) {
            continue;
        }

        // This unit stops only after libvirt, when the other VMs have been shut down.
        if is_shutting_down().unwrap_or(false) {
            return Ok(());
        }

        info!(vm = %id, name, "starting the VM");
        match libvirt.start(&id) {
            Ok(()) => delay = Duration::from_secs(startup.up.unwrap_or(0).into()),
            // The agent reports that, and repeats the start once the VM's storages are there.
            Err(error) => warn!(vm = %id, name, %error, "cannot start the VM"),
        }
    }
    Ok(())
}

/// Returns whether a domain starts at boot, may do so, and has not run since.
fn is_due(libvirt: &Libvirt, id: &VmId) -> bool {
    if start_marks::read(&LocalSystem, id) == StartProgress::Started {
        return false;
    }
    if verdict::read().held().any(|held| held == id) {
        info!(vm = %id, "leaving the VM off, because another host may run it");
        return false;
    }
    // The daemon may be restarting.
    let lookup = libvirt.state(id).or_else(|_| {
        let (reconnected, _domains) = wait_for_libvirt()?;
        reconnected.state(id)
    });
    match lookup {
        Ok(state) => state.is_some_and(|state| state.autostart && state.live_xml.is_none()),
        Err(error) => {
            warn!(vm = %id, %error, "cannot read the domain");
            false
        }
    }
}

/// Returns a connection, and the UUID and the name of each domain.
fn wait_for_libvirt() -> Result<(Libvirt, Vec<(VmId, String)>)> {
    let deadline = Instant::now() + LIBVIRT_TIMEOUT;
    loop {
        // This looks for the daemon's socket again.
        let libvirt = Libvirt::new()?;
        match libvirt.list() {
            Ok(domains) => return Ok((libvirt, domains)),
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => thread::sleep(RETRY_INTERVAL),
        }
    }
}
