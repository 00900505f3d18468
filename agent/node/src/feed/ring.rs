//! An ordered, resumable event feed backed by a ring buffer.
//!
//! The ring keeps the latest items, so a subscriber that lost its connection can resume from a
//! cursor. A cursor has the form `RUN-NUMBER`: the number of the agent's run and of the item. If
//! the next item is no longer in the ring, because the subscriber was slow or the agent has
//! restarted, the subscriber gets a gap marker and continues with the oldest item.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use peerage_api::monitor::events::Gap;
use peerage_base::task::spawn;
use tokio::sync::{mpsc, watch};

/// Maximum number of items in the ring.
const RING_MAX: usize = 4096;

/// Maximum bytes in the ring. A single larger item is still kept.
const RING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size assumed for a lazily built item when the ring's byte limit is applied.
pub const LAZY_BYTES_MAX: usize = RING_BYTES_MAX / RING_MAX;

/// Capacity of each subscriber's queue, which does not count towards the ring's limits.
const FOLLOWER_QUEUE_MAX: usize = 1;

/// An item with its cursor and timestamp.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedEntry<T> {
    /// The cursor: the number of the agent's run and the item's sequence number, such as `7-120`.
    pub id: String,
    /// The timestamp in Unix milliseconds.
    pub at_ms: u64,
    /// The item.
    pub thing: T,
}

/// A message to a subscriber.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedMessage<T> {
    /// The next item.
    Thing(FeedEntry<T>),
    /// Items were lost from the ring; the subscriber continues after a later cursor.
    Gap(Gap),
}

/// A subscription returned by [`Feed::follow`].
#[derive(Debug)]
pub struct FeedSubscription<T> {
    /// The cursor after which the subscription starts.
    pub from: String,
    /// The receiver of the items.
    pub next: mpsc::Receiver<FeedMessage<T>>,
}

/// A string that is not a valid feed cursor.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid stream position: use an event ID, such as 7-120")]
pub struct InvalidCursorError(pub String);

/// An item in the ring, possibly built lazily.
pub enum FeedItem<T> {
    /// An item that is already built.
    Made(T),
    /// An item that is built on first read.
    Lazy(LazyLock<T, Box<dyn FnOnce() -> T + Send>>),
}

impl<T> FeedItem<T> {
    /// Creates an item that is built on first read. Both the closure's captured data and the
    /// resulting item must be at most [`LAZY_BYTES_MAX`] bytes.
    pub fn lazy(make: impl FnOnce() -> T + Send + 'static) -> Self {
        Self::Lazy(LazyLock::new(Box::new(make)))
    }
}

impl<T> Deref for FeedItem<T> {
    type Target = T;

    fn deref(&self) -> &T {
        match self {
            Self::Made(item) => item,
            Self::Lazy(item) => item,
        }
    }
}

struct Ring<T> {
    /// The sequence number of the next item.
    next: u64,
    /// Each item after its sequence number and its time in Unix milliseconds, oldest first.
    items: VecDeque<(u64, u64, Arc<FeedItem<T>>)>,
    bytes: usize,
}

impl<T> Ring<T> {
    /// Returns the number of the oldest item, or the next number if the ring is empty.
    fn oldest_number(&self) -> u64 {
        self.items.front().map_or(self.next, |(number, _, _)| *number)
    }
}

/// A cloneable handle to an event ring with subscribers.
pub struct Feed<T> {
    /// The number of this run of the agent: the `RUN` of a cursor.
    boot: u64,
    /// Estimates an item's size in bytes.
    weight: fn(&T) -> usize,
    ring: Arc<Mutex<Ring<T>>>,
    published_count: watch::Sender<u64>,
}

impl<T> Clone for Feed<T> {
    fn clone(&self) -> Self {
        Self { ring: self.ring.clone(), published_count: self.published_count.clone(), ..*self }
    }
}

