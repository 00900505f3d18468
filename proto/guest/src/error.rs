//! Why an operation on a guest has failed.

use serde::{Deserialize, Serialize};

use super::console::UnsupportedError;
use super::guest_agent::GuestAgentError;
use super::host_access::HostAccess;

/// The error of an operation on a guest, or of a console.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum GuestError {
    /// The name could be mistaken for an option or a path.
    #[error("{0:?} is not a valid guest name")]
    InvalidName(String),
    /// The engine or the guest cannot do this.
    #[error(transparent)]
    Unsupported(#[from] UnsupportedError),
    /// The guest agent of a VM cannot do this.
    #[error(transparent)]
    Agent(#[from] GuestAgentError),
    /// The engine denies access to this process.
    #[error("{0}")]
    Denied(String),
    /// The helper does not run, or its allowlist does not permit this. The text is the remedy.
    #[error("{0}")]
    NotAllowed(String),
    /// The helper does not know the request.
    #[error(
        "the privileged helper is older than the agent: as root, run `systemctl restart \
         peerage-hands.service`"
    )]
    HelperOutdated,
    /// A shell in the guest has access to its host, which the caller may not have.
    #[error("a shell in this container counts as a root shell on its host, because {0}")]
    HostAccess(HostAccess),
    /// Another client has the console.
    #[error("the serial console is in use")]
    InUse,
    /// The node has this many consoles, which is its limit.
    #[error("the node has reached its limit of {0} open consoles")]
    TooManyConsoles(usize),
    /// The engine has not responded in time.
    #[error("it does not answer")]
    TimedOut,
    /// The response belongs to another kind of operation.
    #[error("the privileged helper sent an unexpected response")]
    UnexpectedResponse,
    /// The engine or the helper has reported an error.
    #[error("{0}")]
    Failed(String),
}

impl GuestError {
    /// Wraps another program's error.
    pub fn failed(cause: impl std::fmt::Display) -> Self {
        Self::Failed(cause.to_string())
    }
}
