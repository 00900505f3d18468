//! The router, with one route generated for each entry of the operations table.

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

/// Maximum number of path characters echoed in an error.
const PATH_CHARS_TOLD: usize = 200;

/// Builds the router for the API and the web UI, with authentication and authorization. Streams end
/// at `shutdown`.
///
/// Each request must carry the listener's information about the caller, which
/// [`serve`](super::serve) and [`serve_web`](super::serve_web) add.
pub fn router(agent: Agent, pages: Router, shutdown: CancellationToken) -> Router {
    let room = Room::new();
    let pages = pages.layer(from_fn_with_state(room.clone(), page_within_bounds));
    let pages = pages.route(OPENAPI, get(openapi::document)).layer(
        // Hundreds of open pages reload at once after a change. The best compression would make
        // them a tenth smaller but take three times as long.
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
    // As a fallback service, all routes share the layers that follow. Otherwise each route and
    // method would get its own copy.
    let router = through_nodes(agent, &router).fallback_service(router);
    router.layer(from_fn_with_state(sign_in, identify))
}

/// The state shared by the API routes.
struct Front {
    agent: Agent,
    means: Means,
}

impl Front {
    /// Adds the route of the operation `O`.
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

/// The type-erased handler of one operation.
type Answering = for<'a> fn(&'a Front, &'a By, Value) -> BoxFuture<'a, Result<Response, ApiError>>;

/// Adds a route for a type-erased handler.
fn with(router: Router, front: Arc<Front>, outline: Outline, answering: Answering) -> Router {
    let filter = match outline.method {
        Method::Get => MethodFilter::GET,
        Method::Post => MethodFilter::POST,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    };
    let handler = move |request: Request| async move {
        let answered = async {
            // The body's memory stays reserved until the handler returns.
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
    let hint = "GET reads, POST acts, PATCH changes, DELETE removes";
    refused(&ApiError::new(ErrorCode::MethodNotAllowed, message).hint(hint))
}
