//! Streams of items as server-sent events (the HTML standard, section 9.2).

use std::convert::Infallible;
use std::num::NonZeroU32;

use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use peerage_access_proto::{AuthMethod, Caller, Forwarded, OriginalCaller};
use peerage_api::monitor::events::{HEARTBEAT, StreamEntry};
use peerage_api::{ApiError, ErrorCode, Restricted};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::fair_limiter::{FairLimiter, LimiterCapacity, LimiterKey, LimiterPermit};
use super::memory_budget::MemoryBudget;
use super::peer::agent_uid;
use super::request::RequestCaller;
use crate::api::{ItemStream, Lazy, StreamStep};

/// Limit on open streams of local users, 128 in total.
const LOCAL_STREAMS: LimiterCapacity = LimiterCapacity { reserved: 16, shared: 96 };

/// Limit on open streams over HTTPS and through other nodes. Each open web UI page uses one.
const REMOTE_STREAMS: LimiterCapacity = LimiterCapacity { reserved: 256, shared: 1024 };

/// The limiters for streams, and the shutdown signal that ends them all.
#[derive(Debug, Clone)]
pub(super) struct StreamLimiter {
    local: FairLimiter,
    remote: FairLimiter,
    budget: MemoryBudget,
    shutdown: CancellationToken,
}

impl StreamLimiter {
    /// Creates the limiters. Streams end at `shutdown`, and their items are charged to the memory
    /// budget.
    pub(super) fn new(budget: MemoryBudget, shutdown: CancellationToken) -> Self {
        let local = FairLimiter::new(LOCAL_STREAMS, agent_uid());
        let remote = FairLimiter::new(REMOTE_STREAMS, agent_uid());
        Self { local, remote, budget, shutdown }
    }

    /// Acquires a permit, to be held while a stream is open.
    ///
    /// # Errors
    /// [`ErrorCode::Busy`] if the client has reached its limit.
    pub(super) fn acquire_permit(&self, client: LimiterKey) -> Result<LimiterPermit, ApiError> {
        let limiter = match client {
            LimiterKey::User(_) => &self.local,
            LimiterKey::Network(_) | LimiterKey::Member(_) | LimiterKey::Proxy => &self.remote,
        };
        limiter.try_acquire(client, 1).map_err(|limit_error| {
            let message = match limit_error.held {
                0 => "the agent has reached its limit of open streams".to_owned(),
                held => format!("you have {held} open streams, which is the current limit"),
            };
            let hint = "stop some of them (`settings watch`, `events --follow`), or try again: \
                 all clients share the limit";
            ApiError::new(ErrorCode::Busy, message).hint(hint)
        })
    }

    /// Returns a future that resolves at shutdown.
    pub(super) fn shutdown_signal(&self) -> WaitForCancellationFutureOwned {
        self.shutdown.clone().cancelled_owned()
    }

    /// Returns the SSE response for these items. It ends at the requested limit, when the handler,
    /// the client or the agent closes it, or when there is no memory for the next item.
    pub(super) fn sse_response<T: Restricted>(
        &self,
        requester: RequestCaller,
        permit: LimiterPermit,
        items: ItemStream<T>,
    ) -> Response {
        let ItemStream { steps, end } = items;
        let state = SseState {
            steps,
            deadline: end.after.map(|after| Instant::now() + after),
            remaining_items: end.items.map(NonZeroU32::get),
            generation: forwarded_session_generation(&requester),
            requester,
            budget: self.budget.clone(),
            item_reservation: None,
            _permit: permit,
        };
        let events = stream::unfold(state, |mut state| async move {
            let event = state.next_event().await?;
            Some((Ok::<_, Infallible>(event), state))
        });
        let events = events.take_until(self.shutdown_signal());
        Sse::new(events).keep_alive(KeepAlive::new().interval(HEARTBEAT)).into_response()
    }
}

/// The state of one open SSE stream.
struct SseState<T> {
    steps: mpsc::Receiver<StreamStep<Lazy<T>>>,
    /// The deadline that the client requested.
    deadline: Option<Instant>,
    /// Number of items still to send. `None` is unlimited.
    remaining_items: Option<u32>,
    requester: RequestCaller,
    /// The [`forwarded_session_generation`] when the stream began.
    generation: Option<String>,
    budget: MemoryBudget,
    /// The memory reservation of the item being sent.
    item_reservation: Option<LimiterPermit>,
    _permit: LimiterPermit,
}

/// Returns the session generation (a value that changes at sign-out) of a user whose request
/// another node forwarded. Returns `None` if the session was revoked, or for any other kind of
/// caller.
///
/// This node checks for a sign-out itself, because the forwarding node, which has the session
/// ticket, can learn of it later.
pub(super) fn forwarded_session_generation(requester: &RequestCaller) -> Option<String> {
    let Caller::Forwarded(Forwarded { asker: OriginalCaller::User(user), .. }) = &*requester.caller
    else {
        return None;
    };
    let AuthMethod::Session { id, .. } = &user.by else { return None };
    let access = requester.sign_in.rights().policy_for(&requester.caller).access;
    let account = access.account(&user.id)?;
    if access.is_session_revoked(id) {
        return None;
    }
    Some(account.generation.clone())
}

/// Returns whether the caller is still signed in, and its [`forwarded_session_generation`] is still
/// `generation`.
pub(super) fn is_session_valid(requester: &RequestCaller, generation: Option<&str>) -> bool {
    requester.is_still_signed_in()
        && forwarded_session_generation(requester).as_deref() == generation
}

impl<T: Restricted> SseState<T> {
    fn is_authorized(&self) -> bool {
        is_session_valid(&self.requester, self.generation.as_deref())
    }

    async fn next_event(&mut self) -> Option<Event> {
        // Release the memory reserved for the previous item. It has been written, or the connection
        // would not poll for the next one.
        self.item_reservation = None;
        if self.remaining_items == Some(0) {
            return None;
        }
        let step = loop {
            // Wake up periodically, because the session may end while the stream is idle.
            let next_check = Instant::now() + HEARTBEAT;
            let until = self.deadline.map_or(next_check, |deadline| deadline.min(next_check));
            match timeout_at(until, self.steps.recv()).await {
                Ok(step) => break step?,
                Err(_) if self.deadline.is_some_and(|deadline| deadline <= Instant::now()) => {
                    return None;
                }
                Err(_) if self.is_authorized() => {}
                Err(_) => return None,
            }
        };
        if !self.is_authorized() {
            return None;
        }
        let StreamStep { id, entry: payload } = step;
        // A line break in an ID would cause a panic. Our IDs have none, but strip them to be safe.
        let event = Event::default().id(id.replace(|c: char| c.is_control(), ""));
        let payload = match payload {
            // Send an event with only an ID. SSE clients do not dispatch it, but remember the ID as
            // the position to resume from.
            None => return Some(event),
            Some(StreamEntry::Gap(gap)) => StreamEntry::<T>::Gap(gap),
            Some(StreamEntry::Item(lazy_item)) => {
                self.item_reservation = Some(
                    self.budget
                        .reserve(self.requester.limiter_key, lazy_item.bytes())
                        .await
                        .ok()?,
                );
                let item = lazy_item.make();
                // Check visibility for each item, because privileges can be revoked while the
                // stream is open.
                if !self.requester.visibility_filter().is_visible(&item) {
                    return Some(event);
                }
                StreamEntry::Item(item)
            }
        };
        self.remaining_items = self.remaining_items.map(|left| left - 1);
        Some(event.data(serde_json::to_string(&payload).expect("outputs are maps with text keys")))
    }
}
