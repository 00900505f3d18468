//! Handlers that stream events and settings changes.

use std::future::{Future, ready};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::Span;
use peerage_api::events::{Event, FollowEvents, Told, WatchSettings, WatchedChange};
use peerage_crdt::SignedChange;
use peerage_host::clock::rfc3339;
use peerage_model::access::Caller;
use peerage_node::feed::Happening;
use peerage_node::feed::{Following, Next, Numbered};
use peerage_node::node::Node;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::failure::no_place;
use super::redaction::NoticeFilter;
use super::settings::{Says, bytes_of, fields_of, says, written_change};
use super::trials::made_by_trial;
use super::{Agent, Answer, Due, End, Items, Serve, Sight, Step, admit_operation};

/// Maximum number of items queued for a reader. Each retains the changes of a whole document.
const ITEMS_MAX: usize = 1;

/// Interval at which an idle stream sends its cursor. Without it, the cursor of a reader that sees
/// few items would fall out of the retained range.
const PLACE_EVERY: Duration = Duration::from_secs(15);

impl Serve<FollowEvents> for Agent {
    async fn serve(&self, caller: &Caller, request: FollowEvents) -> Answer<Items<Event>> {
        let from = request.last_event_id.as_deref();
        let followed = self.node.happenings().follow(from, request.follow);
        let followed = followed.map_err(|e| no_place(&e))?;
        let (agent, caller) = (self.clone(), caller.clone());
        let steps = told(followed, move |numbered| {
            ready(Some(Due::made(event(numbered, || agent.sight(&caller).notice_filter()))))
        });
        Ok(Items { steps, end: end(request.lasts, request.limit) })
    }
}

impl Agent {
    /// Returns up to `most` events that match `wanted` and that the caller may see, newest first.
    ///
    /// # Errors
    /// The caller may not read events.
    pub fn latest_events(
        &self,
        caller: &Arc<Caller>,
        most: usize,
        wanted: impl Fn(&Happening) -> bool,
    ) -> Answer<Vec<Event>> {
        let policy = self.sign_in.rights().policy();
        admit_operation(&policy, caller, &FollowEvents::default())?;
        let sight = Sight::new(policy, caller.clone());
        let newest = self.node.happenings().newest().filter(|numbered| wanted(&numbered.thing));
        let newest = newest.map(|Numbered { id, at_ms, thing }| {
            event(Numbered { id, at_ms, thing: Happening::clone(&thing) }, || sight.notice_filter())
        });
        Ok(newest.filter(|event| sight.shows(event)).take(most).collect())
    }
}

fn event(
    Numbered { id, at_ms, mut thing }: Numbered<Happening>,
    filter: impl FnOnce() -> NoticeFilter,
) -> Event {
    if thing.data["notice"] == "begins"
        && let Some((message, hint)) = filter().replacement(thing.kind)
    {
        thing.message = format!("{message}; {hint}");
    }
    Event {
        id,
        at: rfc3339(at_ms),
        kind: thing.kind.into(),
        node: thing.node,
        message: thing.message,
        data: thing.data,
    }
}

impl Serve<WatchSettings> for Agent {
    async fn serve(&self, _: &Caller, request: WatchSettings) -> Answer<Items<WatchedChange>> {
        let node = self.node.clone();
        let WatchSettings { prefix, last_event_id, lasts, limit } = request;
        let from = last_event_id.unwrap_or_else(|| node.changes().latest());
        let followed = node.changes().follow(Some(&from), true).map_err(|e| no_place(&e))?;
        let steps = told(followed, move |numbered: Numbered<SignedChange>| {
            let path = &numbered.thing.path;
            let wanted = !path.is_reserved() && path.begins_with(&prefix);
            let node = node.clone();
            async move { if wanted { Some(watched(&node, numbered).await) } else { None } }
        });
        Ok(Items { steps, end: end(lasts, limit) })
    }
}

fn end(lasts: Option<Span>, limit: Option<NonZeroU32>) -> End {
    End { after: lasts.map(Span::duration), items: limit }
}

