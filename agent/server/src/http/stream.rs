//! Streams of items as server-sent events (the HTML standard, section 9.2).

use std::convert::Infallible;
use std::num::NonZeroU32;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use peerage_api::events::{HEARTBEAT, Told};
use peerage_api::{ApiError, ErrorCode, Item};
use peerage_model::access::{Asker, Caller, Forwarded, Proof};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::peer::agent_uid;
use super::places::{Holder, Place, Places, Size};
use super::request::By;
use super::room::Room;
use crate::api::{Due, Items, Step};

/// Limit on open streams of local users, 128 in total.
const STREAMS: Size = Size { own: 16, rest: 96 };

/// Limit on open streams over HTTPS and through other nodes. Each open web UI page uses one.
const STREAMS_OF_PAGES: Size = Size { own: 256, rest: 1024 };

/// The limiters for streams, and the shutdown signal that ends them all.
#[derive(Debug, Clone)]
pub(super) struct Streams {
    of_host: Places,
    of_pages: Places,
    room: Room,
    shutdown: CancellationToken,
}

impl Streams {
    /// Creates the limiters. Streams end at `shutdown`, and their items are charged to the memory
    /// budget.
    pub(super) fn new(room: Room, shutdown: CancellationToken) -> Self {
        let places = |size| Places::new(size, agent_uid());
        let (of_host, of_pages) = (places(STREAMS), places(STREAMS_OF_PAGES));
        Self { of_host, of_pages, room, shutdown }
    }

    /// Acquires a permit, to be held while a stream is open.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if the client has reached its limit.
    pub(super) fn place(&self, holder: Holder) -> Result<Place, ApiError> {
        let places = match holder {
            Holder::User(_) => &self.of_host,
            Holder::Network(_) | Holder::Member(_) | Holder::Proxy => &self.of_pages,
        };
        places.take(holder, 1).map_err(|taken| {
            let message = match taken.held {
                0 => "the agent has reached its limit of open streams".to_owned(),
                held => format!("you follow {held} streams of the agent, and may follow no more now"),
            };
            let hint = "end some of them (`settings watch`, `events --follow`), or try again: the limit \
                 is shared among all clients";
            ApiError::new(ErrorCode::Busy, message).hint(hint)
        })
    }

    /// Returns a future that resolves at shutdown.
    pub(super) fn ended(&self) -> WaitForCancellationFutureOwned {
        self.shutdown.clone().cancelled_owned()
    }

    /// Returns the SSE response for these items. It ends at the requested limit, when the handler,
    /// the client or the agent closes it, or when there is no memory for the next item.
    pub(super) fn response<T: Item>(&self, by: By, place: Place, items: Items<T>) -> Response {
        let Items { steps, end } = items;
        let ends = end.after.map(|after| Instant::now() + after);
        let left = end.items.map(NonZeroU32::get);
        let room = self.room.clone();
        let session = forwarded_session(&by);
        let telling =
            Telling { steps, ends, left, by, session, room, current: None, _place: place };
        let events = stream::unfold(telling, |mut telling| async move {
            let event = telling.next().await?;
            Some((Ok::<_, Infallible>(event), telling))
        });
        let events = events.take_until(self.ended());
        Sse::new(events).keep_alive(KeepAlive::new().interval(HEARTBEAT)).into_response()
    }
}

/// The state of one open SSE stream.
struct Telling<T> {
    steps: mpsc::Receiver<Step<Due<T>>>,
    /// The deadline that the client requested.
    ends: Option<Instant>,
    /// Number of items still to send. `None` is unlimited.
    left: Option<u32>,
    by: By,
    /// [`forwarded_session`] when the stream began.
    session: Option<String>,
    room: Room,
    /// The memory reservation of the item being sent.
    current: Option<Place>,
    _place: Place,
}

/// Returns the generation of the sessions of a user who asks through another node, or `None` if
/// this session was ended or the caller is of another kind. The ticket stays on the forwarding
/// node, which may hear of a sign-out later than this one.
fn forwarded_session(by: &By) -> Option<String> {
    let Caller::Forwarded(Forwarded { asker: Asker::User(user), .. }) = &*by.caller else {
        return None;
    };
    let Proof::Session { id, .. } = &user.by else { return None };
    let access = by.sign_in.rights().policy_for(&by.caller).access;
    access.account(&user.id).filter(|_| !access.has_ended(id)).map(|it| it.generation.clone())
}

impl<T: Item> Telling<T> {
    fn is_authorized(&self) -> bool {
        self.by.still_holds() && forwarded_session(&self.by) == self.session
    }

    async fn next(&mut self) -> Option<Event> {
        // The connection polls for the next item only after it has written the previous one.
        self.current = None;
        if self.left == Some(0) {
            return None;
        }
        let step = loop {
            // Wake up periodically, because the session may end while the stream is idle.
            let look_again = Instant::now() + HEARTBEAT;
            let until = self.ends.map_or(look_again, |ends| ends.min(look_again));
            match timeout_at(until, self.steps.recv()).await {
                Ok(step) => break step?,
                Err(_) if self.ends.is_some_and(|ends| ends <= Instant::now()) => return None,
                Err(_) if self.is_authorized() => {}
                Err(_) => return None,
            }
        };
        if !self.is_authorized() {
            return None;
        }
        let Step { id, told } = step;
        // A line break in an ID would cause a panic. Our IDs have none, but strip them to be safe.
        let event = Event::default().id(id.replace(|c: char| c.is_control(), ""));
        let told = match told {
            // Clients ignore an event without data, but keep its ID.
            None => return Some(event),
            Some(Told::Gap(gap)) => Told::<T>::Gap(gap),
            Some(Told::Item(due)) => {
                self.current = Some(self.room.wait_for(self.by.holder, due.bytes()).await.ok()?);
                let item = due.make();
                // Privileges may be revoked while the stream is open.
                if !self.by.sight().shows(&item) {
                    return Some(event);
                }
                Told::Item(item)
            }
        };
        self.left = self.left.map(|left| left - 1);
        Some(event.data(serde_json::to_string(&told).expect("outputs are maps with text keys")))
    }
}
