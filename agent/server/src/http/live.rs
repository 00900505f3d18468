//! The server-sent event stream to which every open web UI page subscribes. Each heartbeat shows
//! that the node is up and carries a revision string of the node's state. A page reloads its
//! content when the revision changes.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Extension, State};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use peerage_access::RequestContext;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::fair_limiter::{LimiterKey, LimiterPermit};
use super::json::error_response;
use super::request::require_caller;
use super::stream::StreamLimiter;
use crate::api::{Agent, ChangeWatcher};

/// URL path of the stream.
pub(super) const PATH: &str = "/live";

/// Interval between heartbeats.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// Minimum interval between notifications, which coalesces bursts of changes.
const COALESCE_INTERVAL: Duration = Duration::from_millis(200);

/// The stream state of one open page.
struct LiveStream {
    agent: Agent,
    context: RequestContext,
    changes: ChangeWatcher,
    /// Time of the last heartbeat.
    last_sent: Option<Instant>,
    _permit: LimiterPermit,
}

pub(super) async fn serve_live_updates(
    State((agent, streams)): State<(Agent, StreamLimiter)>,
    Extension(context): Extension<RequestContext>,
    Extension(client): Extension<LimiterKey>,
) -> Response {
    let permit = match require_caller(&context).and_then(|_| streams.acquire_permit(client)) {
        Ok(permit) => permit,
        Err(error) => return error_response(&error),
    };
    let page = LiveStream {
        changes: agent.watch_changes(),
        agent,
        context,
        last_sent: None,
        _permit: permit,
    };
    let heartbeats = stream::unfold(page, |mut page| async move {
        let revision = page.next_revision().await?;
        let event = Event::default().event("beat").data(revision);
        Some((Ok::<_, Infallible>(event), page))
    });
    Sse::new(heartbeats.take_until(streams.shutdown_signal())).into_response()
}

impl LiveStream {
    /// Waits for the next heartbeat and returns the revision, or `None` once the caller is no
    /// longer signed in.
    async fn next_revision(&mut self) -> Option<String> {
        if let Some(sent_at) = self.last_sent
            && timeout_at(sent_at + HEARTBEAT_INTERVAL, self.changes.next()).await.is_ok()
        {
            sleep_until(sent_at + COALESCE_INTERVAL).await;
        }
        self.last_sent = Some(Instant::now());
        let holds = self.context.is_still_valid(self.agent.sign_in());
        holds.then(|| self.agent.state_revision())
    }
}
