//! The server-sent event stream that every open web UI page follows. Each heartbeat shows that the
//! node is up and carries the current revision. A page with a different revision reloads its
//! content.

use std::convert::Infallible;
use std::time::Duration;

use axum::extract::{Extension, State};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use peerage_services::access::Asking;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::json::refused;
use super::places::{Holder, Place};
use super::request::signed_in;
use super::stream::Streams;
use crate::api::{Agent, News};

/// URL path of the stream.
pub(super) const PATH: &str = "/live";

/// Interval between heartbeats.
const BEAT: Duration = Duration::from_secs(2);

/// Minimum interval between notifications, which coalesces bursts of changes.
const TOGETHER: Duration = Duration::from_millis(200);

/// The stream state of one open page.
struct Page {
    agent: Agent,
    asking: Asking,
    news: News,
    /// Time of the last heartbeat.
    told: Option<Instant>,
    _place: Place,
}

pub(super) async fn live(
    State((agent, streams)): State<(Agent, Streams)>,
    Extension(asking): Extension<Asking>,
    Extension(holder): Extension<Holder>,
) -> Response {
    let place = match signed_in(&asking).and_then(|_| streams.place(holder)) {
        Ok(place) => place,
        Err(error) => return refused(&error),
    };
    let page = Page { news: agent.news(), agent, asking, told: None, _place: place };
    let beats = stream::unfold(page, |mut page| async move {
        let edition = page.next().await?;
        let event = Event::default().event("beat").data(edition);
        Some((Ok::<_, Infallible>(event), page))
    });
    Sse::new(beats.take_until(streams.ended())).into_response()
}

impl Page {
    /// Waits for the next heartbeat and returns the revision, or `None` once the caller is no
    /// longer signed in.
    async fn next(&mut self) -> Option<String> {
        if let Some(told) = self.told
            && timeout_at(told + BEAT, self.news.next()).await.is_ok()
        {
            sleep_until(told + TOGETHER).await;
        }
        self.told = Some(Instant::now());
        let holds = self.asking.still_holds(self.agent.sign_in());
        holds.then(|| self.agent.edition())
    }
}
