//! Gives up the leases of a host: when it shuts down, after its VMs and before its storages, or when
//! its package is removed.

use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{VmErrorKind, VmId};
use peerage_helper::FILE;
use peerage_helper::vms::{RECORD_EXTENSION, state_dir};
use peerage_vm::failover::{Absence, LeaseRecord, Protection};
use peerage_vm::spec::StorageDir;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use crate::error::run;
use crate::lease::lockspace::{Lockspace, NAME_PREFIX};
use crate::lease::marks::{Flag, Marks};
use crate::lease::{self, Lease, sanlock};
use crate::state::{LOCK_TIMEOUT, StateDir};
use crate::system::running_vms;

/// How long a storage that does not answer may delay the shutdown.
const TIMEOUT: Duration = Duration::from_secs(60);

const LEAVE_INTERVAL: Duration = Duration::from_millis(200);

/// The first argument that selects [`disarm_main`].
pub const DISARM: &str = "@vm-disarm";

/// Records that this host is away on purpose, releases its leases, and leaves its lockspaces.
pub(crate) fn release_all(state: StateDir) {
    let result = run_with_timeout(move || {
        let absence = read_absence();
        for id in state.list(RECORD_EXTENSION)? {
            if let Err(error) = record_absence(&state, &id, absence) {
                warn!(vm = %id, %error, "cannot record the shutdown");
            }
        }
        leave_all(&state)
    });
    if let Err(error) = result {
        warn!(%error, "cannot give up the leases");
    }
}

/// Lets this host's VMs run without their leases, and leaves its lockspaces. The package's scripts
/// run it after the agent has stopped, because nothing guards the VMs once the program is removed.
///
/// # Errors
/// The host may still hold a lease.
pub fn disarm_main() -> Result<()> {
    let state = StateDir(state_dir(Path::new(FILE)));
    run_with_timeout(move || {
        for id in state.list(RECORD_EXTENSION)? {
            disarm(&state, &id)?;
        }
        leave_all(&state)
    })
}

fn run_with_timeout(work: impl FnOnce() -> Result<()> + Send + 'static) -> Result<()> {
    let (result_sender, result_receiver) = mpsc::channel();
    thread::spawn(move || result_sender.send(work()));
    match result_receiver.recv_timeout(TIMEOUT) {
        Ok(result) => result,
        Err(_) => fail!(Failed, "a storage with leases does not answer"),
    }
}

fn disarm(state: &StateDir, id: &VmId) -> Result<()> {
    let Some(spec) = state.read_spec(id)? else { return Ok(()) };
    let Some(lease) = Lease::of_vm(state, &spec, LOCK_TIMEOUT)? else { return Ok(()) };
    if let Some(record) = lease.own_record()?
        && record.protection == Protection::Armed
        && !record.is_offered
    {
        // A claim without a lease version leaves the VM disarmed.
        lease.write(&record.claimed(&lease.host, None))?;
    }
    Ok(())
}

/// Releases each lease as soon as its writers are gone, also that of a VM that this host does not own.
fn leave_all(state: &StateDir) -> Result<()> {
    loop {
        for (id, mark) in Marks::create()?.guarded()? {
            let dir = StorageDir { storage: None, root: mark.storage_root, mount_point: None };
            if let Some(lockspace) = Lockspace::open(&dir)? {
                match Lease::open(state, &lockspace, &id, Duration::ZERO) {
                    Ok(lease) => drop(lease.release()?),
                    Err(error) if error.kind == VmErrorKind::Busy => {}
                    Err(error) => return Err(error),
                }
            }
        }

        let mut names: Vec<String> = sanlock::status()?.lockspaces.into_keys().collect();
        names.retain(|name| name.starts_with(NAME_PREFIX));
        if names.is_empty() {
            return Ok(());
        }
        for name in names {
            let stays_joined = false;
            lease::leave_if_unused(&name, stays_joined)?;
        }
        thread::sleep(LEAVE_INTERVAL);
    }
}

fn record_absence(state: &StateDir, id: &VmId, absence: Absence) -> Result<()> {
    let Some(spec) = state.read_spec(id)? else { return Ok(()) };
    let Some(lease) = Lease::of_vm(state, &spec, LOCK_TIMEOUT)? else { return Ok(()) };
    if Marks::existing().has(id, Flag::Stopped)? {
        lease::record_end(&lease, &spec)?;
    }
    if let Some(record) = lease.own_record()?
        && record.protection == Protection::Armed
        && !running_vms().contains(id)
    {
        lease.write(&LeaseRecord { absence: Some(absence), ..record.successor() })?;
        info!(vm = %id, ?absence, "the other nodes wait for this host");
    }
    Ok(())
}

/// Asks systemd which target the shutdown leads to. A reboot is the assumption that moves no VM.
fn read_absence() -> Absence {
    let jobs = run(&["systemctl", "list-jobs", "--no-legend"]).unwrap_or_default();
    if jobs.contains("poweroff.target") || jobs.contains("halt.target") {
        Absence::PowerOff
    } else {
        Absence::Reboot
    }
}
