//! Why an operation on a VM or an image has failed.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// The error of a [`VmRequest`](super::VmRequest), as it crosses the worker's socket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct VmError {
    /// The category, on which callers can match.
    pub kind: VmErrorKind,
    /// What happened, and what to do.
    pub message: String,
    /// The field of the request that the user must correct. An older worker names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub field: Option<String>,
}

/// The kinds of [`VmError`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmErrorKind {
    /// The request is wrong on any host.
    Invalid,
    /// The helper does not run, or its allowlist does not permit this.
    NotAllowed,
    /// The VM, image, storage or device does not exist.
    NotFound,
    /// The VM exists, but peerage has neither created nor adopted it.
    Unmanaged,
    /// The name is taken.
    Exists,
    /// The state of the VM, the storage or the host forbids the request.
    Refused,
    /// The request would discard changes that were made with virsh.
    NeedsForce,
    /// Another operation is in progress.
    Busy,
    /// The agent has cancelled the request, and its changes were undone.
    Cancelled,
    /// The worker has died, or could not clean up. [`VmRequest::Recover`](super::VmRequest::Recover)
    /// must follow.
    Interrupted,
    /// libvirt, a storage or another program has failed.
    #[serde(other)]
    Failed,
}

impl VmError {
    /// Names the field that this error is about.
    #[must_use]
    pub fn at(self, field: &str) -> Self {
        Self { field: Some(field.to_owned()), ..self }
    }
}

impl VmErrorKind {
    /// Returns an error of this kind.
    pub fn error(self, message: impl Display) -> VmError {
        VmError { kind: self, message: message.to_string(), field: None }
    }
}
