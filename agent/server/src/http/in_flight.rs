//! Tracks the in-flight requests of a connection, and detects clients that do not read their
//! responses.
//!
//! With HTTP/2 a client can stall one response while the connection stays active, so a
//! connection-level timeout does not cover it. A request is in flight, and holds its permit, until
//! the last byte of its response has been written.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use axum::body::{Body, Bytes};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use peerage_base::task::spawn;
use tokio::time::{Instant, timeout};

use super::connections::{HEAD_TIMEOUT, REFUSAL_TIMEOUT, WRITE_TIMEOUT, drain_request_body};
use super::fair_limiter::LimiterPermit;

/// Size of a response chunk, in bytes. A client counts as stalled only if it fails to read one
/// chunk within the write timeout.
const CHUNK_BYTES: usize = 16 * 1024;

/// The request activity of one connection. Cheap to clone; clones share the state.
#[derive(Debug, Clone)]
pub(super) struct ConnectionActivity(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The in-flight requests by number. The value is the time since which a response chunk has
    /// been waiting for the client to read it, if any.
    requests: BTreeMap<u64, Option<Instant>>,
    /// The number of the next request.
    next: u64,
    /// When the last request ended.
    ended: Instant,
}

impl ConnectionActivity {
    pub(super) fn new() -> Self {
        let state = State { requests: BTreeMap::new(), next: 0, ended: Instant::now() };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Registers an in-flight request.
    pub(super) fn begin_request(&self, permit: Option<LimiterPermit>) -> InFlightRequest {
        let mut state = self.lock_state();
        let number = state.next;
        state.next += 1;
        state.requests.insert(number, None);
        InFlightRequest(Arc::new(InFlightEntry { number, activity: self.clone(), _permit: permit }))
    }

    /// Returns whether there has been no request for `HEAD_TIMEOUT`.
    pub(super) fn is_idle(&self) -> bool {
        let state = self.lock_state();
        state.requests.is_empty() && state.ended.elapsed() >= HEAD_TIMEOUT
    }

    /// Returns whether a response chunk has been unread for longer than the write timeout.
    pub(super) fn is_stalled(&self) -> bool {
        let state = self.lock_state();
        state.requests.values().flatten().any(|since| since.elapsed() >= WRITE_TIMEOUT)
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that keeps a request in flight until its last clone is dropped.
#[derive(Debug, Clone)]
pub(super) struct InFlightRequest(Arc<InFlightEntry>);

#[derive(Debug)]
struct InFlightEntry {
    number: u64,
    activity: ConnectionActivity,
    _permit: Option<LimiterPermit>,
}

impl InFlightRequest {
    /// Wraps the request body. Unread data is drained for up to two seconds, because HTTP/2 would
    /// otherwise reset the stream, and some clients would then lose the error response.
    pub(super) fn wrap_request(&self, body: Incoming) -> Body {
        Body::new(DrainingBody { body: Some(body), request: self.clone() })
    }

    /// Wraps the response body.
    pub(super) fn wrap_response(self, body: Body) -> Body {
        self.set_waiting_for_client(true);
        Body::new(TrackedBody { body, remaining: Bytes::new(), request: self })
    }

    /// Records whether the response is waiting for the client to read.
    fn set_waiting_for_client(&self, is_waiting: bool) {
        let since = is_waiting.then(Instant::now);
        self.0.activity.lock_state().requests.insert(self.0.number, since);
    }
}

impl Drop for InFlightEntry {
    fn drop(&mut self) {
        let mut state = self.activity.lock_state();
        state.requests.remove(&self.number);
        state.ended = Instant::now();
    }
}

/// A request body that drains its unread data when dropped.
struct DrainingBody {
    /// `None` only during drop.
    body: Option<Incoming>,
    request: InFlightRequest,
}

impl hyper::body::Body for DrainingBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Incoming::size_hint).unwrap_or_default()
    }
}

impl Drop for DrainingBody {
    fn drop(&mut self) {
        let Some(body) = self.body.take().filter(|body| !body.is_end_stream()) else { return };
        let request = self.request.clone();
        spawn(async move {
            let _ = timeout(REFUSAL_TIMEOUT, drain_request_body(body)).await;
            drop(request);
        });
    }
}

/// A response body whose chunks keep the request in flight until they are written.
struct TrackedBody {
    body: Body,
    /// The remainder of the last frame from `body`.
    remaining: Bytes,
    request: InFlightRequest,
}

impl hyper::body::Body for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // The connection polls for the next chunk only after it has sent the previous one.
        self.request.set_waiting_for_client(false);
        if self.remaining.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(data) => self.remaining = data,
                    Err(other) => return Poll::Ready(Some(Ok(other))),
                },
                end => {
                    self.request.set_waiting_for_client(true);
                    return Poll::Ready(end);
                }
            }
        }
        let length = self.remaining.len().min(CHUNK_BYTES);
        let bytes = self.remaining.split_to(length);
        self.request.set_waiting_for_client(true);
        let piece = TrackedChunk { bytes, _request: self.request.clone() };
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_owner(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_empty() && self.body.is_end_stream()
    }
}

struct TrackedChunk {
    bytes: Bytes,
    _request: InFlightRequest,
}

impl AsRef<[u8]> for TrackedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::stream;
    use http_body_util::BodyExt as _;
    use tokio::time::advance;

    use super::*;

    const ONE_SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn connection_is_idle_without_requests_and_stalled_if_unread() {
        let activity = ConnectionActivity::new();
        advance(HEAD_TIMEOUT - ONE_SECOND).await;
        assert!(!activity.is_idle());
        advance(ONE_SECOND).await;
        assert!(activity.is_idle() && !activity.is_stalled());

        let request = activity.begin_request(None);
        advance(10 * WRITE_TIMEOUT).await;
        assert!(!activity.is_idle() && !activity.is_stalled(), "the agent is working on it");
        let mut body = request.wrap_response(Body::from(vec![7; 3 * CHUNK_BYTES]));
        advance(WRITE_TIMEOUT - ONE_SECOND).await;
        let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
        assert_eq!(first.len(), CHUNK_BYTES);
        advance(WRITE_TIMEOUT - ONE_SECOND).await;
        assert!(!activity.is_stalled(), "the reader is slow, and takes something");
        advance(ONE_SECOND).await;
        assert!(activity.is_stalled(), "and now nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_in_flight_until_last_byte_is_written() {
        let activity = ConnectionActivity::new();
        let mut body = activity.begin_request(None).wrap_response(Body::from("x"));
        let last = body.frame().await.unwrap().unwrap().into_data().unwrap();
        drop(body);
        assert_eq!(activity.lock_state().requests.len(), 1);
        drop(last);
        assert!(activity.lock_state().requests.is_empty());
    }

    /// An idle stream does not count as a stalled client.
    #[tokio::test(start_paused = true)]
    async fn response_waiting_for_content_is_not_stalled() {
        let activity = ConnectionActivity::new();
        let silent = stream::pending::<Result<Bytes, axum::Error>>();
        let mut body = activity.begin_request(None).wrap_response(Body::from_stream(silent));
        assert!(futures_util::poll!(body.frame()).is_pending());
        advance(10 * WRITE_TIMEOUT).await;
        assert!(!activity.is_stalled());
    }
}
