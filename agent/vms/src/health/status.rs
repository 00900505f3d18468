//! What the monitor shares with the API.

use std::collections::BTreeMap;

use peerage_guest::vm::health::{VmProblem, VmWarning};
use peerage_guest::vm::{BootVerdict, VmId};
use tokio::sync::watch;

/// The last observation of this node's VMs.
#[derive(Debug, Clone, Default)]
pub struct HealthStatus {
    /// The problems, most severe first.
    pub problems: Vec<VmProblem>,
    /// Why the VMs cannot be checked now. The problems are then the last known ones.
    pub error: Option<String>,
    /// Why the VMs would not shut down cleanly with the host.
    pub shutdown_problem: Option<String>,
    /// What endangers each VM, but raises no notice.
    pub warnings: BTreeMap<VmId, Vec<VmWarning>>,
    /// Whether the host has containers that their engine does not list now.
    pub(super) has_unlisted_containers: bool,
    /// Whether ballooning may shrink any of the VMs.
    pub(super) has_min_memory: bool,
    /// The number of requests for a check that preceded this observation. `None` before the first.
    pub(super) served_requests: Option<u64>,
}

#[derive(Default)]
pub(crate) struct HealthState {
    pub(super) status: watch::Sender<HealthStatus>,
    /// Counts the requests for a check.
    pub(super) requests: watch::Sender<u64>,
    /// The guests of this node that are stale or on trial.
    pub(super) held: watch::Sender<BootVerdict>,
}

impl HealthState {
    /// Returns whether the last inspection found that peerage manages a VM.
    pub(crate) fn is_managed(&self, id: &VmId) -> bool {
        self.status.borrow().warnings.contains_key(id)
    }

    /// Returns whether the last inspection found any guest that peerage manages.
    pub(crate) fn has_managed_guests(&self) -> bool {
        !self.status.borrow().warnings.is_empty()
    }

    /// Has the VMs inspected soon, without waiting for the result.
    pub(crate) fn request_check(&self) {
        self.requests.send_modify(|count| *count += 1);
    }
}
