//! What a worker observes of the VMs that peerage manages.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::vm::names::VmId;
use crate::vm::startup::Startup;

/// What is known of a host's VMs without touching libvirt or a storage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostObservation {
    /// Whether the host has a stored policy of the firewall, or a guest with firewall options.
    #[serde(default)]
    pub has_firewall: bool,
    /// The VMs and containers that have a record.
    pub vms: BTreeMap<VmId, ManagedVm>,
    /// Why the VMs would not shut down cleanly with the host.
    pub shutdown_problem: Option<String>,
    /// Whether the host is still starting its VMs in their order.
    #[serde(default)]
    pub is_starting_in_order: bool,
}

/// A VM that peerage manages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedVm {
    /// How far any start has got since the host booted.
    pub start: StartProgress,
    /// Its place in the start order.
    #[serde(default, skip_serializing_if = "Startup::is_empty")]
    pub startup: Startup,
    /// The directories and volume groups with its disks.
    pub locations: BTreeSet<String>,
    /// What keeps it from starting, other than its disks.
    pub obstacle: Option<String>,
    /// Why its record cannot be read. Its disks are then unknown.
    pub record_error: Option<String>,
    /// Whether ballooning may shrink it.
    #[serde(default)]
    pub has_min_memory: bool,
    /// What endangers it, but does not keep it from running.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<VmWarning>,
}

/// A risk to a VM, for `peerage doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmWarning {
    /// What was observed.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

/// How far a start has got.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StartProgress {
    /// libvirt's hook has recorded no start.
    #[default]
    Unknown,
    /// A start began, and none has succeeded.
    Attempted,
    /// The VM has run.
    Started,
}

/// A disk that is missing or unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskFault {
    /// Its VM.
    pub vm: VmId,
    /// What was observed.
    pub message: String,
}
