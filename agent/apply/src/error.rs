//! The errors of reading settings and of applying them to the host.

use peerage_access_proto::approval::UnapprovedError;
use peerage_crdt::NameError;
use peerage_egress::DeliveryError;
use peerage_helper::HelperError;
use peerage_helper_proto::CommandError;
use peerage_node::replica::WriteFailure;

/// Why a document cannot be given to programs now.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DocumentError {
    #[error("the agent is stopping")]
    Stopping,
    #[error("there is no such document")]
    Missing,
    #[error("the document is invalid for its section, and no earlier valid version is known")]
    Invalid,
    #[error("the document does not match its custom schema: `peerage settings get` shows why")]
    SchemaMismatch,
    #[error("{0}")]
    Malformed(String),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error(transparent)]
    Unapproved(#[from] UnapprovedError),
    #[error(
        "this node cannot decrypt one of its secrets yet: it is waiting for the key from \
         another member"
    )]
    KeyMissing,
}

/// Why a consumer has not applied its settings.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ApplyError {
    #[error(transparent)]
    Document(#[from] DocumentError),
    #[error("{path}: {why}")]
    Input { path: String, why: DocumentError },
    #[error(transparent)]
    Helper(#[from] HelperError),
    #[error(transparent)]
    Delivery(#[from] DeliveryError),
    /// A command has failed. The secrets in its output are already masked.
    #[error("{0}")]
    Command(CommandError),
    #[error("the SSH host key of this node cannot be published: {error}")]
    HostKey { error: WriteFailure },
    #[error("the agent cannot write to its data directory")]
    DataDirectory,
    /// The settings are invalid, or exceed a limit.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Render(String),
    #[error("{0}")]
    Storage(String),
    #[error("{0}")]
    Network(String),
}

impl From<ApplyError> for CommandError {
    fn from(error: ApplyError) -> Self {
        error.to_string().into()
    }
}

impl From<DocumentError> for DeliveryError {
    fn from(error: DocumentError) -> Self {
        error.to_string().into()
    }
}
