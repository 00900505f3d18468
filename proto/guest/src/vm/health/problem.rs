//! What can be wrong with a VM, and what to do about it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::vm::names::VmId;

/// A problem of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmProblem {
    /// The VM's UUID.
    pub uuid: VmId,
    /// The VM's name.
    pub name: String,
    /// The kind of problem.
    pub kind: VmProblemKind,
    /// What was observed.
    pub message: String,
    /// What to do.
    pub remedy: String,
}

/// The kinds of problem, most severe first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum VmProblemKind {
    /// Another node has taken the VM over, so its QEMU here is frozen.
    Frozen,
    /// The guest was restored as itself while its host was off, so this original is stale.
    Stale,
    /// Another node has a VM with the same UUID.
    Duplicate,
    /// An error has halted the VM.
    Halted,
    /// Its QEMU runs, but does not answer libvirt.
    Unresponsive,
    /// Its QEMU has ended unexpectedly.
    Crashed,
    /// It should have started at boot.
    NotStarted,
    /// A disk or its base image is missing or unavailable.
    MissingDisk,
    /// A VM that was restored from its backup runs at the same time.
    RestoredCopy,
    /// Its disks could not be checked, or only a newer version knows the problem.
    #[serde(other)]
    Unknown,
}

impl VmProblemKind {
    /// Returns the text of the node's notice. It names no VM, since not every user may see each.
    pub fn summary(self) -> &'static str {
        match self {
            Self::Frozen => "a VM is frozen, because another node has taken it over",
            Self::Stale => "a guest is stale, because it was restored on another node",
            Self::Duplicate => "a guest also exists on another node",
            Self::Halted => "an error has halted a VM",
            Self::Unresponsive => "a VM does not answer",
            Self::Crashed => "a VM has crashed",
            Self::NotStarted => "a guest did not start at boot",
            Self::MissingDisk => "a disk of a guest is missing or unavailable",
            Self::RestoredCopy => "a guest runs at the same time as its restored copy",
            Self::Unknown => "the disks of a VM could not be checked",
        }
    }

    /// Returns what to do about the VM `guest`, which has the form `NODE/NAME`.
    pub fn remedy(self, guest: &str) -> String {
        match self {
            Self::Frozen => "move the other guests away, and then reset its host or cut the \
                power; do not kill QEMU or shut the host down: see `peerage guide recovery`"
                .to_owned(),
            Self::Stale => format!(
                "once you need none of its data, run `peerage guest kill {guest}` and `peerage guest \
                 remove {guest}`; to keep it instead, remove the restored guest"
            ),
            Self::Duplicate => "run only the one with the current data, and remove the other with \
                --keep-disks: see `peerage guide vm-health`"
                .to_owned(),
            Self::Halted => format!(
                "after an I/O error, free space on its storage or repair it, and run `peerage guest \
                 resume {guest}`; otherwise kill the VM and start it"
            ),
            Self::Unresponsive => format!(
                "it usually waits for a storage, so check those, or for a snapshot, which `peerage \
                 task list` shows; otherwise run `peerage guest kill {guest}`, and start it again"
            ),
            Self::Crashed | Self::NotStarted => format!(
                "start it with `peerage guest start {guest}`, or leave it off with `peerage guest \
                 ack {guest}`"
            ),
            Self::MissingDisk => "bring the storage or the disk back, or restore a backup; do not \
                stop a running VM before you have copied its data"
                .to_owned(),
            Self::RestoredCopy => format!(
                "stop one of them; if their host names and addresses do not conflict, run `peerage \
                 guest ack {guest}`"
            ),
            Self::Unknown => "`peerage storage list` shows the state of each storage".to_owned(),
        }
    }

    /// Returns whether a user can declare this state as wanted.
    pub fn can_be_acknowledged(self) -> bool {
        matches!(self, Self::Crashed | Self::NotStarted | Self::RestoredCopy)
    }
}
