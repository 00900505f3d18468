//! Unattended joining at agent startup: `--join`, `--join-file`, `PEERAGE_JOIN`.
//!
//! Provisioning may write the file late, so the agent waits while it is missing, empty, incomplete
//! or invalid, and waits for new Join Information after a refusal. The current obstacle is shown as
//! a notice until the node has joined.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use peerage_cluster::invitation::JoinInformation;
use peerage_cluster::roster::NodeName;
use peerage_host::config::JoinSource;
use peerage_monitor_proto::tasks::{TaskRecord, TaskStatus};
use peerage_types::backoff::Backoff;
use peerage_types::notice::{NoticeText, NoticeTopic};
use peerage_types::redact::redact;
use peerage_types::text;
use tokio::io::AsyncReadExt;
use tracing::info;

use crate::admission::join::JoinError;
use crate::node::{Node, NodeError};

/// Backoff between join attempts.
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Backoff for polling a file that is not usable yet. Short, because polling is cheap.
const FILE_POLL: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));

/// Maximum number of bytes read from the join file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// What prevents the node from joining. The notice is raised again when the obstacle changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Obstacle {
    /// The file cannot be read, usually because it does not exist yet.
    Unreadable,
    /// The file is empty.
    Empty,
    /// The file's Join Information is invalid or incomplete.
    NoJoinInformation,
    /// The join failed temporarily.
    Transient,
    /// The Join Information was rejected permanently.
    Refused,
}

impl Obstacle {
    /// Returns the notice to show until the node has joined.
    fn to_notice(self, message: String, source: &JoinSource) -> NoticeText {
        let hint = match (self, source) {
            (Self::Transient, _) => {
                "the agent keeps retrying; run `peerage join` to see the error now".to_owned()
            }
            (_, JoinSource::File(path)) => format!(
                "fix the cause, or write new Join Information (`peerage invite` on a member) to \
                 {}, which is reread every few seconds",
                path.display()
            ),
            (_, JoinSource::Token(_)) => {
                "fix the cause, then run `peerage join` with this Join Information or a new one \
                 (`peerage invite` on a member)"
                    .to_owned()
            }
        };
        NoticeText::new(message, hint).grade(self as u8)
    }
}

/// Joins a cluster, retrying as long as that may help. Does nothing if the node is already a member
/// or was removed, so the Join Information can stay in the configuration.
pub async fn join(node: Arc<Node>, source: JoinSource, name: Option<NodeName>, replace: bool) {
    let name = name.as_ref().map(NodeName::as_str);
    let mut retries = 0;
    let mut polls = 0;
    let mut refused_token = None;
    while node.membership().is_none() {
        if let Some(notice) = node.notice() {
            info!(notice = notice.message, "not joining by itself");
            return node.notices().forget(&[NoticeTopic::Joins]);
        }
        let (obstacle, why) = match load_token(&source).await {
            Err(obstacle) => obstacle,
            Ok(token) if refused_token.as_ref() == Some(&token) => {
                sleep_with_backoff(FILE_POLL, &mut polls).await;
                continue;
            }
            Ok(token) => match node.join(&token, None, name, replace).await {
                Ok(_) => {
                    let subject = format!("node/{}", node.id());
                    let task = TaskRecord::new("cluster.join", &node.name(), subject);
                    return node.tasks().record(task, TaskStatus::Ok, "");
                }
                Err(NodeError::AlreadyMember { .. }) => return,
                Err(failure) if is_transient(&failure) => {
                    (Obstacle::Transient, failure.to_string())
                }
                Err(failure) => {
                    refused_token = Some(token);
                    retries = 0;
                    polls = 0;
                    (Obstacle::Refused, format!("{}{failure}", error_prefix(&source)))
                }
            },
        };

        let message = match obstacle {
            Obstacle::Refused => format!("the join was refused: {why}"),
            _ => format!("this node has not joined yet: {why}"),
        };
        let state = obstacle.to_notice(message, &source);
        match obstacle {
            Obstacle::Transient => node.notices().record_occurrence(NoticeTopic::Joins, state),
            _ => node.notices().set(NoticeTopic::Joins, Some(state)),
        }
        match (obstacle, &source) {
            (Obstacle::Transient, _) => sleep_with_backoff(RETRY, &mut retries).await,
            (_, JoinSource::File(_)) => sleep_with_backoff(FILE_POLL, &mut polls).await,
            // A token in the configuration cannot be replaced while the agent runs.
            (_, JoinSource::Token(_)) => return,
        }
    }
    // The node has joined by other means in the meantime.
    node.notices().set(NoticeTopic::Joins, None);
}

/// Sleeps for the backoff delay of this `attempt`, and increments the counter.
async fn sleep_with_backoff(backoff: Backoff, attempt: &mut u32) {
    tokio::time::sleep(backoff.jittered_wait(*attempt, rand::random())).await;
    *attempt = attempt.saturating_add(1);
}

/// Returns the error prefix that names the join file, if any.
fn error_prefix(source: &JoinSource) -> String {
    match source {
        // The Join Information itself is easily given in the place of its file.
        JoinSource::File(path) => format!("the file {}: ", redact(&path.to_string_lossy())),
        JoinSource::Token(_) => String::new(),
    }
}

/// Returns the Join Information, or the reason why it is not available yet.
async fn load_token(source: &JoinSource) -> Result<String, (Obstacle, String)> {
    let path = match source {
        JoinSource::Token(token) => return Ok(token.clone()),
        JoinSource::File(path) => path,
    };
    let (obstacle, why) = match read_join_file(path).await {
        Err(error) => (Obstacle::Unreadable, error.to_string()),
        Ok(text) if text::join_wrapped_token(&text).is_empty() => {
            (Obstacle::Empty, "it is empty".to_owned())
        }
        Ok(text) => match JoinInformation::parse(&text) {
            Ok(_) => return Ok(text),
            Err(error) => (Obstacle::NoJoinInformation, error.to_string()),
        },
    };
    Err((obstacle, format!("{}{why}", error_prefix(source))))
}

async fn read_join_file(path: &Path) -> io::Result<String> {
    let file = tokio::fs::File::open(path).await?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).await?;
    Ok(text::decode_text(&bytes)?)
}

/// Returns whether a retry could succeed without any change on this host.
fn is_transient(error: &NodeError) -> bool {
    match error {
        NodeError::Join(JoinError::Refused { refusal, .. }) => refusal.is_transient(),
        // A missing name counts as transient, because the host name can be set later during boot.
        NodeError::Join(_) | NodeError::Store(_) | NodeError::Nameless(_) => true,
        _ => false,
    }
}
