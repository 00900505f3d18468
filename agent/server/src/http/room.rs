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

use super::json::write_json;
use super::peer::agent_uid;
use super::places::{Holder, Place, Places, Size, Taken};
use crate::api::{Due, List};

/// Total budget for request and response bodies: 96 MiB.
const BYTES: Size = Size { own: 16 << 20, rest: 64 << 20 };

/// Responses up to this size are not counted, since their connection already uses as much.
const UNCOUNTED_BYTES: usize = 16 * 1024;

/// Approximate size of a list chunk, in bytes. A larger item gets a chunk of its own.
const PIECE_BYTES: usize = 16 * 1024;

/// How long a response waits for memory.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Maximum number of snapshots in memory that have not been counted yet.
const LOOKS_MAX: usize = 4;

/// The memory budget. Cheap to clone; clones share the state.
#[derive(Debug, Clone)]
pub(super) struct Room {
    bytes: Places,
    looks: Arc<Semaphore>,
}

impl Room {
    pub(super) fn new() -> Self {
        let looks = Arc::new(Semaphore::new(LOOKS_MAX));
        Self { bytes: Places::new(BYTES, agent_uid()), looks }
    }

    /// Reserves `bytes` without waiting.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`].
    pub(super) fn take(&self, holder: Holder, bytes: usize) -> Result<Place, ApiError> {
        self.bytes.take(holder, bytes).map_err(no_room)
    }

    /// Adds `more` bytes to a reservation.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`]; the reservation is unchanged.
    pub(super) fn grow(&self, place: &mut Place, more: usize) -> Result<(), ApiError> {
        place.grow(more).map_err(no_room)
    }

    /// Reserves `bytes`, waiting until they are available.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] after five seconds.
    pub(super) async fn wait_for(&self, holder: Holder, bytes: usize) -> Result<Place, ApiError> {
        self.bytes.take_within(WAIT_MAX, holder, bytes).await.map_err(no_room)
    }

    /// Waits for a permit to take a snapshot. The caller must charge the snapshot to the budget
    /// before releasing the permit.
    pub(super) async fn look(&self) -> OwnedSemaphorePermit {
        self.looks.clone().acquire_owned().await.expect("nobody closes it")
    }

    /// Wraps an already serialized response in a body, and counts it if it is large.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if it does not fit in the budget.
    pub(super) fn whole(&self, holder: Holder, bytes: Vec<u8>) -> Result<Body, ApiError> {
        if bytes.len() <= UNCOUNTED_BYTES {
            return Ok(Body::from(bytes));
        }
        let place = self.take(holder, bytes.len())?;
        Ok(Body::from(counted(bytes, place)))
    }

    /// Builds a lazy value and returns its JSON body together with the value.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`].
    pub(super) async fn one<T: Serialize>(
        &self,
        holder: Holder,
        due: Due<T>,
    ) -> Result<(Body, T), ApiError> {
        let place = self.wait_for(holder, due.bytes()).await?;
        let mut bytes = Vec::with_capacity(due.bytes());
        let thing = due.make();
        write_json(&mut bytes, &thing);
        bytes.push(b'\n');
        Ok((Body::from(counted(bytes, place)), thing))
    }

    /// Returns a body that streams, in chunks, the items for which `shows` is true. The stream is
    /// aborted if there is no memory for the next chunk within five seconds.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if there is no memory for the first chunk.
    pub(super) async fn list<T: Serialize + Send + 'static>(
        &self,
        holder: Holder,
        list: List<T>,
        shows: impl Fn(&T) -> bool + Send + 'static,
        held: Place,
    ) -> Result<Body, ApiError> {
        let mut list = Writing {
            room: self.clone(),
            holder,
            items: list.into_iter().peekable(),
            shows,
            state: State::Before,
            _held: held,
        };
        let first = list.piece().await?;
        let rest = stream::try_unfold(list, |mut list| async move {
            let piece = list.piece().await.map_err(|error| io::Error::other(error.message))?;
            Ok::<_, io::Error>(piece.map(|piece| (piece, list)))
        });
        Ok(Body::from_stream(stream::iter(first.map(Ok)).chain(rest)))
    }
}

