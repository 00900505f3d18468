//! Handlers that stream events and settings changes.

use std::future::{Future, ready};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::Caller;
use peerage_api::monitor::events::{
    Event, FollowEvents, StreamEntry, WatchSettings, WatchedChange,
};
use peerage_api::{ApiResult, Span};
use peerage_base::task::spawn;
use peerage_crdt::SignedChange;
use peerage_host::clock::rfc3339;
use peerage_node::feed::{FeedEntry, FeedEvent, FeedMessage, FeedSubscription};
use peerage_node::node::Node;
use peerage_node::tasks::StoredEvent;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::commit_confirm::current_trial_fields;
use super::snapshot::{
    DocumentFragment, json_size_estimate, snapshot_document, snapshot_to_fields,
};
use super::written_change_to_api;
use crate::api::failure::feed_position_error;
use crate::api::redaction::NoticeFilter;
use crate::api::{
    Agent, ItemStream, Lazy, Serve, StreamLimits, StreamStep, VisibilityFilter, authorize_operation,
};

/// Maximum number of stream items queued for one client. The limit is low because each item retains
/// the changes of a whole document.
const QUEUED_ITEMS_MAX: usize = 1;

/// Interval at which an idle stream sends its current cursor. Otherwise a client whose filter
/// matches few items would hold a cursor too old to resume from.
const CURSOR_INTERVAL: Duration = Duration::from_secs(15);

impl Serve<FollowEvents> for Agent {
    async fn serve(&self, caller: &Caller, request: FollowEvents) -> ApiResult<ItemStream<Event>> {
        let from = request.last_event_id.as_deref();
        let subscription = self.node.events().follow(from, request.follow);
        let subscription = subscription.map_err(|e| feed_position_error(&e))?;
        // The events of earlier runs come first, unless the feed has dropped some in between.
        // A cursor ends with a sequence number, which is 0 before the first event of this run.
        let includes_past = from.is_none() && subscription.from.ends_with("-0");
        let filter = self.visibility_filter(caller).notice_filter();
        let mut past = Vec::new();
        if includes_past {
            for event in self.node.tasks().past_events() {
                let item = Lazy::from_value(event_to_api(event.clone(), || filter));
                past.push((event.id.clone(), item));
            }
        }
        let agent = self.clone();
        let caller = caller.clone();
        let steps = spawn_stream(past, subscription, move |FeedEntry { id, at_ms, thing }| {
            let event = event_to_api(StoredEvent::new(id, at_ms, thing), || {
                agent.visibility_filter(&caller).notice_filter()
            });
            ready(Some(Lazy::from_value(event)))
        });
        Ok(ItemStream { steps, end: stream_limits(request.lasts, request.limit) })
    }
}

impl Agent {
    /// Returns up to `max_count` events that match `event_filter` and that the caller may see, newest first.
    ///
    /// # Errors
    /// The caller may not read events.
    pub fn latest_events(
        &self,
        caller: &Arc<Caller>,
        max_count: usize,
        event_filter: impl Fn(&FeedEvent) -> bool,
    ) -> ApiResult<Vec<Event>> {
        let policy = self.sign_in.rights().policy();
        authorize_operation(&policy, caller, &FollowEvents::default())?;
        let visibility = VisibilityFilter::new(policy, caller.clone());
        let newest = self.node.events().newest().filter(|entry| event_filter(&entry.thing));
        let newest = newest.map(|FeedEntry { id, at_ms, thing }| {
            StoredEvent::new(id, at_ms, FeedEvent::clone(&thing))
        });
        let past = self.node.tasks().past_events().iter().rev();
        let past = past.filter(|event| event_filter(&event.to_feed_event())).cloned();
        let newest =
            newest.chain(past).map(|event| event_to_api(event, || visibility.notice_filter()));
        Ok(newest.filter(|event| visibility.is_visible(event)).take(max_count).collect())
    }
}

/// Converts an event, and replaces the text of a notice that the reader may not see.
fn event_to_api(mut event: StoredEvent, filter: impl FnOnce() -> NoticeFilter) -> Event {
    if event.data["notice"] == "begins"
        && let Some((message, hint)) = filter().replacement_text(&event.kind)
    {
        event.message = format!("{message}; {hint}");
    }
    let StoredEvent { id, at_ms, kind, node, message, data } = event;
    Event { id, at: rfc3339(at_ms), kind, node, message, data }
}

impl Serve<WatchSettings> for Agent {
    async fn serve(
        &self,
        _: &Caller,
        request: WatchSettings,
    ) -> ApiResult<ItemStream<WatchedChange>> {
        let node = self.node.clone();
        let WatchSettings { prefix, last_event_id, lasts: duration, limit } = request;
        let from = last_event_id.unwrap_or_else(|| node.changes().latest());
        let include_future = true;
        let subscription = node
            .changes()
            .follow(Some(&from), include_future)
            .map_err(|e| feed_position_error(&e))?;
        let steps =
            spawn_stream(Vec::new(), subscription, move |entry: FeedEntry<SignedChange>| {
                let path = &entry.thing.path;
                let is_watched = !path.is_reserved() && path.begins_with(&prefix);
                let node = node.clone();
                async move {
                    if is_watched { Some(to_watched_change(&node, entry).await) } else { None }
                }
            });
        Ok(ItemStream { steps, end: stream_limits(duration, limit) })
    }
}

