//! What VMs and containers share at their creation and their removal.

use std::fs::File;
use std::time::Duration;

use peerage_guest::vm::{VmError, VmErrorKind};
use peerage_vm::{Result, fail};

use crate::state::LockMode;
use crate::worker::Worker;

/// The default of `max_vms`.
const VMS_MAX: usize = 1000;

/// The state in which a new VM is left.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FinalState {
    Running,
    Stopped,
}

impl FinalState {
    /// Converts the option `start`.
    pub(crate) fn started_if(start: bool) -> Self {
        if start { Self::Running } else { Self::Stopped }
    }
}

pub(crate) fn check_vm_limit(worker: &Worker, vm_count: usize) -> Result<()> {
    let limit = worker.policy.vms.max_vms.unwrap_or(VMS_MAX);
    if vm_count >= limit {
        fail!(
            NotAllowed,
            "this node has reached its limit of {limit} VMs: as root, raise `max_vms` of [vms] in \
             helper.toml"
        );
    }
    Ok(())
}

/// How long an operation waits while others reserve their names. Each reservation takes one synced
/// write.
const NAMES_TIMEOUT: Duration = Duration::from_secs(120);

/// Keeps others from taking a name, until the caller has reserved its own in a VM's record.
pub(crate) fn lock_names(worker: &Worker) -> Result<File> {
    worker.state.lock("names", LockMode::Exclusive, NAMES_TIMEOUT)
}

/// What becomes of the volumes of a removed guest.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disks {
    Delete,
    Keep,
}

/// Refuses a guest of which this host already has the copy `name`.
pub(crate) fn diverged_copy_error(worker: &Worker, name: &str) -> VmError {
    let node = &worker.context.node;
    VmErrorKind::Exists.error(format_args!(
        "{node} already has a guest with the same UUID, such as a diverged copy from before a recovery: save \
         what you need of it, and run `peerage guest remove {node}/{name}`"
    ))
}
