//! The failures of a pass. The report has their messages as the problems of documents.

use std::io;

use peerage_network::LinkName;

use crate::program::ProgramError;

/// Why the host's network cannot be read or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NetworkError {
    #[error("this node has no device {name}: create it, or leave this node out of `nodes`")]
    NoDevice { name: LinkName },
    #[error("the device {name} has disappeared")]
    Disappeared { name: LinkName },
    #[error("its vnet is not applied")]
    VnetNotApplied,
    #[error("this host cannot encrypt its tunnels: {0}, or set encrypted=false in the zone")]
    NoWireGuard(&'static str),
    /// The host's own configuration, or another program, is in the way.
    #[error("{0}")]
    Conflict(String),
    #[error("cannot create {name} ({arguments}): {why}")]
    Create { name: LinkName, arguments: String, why: ProgramError },
    #[error("cannot set `{arguments}` on {name}: {why}")]
    Set { name: LinkName, arguments: String, why: ProgramError },
    #[error("cannot set the kernel parameter net/{key}: {error}")]
    Sysctl { key: String, error: io::Error },
    #[error("`{line}` printed no valid JSON: {error}")]
    Json { line: String, error: serde_json::Error },
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