fn stream_limits(duration: Option<Span>, limit: Option<NonZeroU32>) -> StreamLimits {
    StreamLimits { after: duration.map(Span::duration), items: limit }
}

/// Spawns a task that maps each feed entry to a stream step. Entries that map to `None` only
/// advance the cursor.
fn spawn_stream<T, U, F>(
    past_items: Vec<(String, U)>,
    mut subscription: FeedSubscription<T>,
    map_item: impl Fn(FeedEntry<T>) -> F + Send + 'static,
) -> mpsc::Receiver<StreamStep<U>>
where
    T: Send + 'static,
    U: Send + 'static,
    F: Future<Output = Option<U>> + Send,
{
    let (sender, items) = mpsc::channel(QUEUED_ITEMS_MAX);
    spawn(async move {
        for (id, item) in past_items {
            if sender.send(StreamStep { id, entry: Some(StreamEntry::Item(item)) }).await.is_err() {
                return;
            }
        }
        let mut step = StreamStep { id: subscription.from, entry: None };
        let mut cursor_timer = interval(CURSOR_INTERVAL);
        cursor_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Send the first cursor immediately, because the stream may break before any item arrives.
        let mut cursor_pending = true;
        loop {
            tokio::select! {
                () = sender.closed() => return,
                _ = cursor_timer.tick(), if cursor_pending => {}
                next = subscription.next.recv() => match next {
                    None => return,
                    Some(FeedMessage::Gap(gap)) => step = StreamStep { id: gap.to.clone(), entry: Some(StreamEntry::Gap(gap)) },
                    Some(FeedMessage::Thing(entry)) => {
                        let id = entry.id.clone();
                        step = StreamStep { id, entry: map_item(entry).await.map(StreamEntry::Item) };
                        if step.entry.is_none() {
                            cursor_pending = true;
                            continue;
                        }
                    }
                },
            }
            // `step` keeps its ID, which the timer sends as a bare cursor.
            let entry = step.entry.take();
            if sender.send(StreamStep { id: step.id.clone(), entry }).await.is_err() {
                return;
            }
            cursor_pending = false;
        }
    });
    items
}

/// Converts a change to a stream item that includes the document's current state.
async fn to_watched_change(node: &Node, entry: FeedEntry<SignedChange>) -> Lazy<WatchedChange> {
    let FeedEntry { id, thing: change, .. } = entry;
    let membership = node.membership();
    let roster = membership.as_ref().map(|membership| membership.roster()).unwrap_or_default();
    let path = change.path.clone();
    let after: Option<Vec<DocumentFragment>> = match membership {
        Some(membership) => {
            let read = membership.replica.read(move |replica| {
                replica.document(&path).filter(|document| document.exists()).map(snapshot_document)
            });
            read.await.ok().flatten()
        }
        None => None,
    };
    let bytes = change.size_bytes() + after.as_deref().map_or(0, json_size_estimate);
    Lazy::new(bytes, move || {
        let fields = after.as_deref().map(|snapshot| snapshot_to_fields(snapshot, &roster));
        let written = match change.trial.is_some() {
            true => current_trial_fields(&change, fields.as_ref()),
            false => written_change_to_api(&change, &roster),
        };
        WatchedChange {
            id,
            path: change.path.to_string(),
            stamp: change.stamp().to_string(),
            writer: roster.name_of(&change.dot.writer.node),
            actor: change.actor.who.clone(),
            set: written.set,
            unset: written.unset,
            removed: written.removed,
            fields,
        }
    })
}

#[cfg(test)]
mod tests {
    use peerage_node::feed::Feed;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn filtered_stream_sends_cursor_periodically() {
        let feed = Feed::new(7, |_| 8);
        let subscription = feed.follow(None, true).unwrap();
        let hundreds =
            |entry: FeedEntry<u64>| entry.thing.is_multiple_of(100).then_some(entry.thing);
        let mut items = spawn_stream(Vec::new(), subscription, move |entry| ready(hundreds(entry)));
        let place = |id: &str| Some(StreamStep { id: id.to_owned(), entry: None });
        assert_eq!(items.recv().await, place("7-0"), "at or below its threshold");
        (1..=150).for_each(|n| feed.publish(n, 0));
        let hundred = StreamStep { id: "7-100".to_owned(), entry: Some(StreamEntry::Item(100)) };
        assert_eq!(items.recv().await, Some(hundred));
        assert_eq!(items.recv().await, place("7-150"), "filtered entries advance the cursor");
    }

    #[tokio::test]
    async fn gap_is_sent_as_separate_step() {
        let feed = Feed::new(7, |_| 8);
        feed.publish(1, 0);
        let subscription = feed.follow(Some("6-9"), false).unwrap();
        let mut items = spawn_stream(Vec::new(), subscription, |entry: FeedEntry<u64>| {
            ready(Some(entry.thing))
        });
        let mut seen = Vec::new();
        while let Some(step) = items.recv().await {
            seen.extend(step.entry.map(|seen| (step.id, matches!(seen, StreamEntry::Gap(_)))));
        }
        assert_eq!(seen, [("7-0".to_owned(), true), ("7-1".to_owned(), false)]);
    }
}
