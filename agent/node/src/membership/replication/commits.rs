//! Distributes committed changes to the other members and to local subscribers.

use std::sync::Arc;

use peerage_access_proto::{Access, approval};
use peerage_cluster::roster::Roster;
use peerage_crdt::SignedChange;
use peerage_host::clock::Clock;
use tokio::sync::{Notify, watch};

use crate::feed::{Feed, FeedEvent, FeedItem, LAZY_BYTES_MAX};
use crate::membership::outbound::MeshTransport;
use crate::replica::sync::Pusher;
use crate::replica::{Outlet, Views};

/// Maximum size of the settings changes that are pushed to peers for one commit, in bytes. A larger
/// push could overflow the queue of a slow peer.
const PUSH_BYTES_MAX: usize = 1024 * 1024;

/// Maximum number of changes per commit that get individual events. Larger commits are summarized.
const EVENTS_PER_COMMIT_MAX: usize = 256;

/// Receives the committed changes of a member's replica.
pub(crate) struct CommitPublisher {
    pub(crate) pusher: Pusher<MeshTransport>,
    pub(crate) changes: Feed<SignedChange>,
    pub(crate) events: Feed<FeedEvent>,
    pub(crate) views: watch::Receiver<Views>,
    /// Notified when a commit is too large to be pushed to the other members.
    pub(crate) large_commit: Arc<Notify>,
    pub(crate) clock: Clock,
}

impl Outlet for CommitPublisher {
    fn push(&mut self, changes: &[SignedChange], receipt: bool, gc_watermark: u64) {
        if settings_changes(changes).map(SignedChange::size_bytes).sum::<usize>() <= PUSH_BYTES_MAX
        {
            return self.pusher.push(changes, receipt, gc_watermark);
        }
        // The commit is too large to push, so its settings are left to sync sessions, which run at
        // each peer's pace. Roster changes and other internal records are still pushed immediately.
        let records = changes.iter().filter(|change| change.path.is_reserved());
        self.pusher.push(&records.cloned().collect::<Vec<_>>(), receipt, gc_watermark);
        self.large_commit.notify_one();
    }

    fn notify(&mut self, changes: &[SignedChange]) {
        let at_ms = self.clock.now().wall_ms;
        let views = self.views.borrow();
        let access_events = changes.iter().filter(|change| Access::is_access_path(&change.path));
        let access_events = access_events
            .filter_map(|change| FeedEvent::of_access(change, &views.access, &views.roster));
        self.events.publish_all(access_events.collect::<Vec<_>>(), at_ms);
        // Approving a destination for secrets changes no settings document, so it is published
        // separately for subscribers to notice it.
        for change in changes {
            let Some(path) = approval::approved_document_path(change) else { continue };
            self.events
                .publish(FeedEvent::from_secret_approval(change, &path, &views.roster), at_ms);
            self.changes.publish(change.clone(), at_ms);
        }
        match settings_changes(changes).count() {
            0 => return,
            1..=EVENTS_PER_COMMIT_MAX => {
                let by_node = changes.chunk_by(|a, b| a.dot.writer.node == b.dot.writer.node);
                let events = by_node.flat_map(|changes| settings_events(changes, &views.roster));
                self.events.publish_all_lazy(events, at_ms);
            }
            _ => {
                let summaries =
                    FeedEvent::of_many_changes(settings_changes(changes), &views.roster);
                self.events.publish_all(summaries, at_ms);
            }
        }
        self.changes.publish_all(settings_changes(changes).cloned(), at_ms);
    }

    fn notify_expired_trials(&mut self, trials: &[SignedChange]) {
        let at_ms = self.clock.now().wall_ms;
        let views = self.views.borrow();
        let ended = trials.iter().map(|trial| FeedEvent::of_ended_trial(trial, &views.roster));
        self.events.publish_all(ended.collect::<Vec<_>>(), at_ms);
        self.changes.publish_all(trials.iter().cloned(), at_ms);
    }
}

/// Returns the changes to settings, without those to internal records.
fn settings_changes(changes: &[SignedChange]) -> impl Iterator<Item = &SignedChange> {
    changes.iter().filter(|change| !change.path.is_reserved())
}

/// Returns the feed events for settings changes written by one node. Events for small changes are
/// formatted lazily, because on most nodes they are never read.
fn settings_events(
    changes: &[SignedChange],
    roster: &Roster,
) -> impl Iterator<Item = FeedItem<FeedEvent>> {
    let node_name: Arc<str> = roster.name_of(&changes[0].dot.writer.node).into();
    settings_changes(changes).cloned().map(move |change| {
        if change.size_bytes() > LAZY_BYTES_MAX {
            return FeedItem::Made(FeedEvent::of_change(&change, node_name.to_string()));
        }
        let node_name = node_name.clone();
        FeedItem::lazy(move || FeedEvent::of_change(&change, node_name.to_string()))
    })
}
