//! Converts the agent's internal errors to API errors, with codes and hints.

use std::sync::Arc;

use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_cluster::invitation::TokenError;
use peerage_cluster::roster::ResolveError;
use peerage_crdt::{Field, NameError, Path, QuotaExceeded, Replica, WriteError};
use peerage_node::admission::join::JoinError;
use peerage_node::backup::{BackupError, BackupReadError};
use peerage_node::feed::InvalidCursorError;
use peerage_node::membership::Membership;
use peerage_node::membership::clock_skew::CLOCK_HINT;
use peerage_node::node::{DUPLICATE_IDENTITY_HINT, NAMELESS_HINT, Node, NodeError, ReconnectError};
use peerage_node::replica::{TransactionError, WriteFailure};
use peerage_store::StoreError;

/// Returns the node's membership, for operations that need a cluster.
///
/// # Errors
/// The node is not in a cluster.
pub(super) fn require_membership(node: &Node) -> Result<Arc<Membership>, ApiError> {
    node.membership().ok_or_else(|| match node.notice().filter(|_| node.has_duplicate_identity()) {
        Some(notice) => ApiError::new(ErrorCode::Refused, notice.message).hint(notice.hint),
        None => standalone_error(),
    })
}

/// Runs `read` on the replica's task and returns its result.
pub(super) async fn read_replica<T: Send + 'static>(
    membership: &Arc<Membership>,
    read: impl FnOnce(&Replica) -> T + Send + 'static,
) -> ApiResult<T> {
    membership.replica.read(read).await.map_err(write_error_to_api)
}

/// Returns the error for a node that is not in a cluster.
pub(super) fn standalone_error() -> ApiError {
    ApiError::new(ErrorCode::Refused, "this node is standalone")
        .hint("create a cluster (`peerage create NAME`) or join one (`peerage join`) first")
}

pub(super) fn bad_request(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, message.to_string())
}

pub(super) fn failed_error(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Failed, message.to_string())
}

pub(super) fn refused_error(message: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::Refused, message.to_string())
}

/// Converts an invalid name, path or field to an API error.
pub(super) fn bad_name_error(error: &NameError) -> ApiError {
    let code = match error {
        NameError::TooLong { .. } => ErrorCode::TooLarge,
        NameError::Reserved => ErrorCode::Refused,
        _ => ErrorCode::BadRequest,
    };
    ApiError::new(code, error.to_string())
}

/// Parses the path of a settings document.
pub(super) fn parse_path(text: &str) -> ApiResult<Path> {
    Path::setting(text).map_err(|error| bad_name_error(&error))
}

pub(super) fn parse_field(name: &str) -> ApiResult<Field> {
    Field::named(name).map_err(|error| bad_name_error(&error))
}

pub(super) fn resolve_error_to_api(error: &ResolveError) -> ApiError {
    let code = match error {
        ResolveError::Nobody(_) => ErrorCode::NotFound,
        ResolveError::Ambiguous { .. } => ErrorCode::BadRequest,
    };
    ApiError::new(code, error.to_string())
        .hint("`peerage node list` lists the nodes' names and IDs")
}

pub(super) fn feed_position_error(error: &InvalidCursorError) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, error.to_string())
        .hint("reload the current state, then follow the stream without an ID")
}

pub(super) fn transaction_error_to_api(why: TransactionError<ApiError>) -> ApiError {
    match why {
        TransactionError::Decided(error) => error,
        TransactionError::Failed(failure) => write_error_to_api(failure),
    }
}

pub(super) fn write_error_to_api(failure: WriteFailure) -> ApiError {
    let message = failure.to_string();
    match failure {
        WriteFailure::Rule(rule) => {
            let (code, hint) = match rule {
                WriteError::NoDocument(_) | WriteError::NoField { .. } => {
                    (ErrorCode::NotFound, "`peerage settings list` lists the documents")
                }
                WriteError::Changed { .. } => {
                    (ErrorCode::Changed, "read the document again, and retry with its current ETag")
                }
                WriteError::Twice(_) => {
                    (ErrorCode::BadRequest, "list each document only once, with all its fields")
                }
                WriteError::Bound { .. } | WriteError::Unfit { .. } => {
                    (ErrorCode::TooLarge, "make the document smaller, or split it into several")
                }
                WriteError::Full(exceeded) => {
                    return ApiError::new(ErrorCode::Full, message).hint(quota_hint(&exceeded));
                }
            };
            ApiError::new(code, message).hint(hint)
        }
        WriteFailure::Clock(_) => refused_error(message).hint(CLOCK_HINT),
        WriteFailure::Disk(_) => failed_error(message)
            .hint("check the disk of the agent's data directory, and the agent's journal"),
        WriteFailure::Stopping => ApiError::new(ErrorCode::Busy, message),
    }
}

