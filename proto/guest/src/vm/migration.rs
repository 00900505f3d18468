//! What the agent and users see of a migration: its checks, and the phase of each side.
//!
//! The two *sides* are the source node and the target node. On each, the agent has a *worker*, a
//! root process, move the VM. The workers exchange messages through their agents, and each stores
//! its phase in a *record* that survives a crash. `peerage_vm::migration` has the transitions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::{VmError, VmErrorKind};
use super::names::VmId;
use super::size::ByteSize;

/// The UUID of one attempt to migrate a VM.
pub type MigrationId = VmId;

/// How far one side of a migration is. A side stores its phase before it acts on it or reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationPhase {
    /// The source owns the VM, and has not decided yet.
    Sending,
    /// The source keeps the VM, and has yet to resume it.
    Aborting,
    /// The source keeps the VM, and waits until the target has discarded its copy.
    Aborted,
    /// The source has given the VM away, and keeps its copy until the target confirms.
    Released,
    /// The source deletes its copy.
    Deleting,
    /// The target's copy is incomplete.
    Receiving,
    /// The target's copy is complete and on disk. Only the source's decision ends this phase.
    Ready,
    /// The target owns the VM, and has yet to record that on its storages.
    Activating,
    /// The target owns the VM, and waits until the source has deleted its copy.
    Committed,
    /// The target deletes its copy.
    Discarding,
}

impl MigrationPhase {
    /// Returns whether it is a phase of the source.
    pub const fn is_of_source(self) -> bool {
        use MigrationPhase::{Aborted, Aborting, Deleting, Released, Sending};
        matches!(self, Sending | Aborting | Aborted | Released | Deleting)
    }

    /// Returns whether this side owns the VM for good, so that it may start it.
    pub const fn is_owner(self) -> bool {
        matches!(self, Self::Aborting | Self::Aborted | Self::Activating | Self::Committed)
    }

    /// Returns whether other operations on the VM must wait.
    pub const fn locks_vm(self) -> bool {
        !matches!(self, Self::Aborted | Self::Committed)
    }
}

/// One side's record of a migration that both sides have not finished yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationState {
    /// Its ID.
    pub id: MigrationId,
    /// The VM's UUID.
    pub vm: VmId,
    /// The VM's name.
    pub name: String,
    /// The ID of the other node.
    pub peer: String,
    /// This side's phase.
    pub phase: MigrationPhase,
    /// Whether a worker is working on the migration.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub is_active: bool,
    /// Why the last attempt to finish or undo it has failed.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub problem: Option<String>,
}

/// An input to the state machine of one side of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HandoverInput {
    /// The transfer has failed, was cancelled, or has lost its worker or its connection.
    Interrupted,
    /// The target has all of the VM on disk.
    Transferred,
    /// The other side reports its phase, or that it has no record of the migration.
    Peer(Option<MigrationPhase>),
    /// An operator decides in place of a node that is gone.
    Operator(Resolution),
}

/// An operator's decision about one node's copy of a VM whose migration is in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Resolution {
    /// This node owns the VM.
    Keep,
    /// This node gives the VM up. Its volumes stay on their storages.
    Discard,
}

/// What a source's worker is asked to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Departure {
    /// The VM.
    pub vm: VmId,
    /// The ID of the target node.
    pub peer: String,
    /// The storage for all disks. By default each keeps the ID of its storage.
    pub storage: Option<String>,
    /// Whether the target has a replica of the VM, so that only the changes need to be sent.
    #[serde(default)]
    pub has_replica: bool,
    /// If this node's copy becomes a replica, the interval of its rounds in seconds.
    #[serde(default)]
    pub replica_every_s: Option<u32>,
}

/// What a check before a migration is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CheckKind {
    /// The caller's privileges, and the allowlists of both helpers.
    Permission,
    /// The path between the nodes.
    Connection,
    /// The versions of peerage and QEMU.
    Versions,
    /// Snapshots.
    Snapshots,
    /// The CPU model and the number of cores.
    Cpu,
    /// The machine type, the firmware and the TPM.
    Machine,
    /// The free memory.
    Memory,
    /// The storages and their free space.
    Storage,
    /// Linked clones.
    LinkedClones,
    /// The networks and their MTUs.
    Network,
    /// The CD image.
    Cd,
    /// The affinity rules.
    Affinity,
    /// The state of the VM and of the nodes.
    #[serde(other)]
    State,
}