impl<T: Clone + Send + Sync + 'static> Feed<T> {
    /// Creates an empty feed. `boot` identifies this run of the agent in cursors. `weight`
    /// estimates an item's size in bytes.
    pub fn new(boot: u64, weight: fn(&T) -> usize) -> Self {
        let ring = Ring { next: 1, items: VecDeque::new(), bytes: 0 };
        Self {
            boot,
            weight,
            ring: Arc::new(Mutex::new(ring)),
            published_count: watch::channel(0).0,
        }
    }

    /// Publishes an item.
    pub fn publish(&self, item: T, at_ms: u64) {
        self.publish_all([item], at_ms);
    }

    /// Publishes a batch of items. The whole batch is kept until the next publish, even beyond the
    /// ring's limits, so that a large batch alone causes no gap.
    pub fn publish_all(&self, items: impl IntoIterator<Item = T>, at_ms: u64) {
        self.publish_all_lazy(items.into_iter().map(FeedItem::Made), at_ms);
    }

    /// Publishes a batch like [`publish_all`](Self::publish_all), but also accepts items that are
    /// built on first read.
    pub fn publish_all_lazy(&self, items: impl IntoIterator<Item = FeedItem<T>>, at_ms: u64) {
        let mut ring = self.lock_ring();
        let batch_start = ring.next;
        for item in items {
            let number = ring.next;
            ring.next += 1;
            ring.bytes += self.weight_of(&item);
            ring.items.push_back((number, at_ms, Arc::new(item)));
        }
        while ring.oldest_number() < batch_start
            && (ring.items.len() > RING_MAX || ring.bytes > RING_BYTES_MAX)
        {
            let Some((_, _, oldest)) = ring.items.pop_front() else { break };
            ring.bytes -= self.weight_of(&oldest);
        }
        let latest = ring.next - 1;
        drop(ring);
        self.published_count.send_replace(latest);
    }

    fn weight_of(&self, item: &FeedItem<T>) -> usize {
        match item {
            FeedItem::Made(item) => (self.weight)(item),
            FeedItem::Lazy(_) => LAZY_BYTES_MAX,
        }
    }

    /// Returns the number of items published since the agent started.
    pub fn count(&self) -> u64 {
        self.lock_ring().next - 1
    }

    /// Returns a watch channel of the number of published items.
    pub fn watch_count(&self) -> watch::Receiver<u64> {
        self.published_count.subscribe()
    }

    /// Returns a snapshot of the ring, newest first. Iterating does not hold the lock.
    pub fn newest(&self) -> impl Iterator<Item = FeedEntry<Arc<FeedItem<T>>>> + use<T> {
        let items: Vec<_> = self.lock_ring().items.iter().rev().cloned().collect();
        let boot = self.boot;
        items.into_iter().map(move |(number, at_ms, item)| FeedEntry {
            id: format!("{boot}-{number}"),
            at_ms,
            thing: item,
        })
    }

    /// Returns the cursor of the latest item.
    pub fn latest(&self) -> String {
        self.format_cursor(self.count())
    }

    /// Subscribes to the items after the cursor `from`, or to all items in the ring if it is
    /// `None`. With `include_future`, future items are delivered too. A subscriber that falls
    /// behind gets a gap with the number of missed items and continues.
    ///
    /// # Errors
    /// [`InvalidCursorError`] if `from` is not a valid cursor.
    pub fn follow(
        &self,
        from: Option<&str>,
        include_future: bool,
    ) -> Result<FeedSubscription<T>, InvalidCursorError> {
        let (at, gap) = match from {
            None => (self.lock_ring().oldest_number() - 1, None),
            Some(id) => self.resume_point(id)?,
        };
        let from = match &gap {
            Some(gap) => gap.from.clone(),
            None => self.format_cursor(at),
        };
        let (sender, next) = mpsc::channel(FOLLOWER_QUEUE_MAX);
        spawn(self.clone().deliver(sender, at, gap, include_future));
        Ok(FeedSubscription { from, next })
    }

    /// Sends a subscriber `gap`, if any, and then the items after number `at`.
    async fn deliver(
        self,
        subscriber: mpsc::Sender<FeedMessage<T>>,
        mut at: u64,
        gap: Option<Gap>,
        include_future: bool,
    ) {
        let mut published = self.published_count.subscribe();
        if let Some(gap) = gap
            && subscriber.send(FeedMessage::Gap(gap)).await.is_err()
        {
            return;
        }
        loop {
            published.borrow_and_update();
            while let Some(message) = self.next_message_after(&mut at) {
                if subscriber.send(message).await.is_err() {
                    return;
                }
            }
            if !include_future {
                return;
            }
            tokio::select! {
                changed = published.changed() => if changed.is_err() { return },
                () = subscriber.closed() => return,
            }
        }
    }

    /// Returns the number of subscribers.
    #[cfg(any(test, feature = "test-util"))]
    pub fn subscriber_count(&self) -> usize {
        self.published_count.receiver_count()
    }

    fn format_cursor(&self, number: u64) -> String {
        format!("{}-{number}", self.boot)
    }

    /// Parses a cursor and returns the number after which to resume, plus a gap if the next item is
    /// no longer in the ring.
    fn resume_point(&self, id: &str) -> Result<(u64, Option<Gap>), InvalidCursorError> {
        let (boot, number) =
            parse_cursor(id).ok_or_else(|| InvalidCursorError(id.chars().take(64).collect()))?;
        let ring = self.lock_ring();
        let last_evicted = ring.oldest_number() - 1;
        let from = id.to_owned();
        let to = self.format_cursor(last_evicted);
        if boot != self.boot || number >= ring.next {
            Ok((last_evicted, Some(Gap::of_another_run(from, to))))
        } else if number < last_evicted {
            Ok((last_evicted, Some(Gap::of_slow_reader(last_evicted - number, from, to))))
        } else {
            Ok((number, None))
        }
    }

    fn lock_ring(&self) -> MutexGuard<'_, Ring<T>> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Calls `visit` for each item with a sequence number above `at`, and sets `at` to the latest
    /// number. Returns `false` if some of those items were already evicted. The feed is locked
    /// during the calls.
    pub fn catch_up(&self, at: &mut u64, mut visit: impl FnMut(&T)) -> bool {
        let ring = self.lock_ring();
        let last_visited = std::mem::replace(at, ring.next - 1);
        let first = ring.items.partition_point(|(number, _, _)| *number <= last_visited);
        for (_, _, item) in ring.items.range(first..) {
            visit(item);
        }
        ring.oldest_number() <= last_visited + 1
    }

    /// Returns the item that follows sequence number `at`, or a gap if it was evicted, and advances
    /// `at`. Returns `None` if there is nothing new.
    fn next_message_after(&self, at: &mut u64) -> Option<FeedMessage<T>> {
        let ring = self.lock_ring();
        if *at + 1 >= ring.next {
            return None;
        }
        let last_evicted = ring.oldest_number() - 1;
        if *at < last_evicted {
            let from = self.format_cursor(*at);
            let to = self.format_cursor(last_evicted);
            let missed = last_evicted - *at;
            *at = last_evicted;
            return Some(FeedMessage::Gap(Gap::of_slow_reader(missed, from, to)));
        }
        let (number, at_ms, item) = ring.items.get(usize::try_from(*at - last_evicted).ok()?)?;
        *at = *number;
        let id = self.format_cursor(*number);
        Some(FeedMessage::Thing(FeedEntry { id, at_ms: *at_ms, thing: T::clone(item) }))
    }
}

