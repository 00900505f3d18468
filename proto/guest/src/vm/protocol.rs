//! The protocol between the agent and a worker, the root process that carries out one request.
//!
//! The worker sends [`VmEvent`]s as lines of JSON. The agent sends only the data of an image, in
//! frames that start with their length (32 bits, big-endian), and ends it with an empty frame.
//! Closing the agent's side cancels the request, so an agent that dies leaves nothing half done.

use serde::{Deserialize, Serialize};

use super::details::{Image, VmDetails, VmHost};
use super::error::VmError;
use super::names::{ImageRef, VmId, VmName};
use super::options::{CloneOptions, VmChanges, VmOptions};
use super::storage::VmStorage;

/// Maximum length of a frame's data, in bytes.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// What a request needs of the Data Center's settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VmContext {
    /// The name of this node, for the records on shared storages.
    pub node: String,
    /// The storages that the request may use.
    pub storages: Vec<VmStorage>,
    /// The first bytes of new MAC addresses, such as `BC:24:11`.
    pub mac_prefix: Option<String>,
    /// Whether to check the request and return its plan, without changing anything.
    pub is_dry_run: bool,
}

/// A request to a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmRequest {
    /// Returns [`VmOutcome::Host`]. It touches no storage.
    DescribeHost,
    /// Returns [`VmOutcome::Vm`], as do the next six. It touches no storage.
    Show(VmId),
    /// Creates a VM. The agent has chosen its disks' storages and its networks.
    Create(VmName, Box<VmOptions>),
    /// Changes a VM. The agent has chosen the storages of new disks.
    Change(VmId, Box<VmChanges>),
    /// Clones a stopped VM.
    Clone(VmId, VmName, Box<CloneOptions>),
    /// Deletes a stopped VM and its disks, if it has this name.
    Remove(VmId, String),
    /// Does the same, but leaves its disks where they are.
    RemoveKeepingDisks(VmId, String),
    /// Takes over a domain, if root has just permitted that.
    Adopt(VmId),
    /// Returns [`VmOutcome::Images`] for the storage with this ID.
    ListImages(String),
    /// Receives an image after [`VmEvent::Ready`], and returns [`VmOutcome::Image`].
    AddImage {
        /// Where it goes.
        image: ImageRef,
        /// Its size in bytes, if that is known.
        size: Option<u64>,
        /// The SHA-256 that it must have, in hex.
        sha256: Option<String>,
    },
    /// Deletes an image, and returns [`VmOutcome::Image`].
    RemoveImage(ImageRef),
    /// Finishes or undoes what dead workers have left, and returns [`VmOutcome::Recovered`].
    Recover,
}

impl VmRequest {
    /// Returns whether it changes nothing.
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::DescribeHost | Self::Show(_) | Self::ListImages(_))
    }
}

/// The result of a [`VmRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmOutcome {
    /// What the host offers.
    Host(VmHost),
    /// The VM as it is now, or as it was before its removal.
    Vm(Box<VmDetails>),
    /// The images, by name.
    Images(Vec<Image>),
    /// The image.
    Image(Image),
    /// The state after a recovery.
    Recovered {
        /// The VMs that were removed in the last 30 days, whose permissions and tags must end.
        removed: Vec<VmId>,
        /// Why something is still unfinished. The request must then be repeated later.
        problems: Vec<String>,
        /// Whether another worker is at work, and may yet leave something to recover.
        is_busy: bool,
    },
}

/// A message from a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmEvent {
    /// A line for the task's output.
    Output(String),
    /// How many bytes are done, and of how many.
    Progress(u64, u64),
    /// The checks have passed, and the data of the image may follow.
    Ready {
        /// Whether root allows downloads from loopback and link-local addresses.
        allows_local_downloads: bool,
    },
    /// The last message.
    Done(Result<VmOutcome, VmError>),
}
