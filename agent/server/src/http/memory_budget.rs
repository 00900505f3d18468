//! A shared memory budget for request and response bodies, which holds even if clients do not read.
//!
//! Small responses are not counted. For a potentially large response, memory is reserved before it
//! is built and released once it has been sent. Lists are serialized in chunks, so they are never
//! in memory as a whole.

use std::io;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures_util::{StreamExt, stream};
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::yield_now;

use super::fair_limiter::{
    FairLimiter, LimitReachedError, LimiterCapacity, LimiterKey, LimiterPermit,
};
use super::json::write_json;
use super::peer::agent_uid;
use crate::api::{Lazy, List};

/// Total budget for request and response bodies: 96 MiB.
const BYTES: LimiterCapacity = LimiterCapacity { reserved: 16 << 20, shared: 64 << 20 };

/// Responses up to this size are not charged to the memory budget, because a connection's own
/// buffers are already as large.
const UNCOUNTED_BYTES: usize = 16 * 1024;

/// Approximate size of a list chunk, in bytes. A larger item gets a chunk of its own.
const CHUNK_BYTES: usize = 16 * 1024;

/// How long a response waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Maximum number of list snapshots that have been taken but not yet charged to the memory budget.
const SNAPSHOTS_MAX: usize = 4;

/// The memory budget. Cheap to clone; clones share the state.
#[derive(Debug, Clone)]
pub(super) struct MemoryBudget {
    bytes: FairLimiter,
    snapshots: Arc<Semaphore>,
}

impl MemoryBudget {
    pub(super) fn new() -> Self {
        let snapshots = Arc::new(Semaphore::new(SNAPSHOTS_MAX));
        Self { bytes: FairLimiter::new(BYTES, agent_uid()), snapshots }
    }

    /// Reserves `bytes` without waiting.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`].
    pub(super) fn try_reserve(
        &self,
        client: LimiterKey,
        bytes: usize,
    ) -> Result<LimiterPermit, ApiError> {
        self.bytes.try_acquire(client, bytes).map_err(budget_exhausted_error)
    }

    /// Adds `more` bytes to a reservation.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`]; the reservation is unchanged.
    pub(super) fn grow_reservation(
        &self,
        permit: &mut LimiterPermit,
        more: usize,
    ) -> Result<(), ApiError> {
        permit.grow(more).map_err(budget_exhausted_error)
    }

    /// Reserves `bytes`, waiting until they are available.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] after five seconds.
    pub(super) async fn reserve(
        &self,
        client: LimiterKey,
        bytes: usize,
    ) -> Result<LimiterPermit, ApiError> {
        self.bytes.acquire_timeout(WAIT_MAX, client, bytes).await.map_err(budget_exhausted_error)
    }

    /// Waits for a permit to take a snapshot. The caller must charge the snapshot to the budget
    /// before releasing the permit.
    pub(super) async fn acquire_snapshot_permit(&self) -> OwnedSemaphorePermit {
        self.snapshots.clone().acquire_owned().await.expect("nobody closes it")
    }

    /// Wraps an already serialized response in a body, and counts it if it is large.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if it does not fit in the budget.
    pub(super) fn buffered_body(
        &self,
        client: LimiterKey,
        bytes: Vec<u8>,
    ) -> Result<Body, ApiError> {
        if bytes.len() <= UNCOUNTED_BYTES {
            return Ok(Body::from(bytes));
        }
        let permit = self.try_reserve(client, bytes.len())?;
        Ok(Body::from(attach_permit(bytes, permit)))
    }

    /// Builds a lazy value and returns its JSON body together with the value.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`].
    pub(super) async fn lazy_body<T: Serialize>(
        &self,
        client: LimiterKey,
        lazy: Lazy<T>,
    ) -> Result<(Body, T), ApiError> {
        let permit = self.reserve(client, lazy.bytes()).await?;
        let mut bytes = Vec::with_capacity(lazy.bytes());
        let value = lazy.make();
        write_json(&mut bytes, &value);
        bytes.push(b'\n');
        Ok((Body::from(attach_permit(bytes, permit)), value))
    }

