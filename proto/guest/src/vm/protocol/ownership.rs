//! The requests about the owner records, which are kept beside the disks of VMs.
//!
//! A *takeover* makes this host the owner of a dead host's VM. Users know it as `guest recover`.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::vm::names::{VmId, VmName};

/// A request about owner records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnershipRequest {
    /// Updates the records of this host's VMs, and gives up those that another host has taken.
    /// Returns an [`OwnerReport`].
    Check {
        /// One of [`OwnerReport::groups`]. With any other value, no storage is touched.
        group: String,
        /// The VMs whose spec copies the agent has found to be stale.
        confirmed: Vec<VmId>,
    },
    /// Returns a [`StoredVm`] for each record on the storage with this ID.
    List(String),
    /// Takes a VM over, and returns it.
    TakeOver(Box<Takeover>),
}

/// The order to take a VM over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The record whose owner the agent has checked. The takeover fails if it has changed since.
    pub vm: StoredVm,
    /// Whether the VM may be another cluster's, so that root must permit the takeover.
    pub may_be_foreign: bool,
    /// The user's choices.
    pub options: TakeoverOptions,
}

/// How a VM is recovered.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "RecoverOptions")]
pub struct TakeoverOptions {
    /// A new name, for a node that has another VM of the recorded name.
    pub name: Option<VmName>,
    /// Whether to leave out the disks, devices and UEFI variables that the node cannot use.
    pub skip_missing: bool,
    /// Whether to start the VM.
    pub start: bool,
}

/// What a record on a storage says of a VM. None of it is verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredVm {
    /// Its UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// The storage that has the record.
    pub storage: String,
    /// The record's generation, which is 0 if release 0.3 wrote it.
    pub generation: u64,
    /// Orders the records of one generation.
    #[serde(default)]
    pub revision: u64,
    /// The name of its owner.
    pub node: String,
    /// The ID of its owner.
    pub node_id: Option<String>,
    /// The ID of the owner's cluster.
    pub cluster: Option<String>,
    /// Whether it has a disk that peerage did not create.
    pub has_adopted_disks: bool,
    /// What a takeover cannot bring back.
    pub warnings: Vec<String>,
}

/// The result of [`OwnershipRequest::Check`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerReport {
    /// The groups of this host's VMs that use the same storages. Each is checked by its own worker,
    /// so that a hung storage delays no other.
    pub groups: BTreeSet<String>,
    /// The IDs that this host's node had before.
    pub former_nodes: Vec<String>,
    /// The VMs of the group that need attention.
    pub findings: Vec<OwnerFinding>,
}

/// A VM whose owner record is not as it should be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerFinding {
    /// Its UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// What was found.
    pub kind: OwnerFindingKind,
    /// What has happened, and what to do.
    pub message: String,
}

/// The kinds of [`OwnerFinding`], most severe first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OwnerFindingKind {
    /// Another host has taken it, and its QEMU on this host is frozen.
    Frozen,
    /// The storage names the node with this name, but does not prove a handover.
    InDoubt(String),
    /// Its record cannot be read or updated.
    Failed,
    /// Another host has taken it, and this host has just deleted its definition.
    GivenUp,
}