impl CheckKind {
    /// Returns the serialized name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Permission => "permission",
            Self::Connection => "connection",
            Self::Versions => "versions",
            Self::Snapshots => "snapshots",
            Self::Cpu => "cpu",
            Self::Machine => "machine",
            Self::Memory => "memory",
            Self::Storage => "storage",
            Self::LinkedClones => "linked-clones",
            Self::Network => "network",
            Self::Cd => "cd",
            Self::Affinity => "affinity",
            Self::State => "state",
        }
    }

    /// Returns a check that has passed.
    pub fn ok(self, message: impl ToString) -> MigrationCheck {
        MigrationCheck {
            check: self,
            result: CheckResult::Ok,
            message: message.to_string(),
            temporary: false,
            any_target: false,
            manual_only: false,
        }
    }

    /// Returns a check that does not prevent the migration, but needs attention.
    pub fn warning(self, message: impl ToString) -> MigrationCheck {
        MigrationCheck { result: CheckResult::Warning, ..self.ok(message) }
    }

    /// Returns a check that prevents the migration.
    pub fn failed(self, message: impl ToString) -> MigrationCheck {
        MigrationCheck { result: CheckResult::Failed, ..self.ok(message) }
    }

    /// Returns a check that could not be made, and may pass later.
    pub fn unknown(self, message: impl ToString) -> MigrationCheck {
        MigrationCheck { temporary: true, ..self.failed(message) }
    }

    /// Returns a failed check for an error. It is marked as temporary if a retry could succeed.
    pub fn failed_with(self, error: &VmError) -> MigrationCheck {
        use VmErrorKind::{Busy, Cancelled, Failed, Interrupted};
        let temporary = matches!(error.kind, Busy | Cancelled | Failed | Interrupted);
        MigrationCheck { temporary, ..self.failed(error) }
    }
}

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckResult {
    /// It has passed.
    Ok,
    /// The migration is possible, but read the message.
    Warning,
    /// The migration is not possible.
    #[serde(other)]
    Failed,
}

/// A check before a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationCheck {
    /// What it is about.
    pub check: CheckKind,
    /// Its result.
    pub result: CheckResult,
    /// What was found.
    pub message: String,
    /// Whether it has failed because it could not be made.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub temporary: bool,
    /// Whether it would fail for any target, because the cause is the guest or its own node.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub any_target: bool,
    /// Whether the migration is a risk that only a user may take, by naming this target.
    #[serde(skip_serializing_if = "std::ops::Not::not", default)]
    pub manual_only: bool,
}

impl MigrationCheck {
    /// Marks a failed check as independent of the target, unless the failure is temporary.
    #[must_use]
    pub fn for_any_target(self) -> Self {
        let is_refusal = self.result == CheckResult::Failed && !self.temporary;
        Self { any_target: is_refusal, ..self }
    }
}

/// The checks of a migration to one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationChecks {
    /// The checks that could be made. Those that depend on a failed one are missing.
    pub checks: Vec<MigrationCheck>,
    /// The memory that the node has free. Null if that is unknown.
    pub free_memory: Option<ByteSize>,
}

impl MigrationChecks {
    /// Returns the messages of the failed checks, or `None` if the migration is possible.
    pub fn failure(&self) -> Option<String> {
        let failed = self.checks.iter().filter(|check| check.result == CheckResult::Failed);
        let messages: Vec<&str> = failed.map(|check| check.message.as_str()).collect();
        if messages.is_empty() { None } else { Some(messages.join("; ")) }
    }

    /// Turns each risk that only a user may take into a failure, for an automatic choice.
    pub fn refuse_risks(&mut self) {
        for check in self.checks.iter_mut().filter(|check| check.manual_only) {
            check.result = CheckResult::Failed;
        }
    }

    /// Returns whether no other target would pass the checks either.
    pub fn fails_for_any_target(&self) -> bool {
        self.checks.iter().any(|check| check.any_target)
    }

    /// Returns whether every failure is temporary, which means that the check could not be made.
    pub fn may_pass_later(&self) -> bool {
        self.checks.iter().all(|check| check.result != CheckResult::Failed || check.temporary)
    }
}

impl From<MigrationCheck> for MigrationChecks {
    fn from(check: MigrationCheck) -> Self {
        Self { checks: vec![check], free_memory: None }
    }
}

/// The connections over which the data of a migration flows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataChannel {
    /// QEMU's migration stream.
    Memory,
    /// NBD to the target's QEMU, for a disk of a running VM.
    Mirror,
    /// NBD to `qemu-nbd`, for a disk that is not in use.
    Copy,
    /// The changes since the replica that the target has of a running VM.
    Changes,
}

/// A message from the agent to a migration's worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationInput {
    /// A message of the other node's worker.
    Peer(String),
    /// Asks the target's worker for a [`VmEvent::Stream`](super::VmEvent::Stream).
    Connect(DataChannel),
    /// Asks the source to abort, unless it has released the VM.
    Cancel,
}