    /// Returns a body that streams, in chunks, the items for which `filter` is true. The stream is
    /// aborted if there is no memory for the next chunk within five seconds.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if there is no memory for the first chunk.
    pub(super) async fn list_body<T: Serialize + Send + 'static>(
        &self,
        client: LimiterKey,
        list: List<T>,
        filter: impl Fn(&T) -> bool + Send + 'static,
        snapshot_reservation: LimiterPermit,
    ) -> Result<Body, ApiError> {
        let mut list = ListWriter {
            budget: self.clone(),
            client,
            items: list.into_iter().peekable(),
            filter,
            state: ListProgress::NotStarted,
            _snapshot_reservation: snapshot_reservation,
        };
        let first = list.next_chunk().await?;
        let rest = stream::try_unfold(list, |mut list| async move {
            let chunk = list.next_chunk().await.map_err(|error| io::Error::other(error.message))?;
            Ok::<_, io::Error>(chunk.map(|chunk| (chunk, list)))
        });
        Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)))
    }
}

fn budget_exhausted_error(limit_error: LimitReachedError) -> ApiError {
    let message = match limit_error.held {
        0 => "the agent's memory for responses is used up by clients that do not read them"
            .to_owned(),
        held => format!(
            "your requests and responses use {:.1} MB of the agent's memory, and no more is \
             available now",
            held as f64 / 1e6
        ),
    };
    let hint = "read the pending responses or close their connections, then try again";
    ApiError::new(ErrorCode::Busy, message).hint(hint)
}

/// How much of a list has been serialized.
#[derive(Debug, PartialEq, Eq)]
enum ListProgress {
    /// Nothing yet.
    NotStarted,
    /// Some items, but not the closing bracket.
    InProgress,
    /// All of it.
    Finished,
}

/// Serializes a list in chunks.
struct ListWriter<T, F> {
    budget: MemoryBudget,
    client: LimiterKey,
    items: Peekable<Box<dyn Iterator<Item = Lazy<T>> + Send>>,
    /// Selects the items to include.
    filter: F,
    state: ListProgress,
    /// Holds the memory reserved for the items that have not been sent yet.
    _snapshot_reservation: LimiterPermit,
}