fn no_room(taken: Taken) -> ApiError {
    let message = match taken.held {
        0 => "the agent's memory for responses is used up by clients that do not read them".to_owned(),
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
enum State {
    /// Nothing yet.
    Before,
    /// Some items, but not the closing bracket.
    Within,
    /// All of it.
    Behind,
}

/// Serializes a list in chunks.
struct Writing<T, F> {
    room: Room,
    holder: Holder,
    items: Peekable<Box<dyn Iterator<Item = Due<T>> + Send>>,
    /// Selects the items to include.
    shows: F,
    state: State,
    /// The reservation for the snapshot of the items not yet sent.
    _held: Place,
}

impl<T: Serialize + Send, F: Fn(&T) -> bool> Writing<T, F> {
    /// Returns the next chunk, or `None` after the last.
    async fn piece(&mut self) -> Result<Option<Bytes>, ApiError> {
        if self.state == State::Behind {
            return Ok(None);
        }
        let (mut bytes, mut place) = (Vec::new(), None::<Place>);
        let mut passed_over = 0;
        while let Some(due) = self.items.peek() {
            let more = due.bytes();
            let is_full = match &mut place {
                None => {
                    place = Some(self.room.wait_for(self.holder, more).await?);
                    false
                }
                Some(place) => bytes.len() + more > PIECE_BYTES || place.grow(more).is_err(),
            };
            if is_full {
                break;
            }
            let Some(due) = self.items.next() else { break };
            let item = due.make();
            if !(self.shows)(&item) {
                // Release the memory of a filtered item.
                match &mut place {
                    Some(place) if !bytes.is_empty() => place.becomes(bytes.capacity()),
                    _ => place = None,
                }
                passed_over += more;
                if passed_over > PIECE_BYTES {
                    passed_over = 0;
                    // Yield, so that a long run of filtered items does not starve other tasks.
                    yield_now().await;
                }
                continue;
            }
            // The JSON of an item is slightly larger than its estimate.
            bytes.reserve(more + more / 16 + 64);
            bytes.push(if self.state == State::Before { b'[' } else { b',' });
            self.state = State::Within;
            write_json(&mut bytes, &item);
        }
        if self.items.peek().is_none() {
            bytes.extend_from_slice(if self.state == State::Before { b"[]\n" } else { b"]\n" });
            self.state = State::Behind;
        }
        Ok(Some(match place {
            Some(place) => counted(bytes, place),
            None => bytes.into(),
        }))
    }
}

/// Wraps bytes so that their reservation is released once they have been sent.
fn counted(bytes: Vec<u8>, mut place: Place) -> Bytes {
    struct Counted {
        bytes: Vec<u8>,
        _place: Place,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    // The reservation was an estimate.
    place.becomes(bytes.capacity());
    Bytes::from_owner(Counted { bytes, _place: place })
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;
    use tokio::time::Instant;

    use super::*;

    const USER: Holder = Holder::User(1000);

    fn texts(count: usize, bytes: usize) -> List<String> {
        List::new(0, (0..count).map(move |_| Due::new(bytes, move || "x".repeat(bytes))))
    }

    async fn body_of(room: &Room, list: List<String>) -> Body {
        room.list(USER, list, |_| true, room.take(USER, 0).unwrap()).await.unwrap()
    }

    #[tokio::test]
    async fn a_list_in_pieces_reads_as_one() {
        for (count, bytes) in [(0, 0), (1, 0), (1000, 100), (3, 1 << 20)] {
            let room = Room::new();
            let mut body = body_of(&room, texts(count, bytes)).await;
            let mut text = Vec::new();
            let mut largest = 0;
            while let Some(piece) = body.frame().await {
                let piece = piece.unwrap().into_data().unwrap();
                largest = largest.max(piece.len());
                text.extend_from_slice(&piece);
            }
            let read: Vec<String> = serde_json::from_slice(&text).unwrap();
            assert_eq!(read, vec!["x".repeat(bytes); count]);
            assert!(largest <= bytes + 2 * PIECE_BYTES, "{largest}");
            assert!(text.ends_with(b"\n"));
        }
    }

    #[tokio::test]
    async fn what_is_not_shown_is_left_out_and_takes_no_room() {
        let room = Room::new();
        // Together, the large items far exceed the budget.
        let large = (0..200).map(|_| Due::new(1 << 20, move || "x".repeat(1 << 20)));
        let [first, last] = ["first", "last"].map(|text| Due::made(text.to_owned()));
        let list = List::new(0, std::iter::once(first).chain(large).chain([last]));
        let shows = |text: &String| text.len() < 10;
        let body = room.list(USER, list, shows, room.take(USER, 0).unwrap()).await.unwrap();
        let text = body.collect().await.unwrap().to_bytes();
        assert_eq!(text, "[\"first\",\"last\"]\n".as_bytes());
        let list = texts(3, 100);
        let body = room.list(USER, list, |_| false, room.take(USER, 0).unwrap()).await.unwrap();
        assert_eq!(body.collect().await.unwrap().to_bytes(), "[]\n".as_bytes());
    }

    #[tokio::test(start_paused = true)]
    async fn pieces_that_nobody_reads_are_bounded_and_those_after_them_wait_and_break_off() {
        let room = Room::new();
        let mut unread = Vec::new();
        // A quarter of the shared pool fits fifteen such responses, including their overhead.
        for _ in 0..14 {
            unread.push(body_of(&room, texts(9, 1 << 20)).await);
        }
        let began = Instant::now();
        let refused =
            room.list(USER, texts(9, 2 << 20), |_| true, room.take(USER, 0).unwrap()).await;
        let refused = refused.unwrap_err();
        assert_eq!((refused.code, began.elapsed()), (ErrorCode::Busy, WAIT_MAX));
        assert!(refused.message.starts_with("15."), "{refused}");
        assert!(room.take(Holder::User(0), 16 << 20).is_ok(), "root has its own");
        assert!(room.take(Holder::User(1001), 8 << 20).is_ok(), "and another user what is left");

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
