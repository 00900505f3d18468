//! Decides whether a shell in a container gives access to its host.
//!
//! Such a shell needs the permissions of a node's root shell. The rules list what is known to be
//! confined, so an unknown kind of mount, device or capability counts as access.

pub mod docker;
pub mod incus;
pub mod oci;
pub mod procfs;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// How a container reaches its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum HostAccess {
    /// Its root is the host's root, with most capabilities.
    #[error("it is privileged")]
    Privileged,
    /// It shares a namespace, such as `net`.
    #[error("it has no {0} namespace of its own")]
    Namespace(String),
    /// It has a file, directory or socket of the host at this path.
    #[error("a path of the host is mounted at {0}")]
    Mount(String),
    /// It has a device.
    #[error("it has access to devices of the host")]
    Device,
    /// It has a capability or an option that weakens its confinement.
    #[error("it runs with {0}")]
    Setting(String),
    /// Its configuration is incomplete or cannot be read.
    #[error("its isolation cannot be checked")]
    Unknown,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