impl<T: Serialize + Send, F: Fn(&T) -> bool> ListWriter<T, F> {
    /// Returns the next chunk, or `None` after the last.
    async fn next_chunk(&mut self) -> Result<Option<Bytes>, ApiError> {
        if self.state == ListProgress::Finished {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        let mut permit = None::<LimiterPermit>;
        let mut filtered_bytes = 0;
        while let Some(lazy) = self.items.peek() {
            let item_bytes = lazy.bytes();
            let is_full = match &mut permit {
                None => {
                    permit = Some(self.budget.reserve(self.client, item_bytes).await?);
                    false
                }
                Some(permit) => {
                    bytes.len() + item_bytes > CHUNK_BYTES || permit.grow(item_bytes).is_err()
                }
            };
            if is_full {
                break;
            }
            let Some(lazy) = self.items.next() else { break };
            let item = lazy.make();
            if !(self.filter)(&item) {
                // Release the memory of a filtered item.
                match &mut permit {
                    Some(permit) if !bytes.is_empty() => permit.resize(bytes.capacity()),
                    _ => permit = None,
                }
                filtered_bytes += item_bytes;
                if filtered_bytes > CHUNK_BYTES {
                    filtered_bytes = 0;
                    // Yield, so that a long run of filtered items does not starve other tasks.
                    yield_now().await;
                }
                continue;
            }
            // Allocate some headroom, because the JSON of an item is slightly larger than its
            // estimated size.
            bytes.reserve(item_bytes + item_bytes / 16 + 64);
            bytes.push(if self.state == ListProgress::NotStarted { b'[' } else { b',' });
            self.state = ListProgress::InProgress;
            write_json(&mut bytes, &item);
        }
        if self.items.peek().is_none() {
            if self.state == ListProgress::NotStarted {
                bytes.push(b'[');
            }
            bytes.extend_from_slice(b"]\n");
            self.state = ListProgress::Finished;
        }
        Ok(Some(match permit {
            Some(permit) => attach_permit(bytes, permit),
            None => bytes.into(),
        }))
    }
}

/// Wraps bytes so that their reservation is released once they have been sent.
fn attach_permit(bytes: Vec<u8>, mut permit: LimiterPermit) -> Bytes {
    struct PermittedBytes {
        bytes: Vec<u8>,
        _permit: LimiterPermit,
    }
    impl AsRef<[u8]> for PermittedBytes {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    // Replace the estimated reservation with the actual size.
    permit.resize(bytes.capacity());
    Bytes::from_owner(PermittedBytes { bytes, _permit: permit })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::time::Instant;

    use super::*;

    const USER: LimiterKey = LimiterKey::User(1000);

    fn string_list(count: usize, bytes: usize) -> List<String> {
        List::new(0, (0..count).map(move |_| Lazy::new(bytes, move || "x".repeat(bytes))))
    }

    async fn unfiltered_list_body(budget: &MemoryBudget, list: List<String>) -> Body {
        budget.list_body(USER, list, |_| true, budget.try_reserve(USER, 0).unwrap()).await.unwrap()
    }

    #[tokio::test]
    async fn chunked_list_parses_as_one_array() {
        for (count, bytes) in [(0, 0), (1, 0), (1000, 100), (3, 1 << 20)] {
            let budget = MemoryBudget::new();
            let mut body = unfiltered_list_body(&budget, string_list(count, bytes)).await;
            let mut text = Vec::new();
            let mut largest = 0;
            while let Some(chunk) = body.frame().await {
                let chunk = chunk.unwrap().into_data().unwrap();
                largest = largest.max(chunk.len());
                text.extend_from_slice(&chunk);
            }
            let read: Vec<String> = serde_json::from_slice(&text).unwrap();
            assert_eq!(read, vec!["x".repeat(bytes); count]);
            assert!(largest <= bytes + 2 * CHUNK_BYTES, "{largest}");
            assert!(text.ends_with(b"\n"));
        }
    }

    #[tokio::test]
    async fn filtered_items_are_omitted_and_release_memory() {
        let budget = MemoryBudget::new();
        // Together, the large items far exceed the budget.
        let large = (0..200).map(|_| Lazy::new(1 << 20, move || "x".repeat(1 << 20)));
        let [first, last] = ["first", "last"].map(|text| Lazy::from_value(text.to_owned()));
        let list = List::new(0, std::iter::once(first).chain(large).chain([last]));
        let filter = |text: &String| text.len() < 10;
        let body = budget
            .list_body(USER, list, filter, budget.try_reserve(USER, 0).unwrap())
            .await
            .unwrap();
        let text = body.collect().await.unwrap().to_bytes();
        assert_eq!(text, "[\"first\",\"last\"]\n".as_bytes());
        let list = string_list(3, 100);
        let body = budget
            .list_body(USER, list, |_| false, budget.try_reserve(USER, 0).unwrap())
            .await
            .unwrap();
        assert_eq!(body.collect().await.unwrap().to_bytes(), "[]\n".as_bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn unread_responses_are_bounded_and_later_ones_time_out() {
        let budget = MemoryBudget::new();
        let mut unread = Vec::new();
        // One user can take a quarter of the shared memory budget, which is enough for fifteen 1
        // MiB chunks with their overhead.
        for _ in 0..14 {
            unread.push(unfiltered_list_body(&budget, string_list(9, 1 << 20)).await);
        }
        let began = Instant::now();
        let refused = budget
            .list_body(
                USER,
                string_list(9, 2 << 20),
                |_| true,
                budget.try_reserve(USER, 0).unwrap(),
            )
            .await;
        let refused = refused.unwrap_err();
        assert_eq!((refused.code, began.elapsed()), (ErrorCode::Busy, WAIT_MAX));
        assert!(refused.message.contains("use 15."), "{refused}");
        assert!(budget.try_reserve(LimiterKey::User(0), 16 << 20).is_ok(), "root has its own");
        assert!(
            budget.try_reserve(LimiterKey::User(1001), 8 << 20).is_ok(),
            "and another user what is left"
        );

        // A response that is being read still completes.
        let mut reader = unread.pop().unwrap();
        drop(unread);
        let read = async {
            let mut length = 0;
            while let Some(frame) = reader.frame().await {
                length += frame.unwrap().into_data().unwrap().len();
            }
            length
        };
        assert!(read.await > 9 << 20);
    }
}
