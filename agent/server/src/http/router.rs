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
use tokio_util::sync::CancellationToken;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

use super::forward::through_nodes;
use super::identify::identify;
use super::json::refused;
use super::request::{Received, page_within_bounds, receive};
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
        let front = self.clone();
        let answering: Answering = Arc::new(move |request| {
            let front = front.clone();
            Box::pin(async move { front.answer::<O>(request).await })
        });
        with(router, Outline::of::<O>(), answering)
    }

    /// The one way of every request: the request is read and served, and the answer is told.
    async fn answer<O: Operation<Answer: Tell>>(
        &self,
        request: Request,
    ) -> Result<Response, ApiError>
    where
        Agent: Serve<O>,
    {
        let received = receive::<O>(request, &self.means.room, self.agent.sign_in()).await?;
        // The room of the body is kept until the operation is answered.
        let Received { by, operation, body: _body } = received;
        let ready = O::Answer::ready::<O>(&self.means, by.holder).await?;
        let reply = self.agent.serve(&by.caller, operation).await?;
        O::Answer::tell::<O>(&self.means, &by, ready, reply).await
    }
}

/// Answers the requests of one operation.
type Answering =
    Arc<dyn Fn(Request) -> BoxFuture<'static, Result<Response, ApiError>> + Send + Sync>;

/// The routes with one more.
fn with(router: Router, outline: Outline, answering: Answering) -> Router {
    let filter = match outline.method {
        Method::Get => MethodFilter::GET,
        Method::Post => MethodFilter::POST,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    };
    let handler = move |request: Request| {
        let answered = answering(request);
        async move { answered.await.unwrap_or_else(|error| refused(&error)) }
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
