//! The errors of requests to the privileged helper.

use std::io;

use peerage_helper_proto::CommandError;

const HELPER: &str = "the privileged helper (peerage helper)";

/// Why a request to the helper has failed. It may have been partly executed.
#[derive(Debug, thiserror::Error)]
pub enum HelperError {
    /// Nothing listens on the socket. The message says how root starts the helper.
    #[error("{0}")]
    NotRunning(String),
    /// The allowlist lacks a capability. The message says how root adds it.
    #[error("{0}")]
    NotAllowed(String),
    /// The helper has answered with this error.
    #[error("{0}")]
    Failed(String),
    /// A command that the helper ran has failed.
    #[error("{0}")]
    Command(CommandError),
    /// The helper has closed the connection early.
    #[error("{helper} did not send a complete answer: see `journalctl -u peerage-hands`", helper = HELPER)]
    Interrupted,
    /// The connection has failed in another way, or the answer is malformed.
    #[error("{helper} ended: {error}", helper = HELPER, error = .0)]
    Io(io::Error),
    /// No answer has arrived in time.
    #[error("{helper} does not answer", helper = HELPER)]
    TimedOut,
    /// The helper has not confirmed a subscription to an engine.
    #[error("the privileged helper, which queries this engine, does not respond")]
    SubscriptionUnconfirmed,
    /// The answer lacks its file descriptor.
    #[error("the helper's socket was not received: the agent may have too many open files")]
    SocketNotReceived,
}

impl From<HelperError> for CommandError {
    fn from(error: HelperError) -> Self {
        error.to_string().into()
    }
}