/// Spawns a task that maps each feed entry to a stream step. Entries that map to `None` only
/// advance the cursor.
fn told<T, U, F>(
    mut followed: Following<T>,
    tell: impl Fn(Numbered<T>) -> F + Send + 'static,
) -> mpsc::Receiver<Step<U>>
where
    T: Send + 'static,
    U: Send + 'static,
    F: Future<Output = Option<U>> + Send,
{
    let (sender, items) = mpsc::channel(ITEMS_MAX);
    tokio::spawn(async move {
        let mut step = Step { id: followed.from, told: None };
        let mut places = interval(PLACE_EVERY);
        places.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Send the first cursor immediately, because the stream may break before any item arrives.
        let mut unsaid = true;
        loop {
            tokio::select! {
                () = sender.closed() => return,
                _ = places.tick(), if unsaid => {}
                next = followed.next.recv() => match next {
                    None => return,
                    Some(Next::Gap(gap)) => step = Step { id: gap.to.clone(), told: Some(Told::Gap(gap)) },
                    Some(Next::Thing(numbered)) => {
                        let id = numbered.id.clone();
                        step = Step { id, told: tell(numbered).await.map(Told::Item) };
                        if step.told.is_none() {
                            unsaid = true;
                            continue;
                        }
                    }
                },
            }
            let told = step.told.take();
            if sender.send(Step { id: step.id.clone(), told }).await.is_err() {
                return;
            }
            unsaid = false;
        }
    });
    items
}

/// Converts a change to a stream item that includes the document's current state.
async fn watched(node: &Node, numbered: Numbered<SignedChange>) -> Due<WatchedChange> {
    let Numbered { id, thing: change, .. } = numbered;
    let membership = node.membership();
    let roster = membership.as_ref().map(|membership| membership.roster()).unwrap_or_default();
    let path = change.path.clone();
    let after: Option<Vec<Says>> = match membership {
        Some(membership) => {
            let read = membership.replica.read(move |replica| {
                replica.document(&path).filter(|document| document.exists()).map(says)
            });
            read.await.ok().flatten()
        }
        None => None,
    };
    let bytes = change.size_bytes() + after.as_deref().map_or(0, bytes_of);
    Due::new(bytes, move || {
        let fields = after.as_deref().map(|look| fields_of(look, &roster));
        let written = match change.trial.is_some() {
            true => made_by_trial(&change, fields.as_ref()),
            false => written_change(&change, &roster),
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
    async fn a_reader_that_is_told_of_little_is_told_its_place_now_and_then() {
        let feed = Feed::new(7, |_| 8);
        let followed = feed.follow(None, true).unwrap();
        let hundreds =
            |numbered: Numbered<u64>| numbered.thing.is_multiple_of(100).then_some(numbered.thing);
        let mut items = told(followed, move |numbered| ready(hundreds(numbered)));
        let place = |id: &str| Some(Step { id: id.to_owned(), told: None });
        assert_eq!(items.recv().await, place("7-0"), "where it begins");
        (1..=150).for_each(|n| feed.tell(n, 0));
        let hundred = Step { id: "7-100".to_owned(), told: Some(Told::Item(100)) };
        assert_eq!(items.recv().await, Some(hundred));
        assert_eq!(items.recv().await, place("7-150"), "filtered entries advance the cursor");
    }

    #[tokio::test]
    async fn a_gap_is_a_step_of_its_own() {
        let feed = Feed::new(7, |_| 8);
        feed.tell(1, 0);
        let followed = feed.follow(Some("6-9"), false).unwrap();
        let mut items = told(followed, |numbered: Numbered<u64>| ready(Some(numbered.thing)));
        let mut told = Vec::new();
        while let Some(step) = items.recv().await {
            told.extend(step.told.map(|told| (step.id, matches!(told, Told::Gap(_)))));
        }
        assert_eq!(told, [("7-0".to_owned(), true), ("7-1".to_owned(), false)]);
    }
}
