//! The reasons for which a connection ends, derived from QUIC's errors.

use peerage_cluster::wire::CloseCode;
use quinn::ConnectionError;

/// Why a connection ended.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DisconnectReason {
    /// The peer closed the connection.
    #[error("closed by the peer: {code} {message:?}")]
    ByPeer {
        /// The peer's code.
        code: CloseCode,
        /// The peer's message.
        message: String,
    },
    /// This node closed the connection.
    #[error("closed by this node: {code} {message:?}")]
    Here {
        /// The close code that this node sent.
        code: CloseCode,
        /// The close message that this node sent.
        message: String,
    },
    /// No packet arrived within [`crate::IDLE_TIMEOUT`].
    #[error("the connection timed out")]
    Silent,
    /// A stateless reset arrived: the peer's agent has restarted.
    #[error("the peer restarted")]
    Reset,
    /// Anything else, such as a violation of QUIC.
    #[error("{0}")]
    Failed(String),
}

impl DisconnectReason {
    /// Classifies a QUIC error. The error of a local close carries neither its code nor its message.
    pub(crate) fn from_error(error: &ConnectionError) -> Self {
        match error {
            ConnectionError::ApplicationClosed(close) => Self::ByPeer {
                code: CloseCode::from(close.error_code.into_inner()),
                message: String::from_utf8_lossy(&close.reason).into_owned(),
            },
            ConnectionError::LocallyClosed => {
                Self::Here { code: CloseCode::Dropped, message: String::new() }
            }
            ConnectionError::TimedOut => Self::Silent,
            ConnectionError::Reset => Self::Reset,
            other => Self::Failed(other.to_string()),
        }
    }
}
