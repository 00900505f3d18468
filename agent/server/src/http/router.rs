//! The routes: one for each operation of the table, all with the same way of answering.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{MethodFilter, get, on};
use futures_util::future::BoxFuture;
use peerage_api::openapi::OPENAPI;
use peerage_api::{ApiError, ErrorCode, Method, Operation, Outline, ROOT, operations};
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

use super::forward::through_nodes;
use super::identify::identify;
use super::json::refused;
use super::request::{By, Received, decode, page_within_bounds, receive};
use super::room::Room;
use super::stream::Streams;
use super::tell::{Means, Tell};
use super::{live, openapi};
use crate::api::{Agent, Serve};

/// How much of a path an answer repeats, in characters.
const PATH_CHARS_TOLD: usize = 200;

/// The routes to this agent, and to its pages, for callers that have the rights. Streams end at
/// `shutdown`.
///
/// A request must carry what its listener knows of the caller, which [`serve`](super::serve) and
/// [`serve_web`](super::serve_web) see to.
pub fn router(agent: Agent, pages: Router, shutdown: CancellationToken) -> Router {
    let room = Room::new();
    let pages = pages.layer(from_fn_with_state(room.clone(), page_within_bounds));
    let pages = pages.route(OPENAPI, get(openapi::document)).layer(
        // Hundreds of open pages ask at once after a change. The best compression would make them a
        // tenth smaller, and take three times as long.
        CompressionLayer::new().quality(CompressionLevel::Fastest),
    );
    let streams = Streams::new(room.clone(), shutdown);
    let live = get(live::live).with_state((agent.clone(), streams.clone()));
    let pages = pages.route(live::PATH, live);
    let sign_in = agent.sign_in().clone();
    let front = Arc::new(Front { agent: agent.clone(), means: Means { room, streams } });
    let mut router = pages;
    macro_rules! routes {
        ($($operation:ty),*) => { $(router = front.route::<$operation>(router);)* };
    }
    operations!(routes);
    let router = router.fallback(no_such_path).method_not_allowed_fallback(no_such_method);
    // Behind a fallback all routes share the layers that follow. Otherwise each route and method
    // would have a copy of them.
    let router = through_nodes(agent, &router).fallback_service(router);
    router.layer(from_fn_with_state(sign_in, identify))
}

/// Where requests are answered.
struct Front {
    agent: Agent,
    means: Means,
}

impl Front {
    /// The routes with one more, to this operation.
    fn route<O: Operation<Answer: Tell>>(self: &Arc<Self>, router: Router) -> Router
    where
        Agent: Serve<O>,
    {
        let answering: Answering = |front, by, fields| Box::pin(front.answer::<O>(by, fields));
        with(router, self.clone(), Outline::of::<O>(), answering)
    }

    /// Decodes and serves a request. This is compiled once for each operation, so whatever needs no
    /// operation type belongs in [`with`].
    async fn answer<O: Operation<Answer: Tell>>(
        &self,
        by: &By,
        fields: Value,
    ) -> Result<Response, ApiError>
    where
        Agent: Serve<O>,
    {
        let operation = decode::<O>(fields, by)?;
        let ready = O::Answer::ready::<O>(&self.means, by.holder).await?;
        let reply = self.agent.serve(&by.caller, operation).await?;
        O::Answer::tell::<O>(&self.means, by, ready, reply).await
    }
}

/// Answers the requests of one operation.
type Answering = for<'a> fn(&'a Front, &'a By, Value) -> BoxFuture<'a, Result<Response, ApiError>>;

/// The routes with one more.
fn with(router: Router, front: Arc<Front>, outline: Outline, answering: Answering) -> Router {
    let filter = match outline.method {
        Method::Get => MethodFilter::GET,
        Method::Post => MethodFilter::POST,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    };
    let handler = move |request: Request| async move {
        let answered = async {
            // The memory of the body stays reserved until the operation is answered.
            let Received { by, fields, body: _body } =
                receive(request, outline, &front.means.room, front.agent.sign_in()).await?;
            answering(&front, &by, fields).await
        };
        answered.await.unwrap_or_else(|error| refused(&error))
    };
    router.route(&format!("{ROOT}{}", outline.path), on(filter, handler))
}

async fn no_such_path(uri: Uri) -> Response {
    let version = env!("CARGO_PKG_VERSION");
    let path: String = uri.path().chars().take(PATH_CHARS_TOLD).collect();
    let message = format!("there is nothing at {path} in version {version} of the agent");
    let hint = format!(
        "try {ROOT}status, {ROOT}members or {ROOT}settings; where a newer command asked for it, update \
         this node"
    );
    refused(&ApiError::new(ErrorCode::NotFound, message).hint(hint))
}

async fn no_such_method(request: Request) -> Response {
    let path: String = request.uri().path().chars().take(PATH_CHARS_TOLD).collect();
    let message = format!("{} cannot be used on {path}", request.method());
    let hint = "GET looks, POST does, PATCH changes, DELETE takes away";
    refused(&ApiError::new(ErrorCode::MethodNotAllowed, message).hint(hint))
}