/// Parses a cursor into its boot and its number.
fn parse_cursor(id: &str) -> Option<(u64, u64)> {
    let (boot, number) = id.split_once('-')?;
    Some((boot.parse().ok()?, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn collect_messages(mut subscription: FeedSubscription<u64>) -> Vec<FeedMessage<u64>> {
        let mut messages = Vec::new();
        while let Some(next) = subscription.next.recv().await {
            messages.push(next);
        }
        messages
    }

    async fn collect_items(subscription: FeedSubscription<u64>) -> Vec<u64> {
        let numbers =
            collect_messages(subscription).await.into_iter().map(|message| match message {
                FeedMessage::Thing(numbered) => numbered.thing,
                FeedMessage::Gap(gap) => panic!("{gap:?}"),
            });
        numbers.collect()
    }

    #[tokio::test]
    async fn subscriber_gets_each_item_once_and_can_resume() {
        let feed = Feed::new(7, |_| 8);
        (1..=3).for_each(|n| feed.publish(n, 0));
        assert_eq!(collect_items(feed.follow(None, false).unwrap()).await, [1, 2, 3]);
        let cursor = feed.latest();
        feed.publish(4, 0);
        assert_eq!(collect_items(feed.follow(Some(&cursor), false).unwrap()).await, [4]);
        let mut live = feed.follow(Some(&feed.latest()), true).unwrap();
        assert_eq!(live.from, "7-4");
        feed.publish(5, 9);
        let five = FeedEntry { id: "7-5".to_owned(), at_ms: 9, thing: 5 };
        assert_eq!(live.next.recv().await, Some(FeedMessage::Thing(five)));
    }

    #[tokio::test]
    async fn lazy_item_is_built_once_and_only_when_read() {
        let feed = Feed::new(7, |_| 8);
        let built = Arc::new(Mutex::new(Vec::new()));
        let items = (1..=3).map(|n| {
            let built = built.clone();
            FeedItem::lazy(move || {
                built.lock().unwrap().push(n);
                n
            })
        });
        feed.publish_all_lazy(items, 0);
        for _ in 0..2 {
            assert_eq!(collect_items(feed.follow(Some("7-1"), false).unwrap()).await, [2, 3]);
        }
        assert_eq!(*built.lock().unwrap(), [2, 3]);
    }

    #[test]
    fn catch_up_visits_each_item_once_and_reports_gaps() {
        let feed = Feed::new(7, |_| RING_BYTES_MAX / 2);
        let mut at = 0;
        let mut seen = Vec::new();
        let whole = [&[][..], &[1], &[2, 3], &[4, 5, 6], &[]].map(|items| {
            items.iter().for_each(|n| feed.publish(*n, 0));
            feed.catch_up(&mut at, |n| seen.push(*n))
        });
        assert_eq!(whole, [true, true, true, false, true]);
        assert_eq!(seen, [1, 2, 3, 5, 6]);
    }

    #[tokio::test]
    async fn large_items_evict_more_old_ones() {
        let feed = Feed::new(7, |_| RING_BYTES_MAX / 2);
        (1..=5).for_each(|n| feed.publish(n, 0));
        assert_eq!(collect_items(feed.follow(None, false).unwrap()).await, [4, 5]);
    }

    #[tokio::test]
    async fn slow_subscriber_gets_a_gap_and_continues() {
        let feed = Feed::new(7, |_| 8);
        let subscription = feed.follow(None, true).unwrap();
        let many = (RING_MAX + FOLLOWER_QUEUE_MAX + 1000) as u64;
        (1..=FOLLOWER_QUEUE_MAX as u64).for_each(|n| feed.publish(n, 0));
        // The subscriber's queue fills up, and it reads nothing while the ring wraps around.
        while subscription.next.len() < FOLLOWER_QUEUE_MAX {
            tokio::task::yield_now().await;
        }
        (FOLLOWER_QUEUE_MAX as u64 + 1..=many).for_each(|n| feed.publish(n, 0));
        let mut subscription = subscription;
        let mut messages = Vec::new();
        let mut missed = 0;
        while messages.last() != Some(&many) {
            match subscription.next.recv().await.unwrap() {
                FeedMessage::Thing(numbered) => messages.push(numbered.thing),
                FeedMessage::Gap(gap) => {
                    assert_eq!(gap.from, format!("7-{}", messages.last().unwrap()));
                    missed += gap.missed.unwrap();
                    assert_eq!(gap.to, format!("7-{}", messages.last().unwrap() + missed));
                }
            }
        }
        assert_eq!(
            (missed, messages.len() as u64 + missed),
            (1000, many),
            "each is delivered or counted"
        );
        assert!(messages.is_sorted());
    }

    #[tokio::test]
    async fn evicted_cursor_gives_a_gap() {
        let feed = Feed::new(7, |_| 8);
        let cursor = feed.latest();
        (0..RING_MAX as u64 + 9).for_each(|n| feed.publish(n, 0));
        let messages = collect_messages(feed.follow(Some(&cursor), false).unwrap()).await;
        let gap = Gap::of_slow_reader(9, "7-0".into(), "7-9".into());
        assert_eq!((messages.len(), &messages[0]), (RING_MAX + 1, &FeedMessage::Gap(gap)));
        assert_eq!(collect_items(feed.follow(None, false).unwrap()).await.len(), RING_MAX);
    }

    #[tokio::test]
    async fn unknown_cursor_gives_gap_and_malformed_cursor_gives_error() {
        let feed = Feed::new(7, |_| 8);
        feed.publish(1, 0);
        for id in ["6-9", "8-0", "7-99999"] {
            let messages = collect_messages(feed.follow(Some(id), false).unwrap()).await;
            assert_eq!(messages[0], FeedMessage::Gap(Gap::of_another_run(id.into(), "7-0".into())));
            assert!(
                matches!(&messages[1..], [FeedMessage::Thing(one)] if one.thing == 1),
                "{messages:?}"
            );
        }
        for id in ["x", "", "7", "7-", "-1", "7--1"] {
            assert_eq!(
                feed.follow(Some(id), false).unwrap_err(),
                InvalidCursorError(id.to_owned())
            );
        }
    }
}
