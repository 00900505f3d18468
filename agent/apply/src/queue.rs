//! The work queue of changed documents, and helpers for reading settings from the replica.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use peerage_access_proto::approval;
use peerage_crdt::{Path, Replica, SignedChange};
use peerage_node::feed::{Feed, FeedMessage};
use peerage_node::membership::Membership;
use peerage_node::replica::WriteFailure;
use peerage_settings::deserialize_document;
use serde::de::DeserializeOwned;
use tokio::time::sleep;

use super::error::DocumentError;
use super::snapshot::DocumentSnapshot;

/// Maximum number of documents read in one query. It is small because a query blocks the agent's
/// only thread.
pub(super) const BATCH_MAX: usize = 16;

/// Delay before a read is retried after a failed local disk write.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The set of documents that need to be reconciled.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct DirtyPaths {
    /// Whether all documents must be reconciled, because changes might have been missed.
    pub(super) all: bool,
    pub(super) paths: BTreeSet<Path>,
}

impl DirtyPaths {
    pub(super) fn add_feed_message(&mut self, next: FeedMessage<SignedChange>) {
        match next {
            FeedMessage::Thing(numbered) => {
                self.paths.insert(affected_document(&numbered.thing));
            }
            FeedMessage::Gap(_) => self.all = true,
        }
    }

    /// Adds all changes after position `at`, like [`Feed::catch_up`].
    pub(super) fn add_changes_since(&mut self, feed: &Feed<SignedChange>, at: &mut u64) {
        self.all |= !feed.catch_up(at, |change| self.paths.extend([affected_document(change)]));
    }

    pub(super) fn touches_section(&self, section: &str) -> bool {
        let mut from = self.paths.range::<str, _>((Bound::Included(section), Bound::Unbounded));
        self.all || from.next().is_some_and(|path| path.begins_with(section))
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.all && self.paths.is_empty()
    }
}

/// Returns the document that a change writes or approves.
fn affected_document(change: &SignedChange) -> Path {
    approval::approved_document_path(change).unwrap_or_else(|| change.path.clone())
}

/// Runs a query on the replica, retrying after disk errors. Returns `None` if the replica has
/// stopped.
pub(super) async fn query_replica<T: Send + 'static>(
    membership: &Membership,
    query: impl Fn(&Replica) -> T + Clone + Send + 'static,
) -> Option<T> {
    loop {
        match membership.replica.read(query.clone()).await {
            Ok(result) => return Some(result),
            Err(WriteFailure::Disk(_)) => sleep(RETRY_INTERVAL).await,
            Err(_) => return None,
        }
    }
}

/// Reads a document with its secrets decrypted, and deserializes it.
pub(super) async fn read_decrypted<T: DeserializeOwned>(
    membership: &Membership,
    path: &Path,
) -> Result<T, DocumentError> {
    let roster = membership.roster();
    let at = path.clone();
    let snapshot = query_replica(membership, move |replica| {
        DocumentSnapshot::from_replica(replica, &at, &roster, true)
    })
    .await;
    let snapshot = snapshot.ok_or(DocumentError::Stopping)??.ok_or(DocumentError::Missing)?;
    deserialize_document(path.as_str(), snapshot.decrypted_fields.unwrap_or(snapshot.public_fields))
        .map_err(|problem| DocumentError::Malformed(problem.message))
}