/// Converts an unusable backup to an API error.
pub fn backup_error(error: &BackupError) -> ApiError {
    let message = error.to_string();
    let retry_hint = "use another backup; `peerage backup FILE` creates one on any running node";
    let (code, hint) = match error {
        BackupError::Unreadable(BackupReadError::Missing(_)) => (
            ErrorCode::NotFound,
            "specify a file that `peerage backup` wrote, or a subdirectory of `backup` in a data \
             directory",
        ),
        BackupError::Unreadable(BackupReadError::Format { .. }) => (
            ErrorCode::Refused,
            "install the version of peerage that created the backup, restore it, and then upgrade",
        ),
        BackupError::Unreadable(BackupReadError::Failed { error, .. })
            if error.kind() == std::io::ErrorKind::PermissionDenied =>
        {
            (ErrorCode::Forbidden, "run this as root (sudo)")
        }
        BackupError::Unreadable(BackupReadError::Failed { .. }) => (ErrorCode::Failed, retry_hint),
        _ => (ErrorCode::Refused, retry_hint),
    };
    ApiError::new(code, message).hint(hint)
}

/// Returns a hint on how to free quota.
fn quota_hint(exceeded: &QuotaExceeded) -> String {
    if exceeded.path.is_reserved() {
        return "you can still remove members and change existing settings, but not add any"
            .to_owned();
    }
    let largest = exceeded.largest.first().map(|holder| holder.largest.to_string());
    format!(
        "remove what is not needed with `peerage settings unset {}`, or remove fields of it; \
         writes that shrink a document always succeed. `peerage status` shows the usage, and \
         `peerage settings compact` frees disk space",
        largest.as_deref().unwrap_or("PATH")
    )
}

/// Converts an error from a node's lifecycle, such as create, join or leave, to an API error.
pub fn node_error(error: NodeError) -> ApiError {
    let message = error.to_string();
    match error {
        NodeError::AlreadyMember { .. } => {
            refused_error(message).hint("to join another cluster, run `peerage leave` first")
        }
        NodeError::Turning => ApiError::new(ErrorCode::Busy, message).hint("try again in a moment"),
        NodeError::DuplicateIdentity(_) => refused_error(message).hint(DUPLICATE_IDENTITY_HINT),
        NodeError::StillMember { .. } => {
            refused_error(message).hint("run `peerage leave` first, then reset the identity")
        }
        NodeError::Loss(loss) => ApiError::new(ErrorCode::NeedsForce, message).hint(loss.hint()),
        NodeError::OtherPart { .. } => {
            refused_error(message).hint("send the backup again from the beginning")
        }
        NodeError::Backup(error) => backup_error(&error),
        NodeError::NoIdentity => refused_error(message).hint(
            "use `peerage backup FILE --with-identity` to include them; without them, `peerage \
             restore FILE` creates a new cluster",
        ),
        NodeError::NoKeyPlace => refused_error(message),
        NodeError::Standalone => standalone_error(),
        NodeError::Nameless(_) => refused_error(message).hint(NAMELESS_HINT),
        NodeError::Name(_) | NodeError::Passphrase(_) => bad_request(message),
        NodeError::Token(TokenError::Password) => refused_error(message)
            .hint("`peerage invite --no-secret` printed the password with the Join Information"),
        NodeError::Token(_) => {
            bad_request(message).hint("run `peerage invite` on any member to get Join Information")
        }
        NodeError::PasswordNeeded => refused_error(message)
            .hint("enter the password that `peerage invite --no-secret` printed"),
        NodeError::Join(JoinError::Refused { refusal, .. }) => {
            refused_error(message).hint(refusal.hint())
        }
        NodeError::Join(JoinError::Unreachable { .. }) => failed_error(message).hint(
            "check that one of these hosts is online and accepts UDP on that port, or create \
                 new Join Information on a member that is online and paste it here",
        ),
        NodeError::Join(JoinError::Disk { error, .. }) => {
            failed_error(message).hint(error.remedy())
        }
        NodeError::Join(JoinError::BrokeOff(_)) => {
            failed_error(message).hint("paste the same string again")
        }
        NodeError::Join(JoinError::Newer(_)) => refused_error(message).hint(
            "install that version on this host, then join again with the same Join \
                 Information",
        ),
        NodeError::Meet(ReconnectError::Refused { .. }) => {
            refused_error(message).hint("see `peerage status` on both nodes for details")
        }
        NodeError::Meet(ReconnectError::OnlyItself) => refused_error(message)
            .hint("run `peerage invite` on one of the other members, and paste its output here"),
        NodeError::Meet(ReconnectError::Unreachable(_)) => failed_error(message).hint(
            "check that one of these hosts is online and accepts UDP on that port, or run \
                 `peerage invite` on a member that is online",
        ),
        NodeError::Write(failure) => write_error_to_api(failure),
        NodeError::Rule(rule) => write_error_to_api(rule.into()),
        NodeError::PutAside(_) => failed_error(message).hint(
            "it is retried before this node creates or joins a cluster, and when the agent \
                 starts",
        ),
        NodeError::Store(error @ StoreError::Damaged(_)) => {
            failed_error(message).hint(error.remedy())
        }
        NodeError::Store(_) => failed_error(message),
    }
}
