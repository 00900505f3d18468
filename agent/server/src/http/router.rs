//! The router, with one route generated for each entry of the operations table.

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::http::Uri;
use axum::middleware::from_fn_with_state;
use axum::response::Response;
use axum::routing::{MethodFilter, get, on};
use futures_util::future::BoxFuture;
use peerage_access_proto::Privilege;
use peerage_api::guests::archives::UploadArchive;
use peerage_api::guests::backups::files::DownloadBackupFile;
use peerage_api::guests::consoles::{OpenGuestConsole, OpenNodeShell};
use peerage_api::guests::guest_agent::OpenGuestAgent;
use peerage_api::guests::images::{SendImage, UploadImage};
use peerage_api::guests::import::UploadVm;
use peerage_api::openapi::OPENAPI;
use peerage_api::{
    ApiError, ApiResult, ErrorCause, ErrorCode, Method, Operation, Outline, ROOT, operations,
};
use serde_json::Value;
use tokio_util::sync::CancellationToken;
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

use super::duplex::DuplexRoutes;
use super::forward::{ForwardLimiters, forwarding_routes};
use super::identify::identify_caller;
use super::json::error_response;
use super::memory_budget::MemoryBudget;
use super::request::{
    RawRequest, RequestCaller, decode_and_authorize, limit_page_memory, read_request,
};
use super::response::{HttpReply, ResponseLimits};
use super::stream::StreamLimiter;
use super::{live, openapi};
use crate::api::{Agent, Serve};

/// Maximum number of path characters echoed in an error.
const ECHOED_PATH_CHARS_MAX: usize = 200;

/// Builds the router for the API and the web UI, with authentication and authorization. Streams end
/// at `shutdown`.
///
/// Each request must carry the listener's information about the caller, which
/// [`serve`](super::serve) and [`serve_web`](super::serve_web) add.
pub fn router(agent: Agent, pages: Router, shutdown: CancellationToken) -> Router {
    let budget = MemoryBudget::new();
    let pages = pages.layer(from_fn_with_state(budget.clone(), limit_page_memory));
    let pages = pages.route(OPENAPI, get(openapi::serve_openapi_document)).layer(
        // Use the fastest compression, because hundreds of open pages can reload at once after a
        // change. The best level would save a tenth of the size but take three times as long.
        CompressionLayer::new().quality(CompressionLevel::Fastest),
    );
    let streams = StreamLimiter::new(budget.clone(), shutdown);
    let live = get(live::serve_live_updates).with_state((agent.clone(), streams.clone()));
    let pages = pages.route(live::PATH, live);
    let sign_in = agent.sign_in().clone();
    let router_state =
        Arc::new(RouterState { agent: agent.clone(), limits: ResponseLimits { budget, streams } });
    let mut router = pages;
    macro_rules! routes {
        ($($operation:ty),*) => { $(router = router_state.add_operation_route::<$operation>(router);)* };
    }
    operations!(routes);
    let forwarding = ForwardLimiters::default();
    let duplex = DuplexRoutes::new(agent.clone(), router_state.limits.clone(), forwarding.clone());
    router = duplex.add::<OpenGuestConsole>(router);
    router = duplex.add::<OpenGuestAgent>(router);
    router = duplex.add::<OpenNodeShell>(router);
    router = duplex.add::<UploadImage>(router);
    router = duplex.add::<UploadArchive>(router);
    router = duplex.add::<UploadVm>(router);
    router = duplex.add::<SendImage>(router);
    router = duplex.add::<DownloadBackupFile>(router);
    router = duplex.add_resumption(router);
    let router = router
        .fallback(path_not_found_response)
        .method_not_allowed_fallback(method_not_allowed_response);
    // Nest the router as a fallback service, so that all routes share one instance of the layers
    // below. Otherwise each route and method would get its own copy.
    let router = forwarding_routes(agent, &router, forwarding).fallback_service(router);
    router.layer(from_fn_with_state(sign_in, identify_caller))
}

/// The state shared by the API routes.
struct RouterState {
    agent: Agent,
    limits: ResponseLimits,
}

impl RouterState {
    /// Adds the route of the operation `O`.
    fn add_operation_route<O: Operation<Answer: HttpReply>>(
        self: &Arc<Self>,
        router: Router,
    ) -> Router
    where
        Agent: Serve<O>,
    {
        let handle_operation: ErasedHandler = |router_state, requester, fields| {
            Box::pin(router_state.handle_request::<O>(requester, fields))
        };
        add_route(router, self.clone(), Outline::of::<O>(), O::PRIVILEGE, handle_operation)
    }

    /// Decodes and serves a request. This function is monomorphized for each operation, so code
    /// that does not depend on the operation type belongs in [`add_route`].
    async fn handle_request<O: Operation<Answer: HttpReply>>(
        &self,
        requester: &RequestCaller,
        fields: Value,
    ) -> ApiResult<Response>
    where
        Agent: Serve<O>,
    {
        let operation = decode_and_authorize::<O>(fields, requester)?;
        let permit = O::Answer::acquire_permit::<O>(&self.limits, requester.limiter_key).await?;
        let reply = self.agent.serve_and_record(&requester.caller, operation).await?;
        O::Answer::build_response::<O>(&self.limits, requester, permit, reply).await
    }
}

/// The type-erased handler of one operation.
type ErasedHandler =
    for<'a> fn(&'a RouterState, &'a RequestCaller, Value) -> BoxFuture<'a, ApiResult<Response>>;

/// Adds a route for a type-erased handler.
fn add_route(
    router: Router,
    router_state: Arc<RouterState>,
    outline: Outline,
    privilege: Privilege,
    handle_operation: ErasedHandler,
) -> Router {
    let filter = match outline.method {
        Method::Get => MethodFilter::GET,
        Method::Post => MethodFilter::POST,
        Method::Patch => MethodFilter::PATCH,
        Method::Delete => MethodFilter::DELETE,
    };
    let handler = move |request: Request| async move {
        let response = async {
            let RouterState { agent, limits } = &*router_state;
            // The body's memory stays reserved until the handler returns.
            let RawRequest { requester, fields, body: _body } =
                read_request(request, outline, privilege, &limits.budget, agent.sign_in()).await?;
            handle_operation(&router_state, &requester, fields).await
        };
        response.await.unwrap_or_else(|error| error_response(&error))
    };
    router.route(&format!("{ROOT}{}", outline.path), on(filter, handler))
}

async fn path_not_found_response(uri: Uri) -> Response {
    let version = env!("CARGO_PKG_VERSION");
    let path: String = uri.path().chars().take(ECHOED_PATH_CHARS_MAX).collect();
    let message = format!("version {version} of the agent has no endpoint {path}");
    let hint = format!(
        "try {ROOT}status, {ROOT}members or {ROOT}settings; if a newer CLI sent this request, \
         upgrade this node"
    );
    let error = ApiError::new(ErrorCode::NotFound, message).hint(hint);
    error_response(&error.caused_by(ErrorCause::UnknownRoute))
}

async fn method_not_allowed_response(request: Request) -> Response {
    let path: String = request.uri().path().chars().take(ECHOED_PATH_CHARS_MAX).collect();
    let message = format!("{} cannot be used on {path}", request.method());
    let hint = "GET reads, POST acts, PATCH changes, DELETE removes";
    error_response(&ApiError::new(ErrorCode::MethodNotAllowed, message).hint(hint))
}
