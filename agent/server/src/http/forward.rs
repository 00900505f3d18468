//! Proxies API calls to other nodes as HTTP over the mesh, and serves the calls that they forward
//! to this node.

use std::collections::HashMap;
use std::future::ready;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, Path, Request, State};
use axum::http::header::{
    ACCEPT, CONTENT_LENGTH, CONTENT_TYPE, ETAG, HOST, HeaderName, HeaderValue, IF_MATCH,
};
use axum::http::{HeaderMap, Uri};
use axum::response::Response;
use axum::routing::any;
use futures_util::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use peerage_access::{RequestContext, SignIn};
use peerage_access_proto::Caller;
use peerage_api::monitor::events::HEARTBEAT;
use peerage_api::{ApiError, ErrorCode, ROOT};
use peerage_base::task::spawn;
use peerage_types::id::NodeId;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::connections::{http1_builder, serve_http1};
use super::fair_limiter::{FairLimiter, LimiterCapacity, LimiterKey, LimiterPermit};
use super::file::OCTET_STREAM;
use super::json::error_response;
use super::peer::{Peer, agent_uid};
use super::request::{require_caller, unidentified_error};
use crate::api::{Agent, Calls, Target};

/// Maximum number of forwarded calls served concurrently.
const CALLS_MAX: usize = 256;

/// Limit on concurrent calls forwarded to one node. A node accepts 96 streams per peer, and this
/// limit leaves a quarter of them for internal cluster traffic.
const FORWARDED: LimiterCapacity = LimiterCapacity { reserved: 12, shared: 48 };

/// Request headers that are forwarded. Credentials are not, because this node has already
/// authenticated the caller.
const FORWARDED_REQUEST_HEADERS: [HeaderName; 5] =
    [ACCEPT, CONTENT_TYPE, CONTENT_LENGTH, IF_MATCH, HeaderName::from_static("last-event-id")];

/// Response headers that are passed back to the client. All other headers are dropped, because they
/// concern only the connection or would let the other node control a browser under this node's
/// origin.
const FORWARDED_RESPONSE_HEADERS: [HeaderName; 3] = [CONTENT_TYPE, CONTENT_LENGTH, ETAG];

const JSON: &str = "application/json";

/// Content types that the API returns. HTML is excluded because it would run under this node's
/// origin.
const ALLOWED_CONTENT_TYPES: [&str; 3] = [JSON, "text/event-stream", OCTET_STREAM];

/// Response header that names the node which served the request.
const ANSWERED_BY: HeaderName = HeaderName::from_static("x-peerage-node");

/// Returns the routes below `nodes/NAME/`, which forward the routes of `router` to that node.
pub(super) fn forwarding_routes(
    agent: Agent,
    router: &Router,
    limiters: ForwardLimiters,
) -> Router {
    let state = ForwardState { agent, router: router.clone(), limiters };
    Router::new()
        .route(&format!("{ROOT}nodes/{{node}}/{{*rest}}"), any(forward_request))
        .with_state(state)
}

#[derive(Clone)]
struct ForwardState {
    agent: Agent,
    /// Serves requests that name this node itself.
    router: Router,
    limiters: ForwardLimiters,
}

/// The limiter of forwarded calls for each target node.
#[derive(Clone, Default)]
pub(super) struct ForwardLimiters(Arc<Mutex<HashMap<NodeId, FairLimiter>>>);

impl ForwardLimiters {
    /// Acquires a permit for a call to a node. It is held until the response has been read.
    pub(super) fn acquire_permit(
        &self,
        node: NodeId,
        name: &str,
        client: LimiterKey,
    ) -> Result<LimiterPermit, ApiError> {
        let mut by_node = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let limiter =
            by_node.entry(node).or_insert_with(|| FairLimiter::new(FORWARDED, agent_uid()));
        limiter.try_acquire(client, 1).map_err(|_| {
            let message =
                format!("this node has reached its limit of requests forwarded to {}", name);
            let hint =
                format!("stop some of them, try again, or run the command directly on {}", name);
            ApiError::new(ErrorCode::Busy, message).hint(hint)
        })
    }
}

async fn forward_request(
    State(state): State<ForwardState>,
    Extension(context): Extension<RequestContext>,
    Path((node, _)): Path<(String, String)>,
    request: Request,
) -> Response {
    let response = forward(state, context, &node, request).await;
    response.unwrap_or_else(|error| error_response(&error))
}

async fn forward(
    state: ForwardState,
    context: RequestContext,
    node: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let ForwardState { agent, router, limiters } = state;
    let caller = require_caller(&context)?;
    let path = remote_uri(request.uri())?;
    let Target::There(node) = agent.resolve_target(node)? else {
        return Ok(serve_locally(router, context, request, path).await);
    };

    let client = *request.extensions().get::<LimiterKey>().ok_or_else(unidentified_error)?;
    let name = node.name.clone();
    let permit = limiters.acquire_permit(node.id, &name, client)?;
    let is_valid = identity_validator(context, &caller, agent.sign_in().clone());
    let call = agent.call(&caller, node).await?;
    let response = call.send(upstream_request(request, path)).await?;
    Ok(proxy_response(response, &name, permit, is_valid))
}

/// Returns the path and query to request from the other node: the part after the node's name.
fn remote_uri(uri: &Uri) -> Result<Uri, ApiError> {
    let path = uri.path_and_query().map_or("", |path| path.as_str());
    let rest = path.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix("nodes/"));
    let rest = rest.and_then(|rest| Some(rest.split_once('/')?.1)).unwrap_or_default();
    format!("{ROOT}{rest}").parse().map_err(|_| {
        let message = format!("{path} lacks the API path to request from the node");
        ApiError::new(ErrorCode::BadRequest, message)
    })
}

/// Serves the request locally. Keeps only the extensions that identify the caller, because the path
/// parameters belong to the forwarding route.
async fn serve_locally(
    router: Router,
    context: RequestContext,
    mut request: Request,
    path: Uri,
) -> Response {
    let client = request.extensions_mut().remove::<LimiterKey>();
    request.extensions_mut().clear();
    request.extensions_mut().insert(context);
    if let Some(client) = client {
        request.extensions_mut().insert(client);
    }
    *request.uri_mut() = path;
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response
}

/// Builds the request to send to the other node.
fn upstream_request(request: Request, path: Uri) -> hyper::Request<Body> {
    let (parts, body) = request.into_parts();
    let mut outgoing = hyper::Request::new(body);
    *outgoing.method_mut() = parts.method;
    *outgoing.uri_mut() = path;
    *outgoing.headers_mut() = filter_headers(&FORWARDED_REQUEST_HEADERS, &parts.headers);
    outgoing.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
    outgoing
}

/// Streams the other node's response to the client for as long as `is_valid` returns true.
fn proxy_response(
    upstream: hyper::Response<Incoming>,
    node: &str,
    permit: LimiterPermit,
    is_valid: impl Fn() -> bool + Clone + Send + 'static,
) -> Response {
    let (parts, body) = upstream.into_parts();
    // Do not cut off a JSON response if the session ends. It was authorized as a whole, and the
    // request itself can be a sign-out.
    let is_json = media_type(&parts.headers) == Some(JSON);
    let may_continue = move || is_json || is_valid();
    // Validity is checked for each chunk, and polled while the other node sends none.
    let poll_validity = may_continue.clone();
    let invalidated = async move {
        while poll_validity() {
            sleep(HEARTBEAT).await;
        }
    };
    let chunks = body.into_data_stream().take_until(invalidated).take_while(move |_| {
        // The body owns the permit.
        let _ = &permit;
        ready(may_continue())
    });
    let mut response = Response::new(Body::from_stream(chunks));
    *response.status_mut() = parts.status;
    *response.headers_mut() = filter_headers(&FORWARDED_RESPONSE_HEADERS, &parts.headers);
    if !media_type(&parts.headers).is_some_and(|kind| ALLOWED_CONTENT_TYPES.contains(&kind)) {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    if let Ok(name) = HeaderValue::from_bytes(node.as_bytes()) {
        response.headers_mut().insert(ANSWERED_BY, name);
    }
    response
}

fn media_type(headers: &HeaderMap) -> Option<&str> {
    headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()
}

/// Returns a closure that checks whether the caller's identity is still valid: the session or token
/// has not ended, and a local user has not left the group. The node that the request is forwarded
/// to cannot check this.
fn identity_validator(
    context: RequestContext,
    caller: &Arc<Caller>,
    sign_in: SignIn,
) -> impl Fn() -> bool + Clone + use<> {
    let caller = caller.clone();
    let rights = sign_in.rights().clone();
    let identity = move || rights.policy_for(&caller).identity_to_forward(&caller);
    let forwarded = identity();
    move || context.is_still_valid(&sign_in) && identity() == forwarded
}

fn filter_headers(names: &[HeaderName], headers: &HeaderMap) -> HeaderMap {
    names.iter().filter_map(|name| Some((name.clone(), headers.get(name)?.clone()))).collect()
}

/// Serves calls that other members forward, until `shutdown`.
pub async fn serve_calls(mut calls: Calls, router: Router, shutdown: CancellationToken) {
    let call_permits = Arc::new(Semaphore::new(CALLS_MAX));
    loop {
        let incoming = tokio::select! {
            () = shutdown.cancelled() => return,
            incoming = calls.next() => incoming,
        };
        let Some(incoming) = incoming else { return };
        let Ok(permit) = call_permits.clone().try_acquire_owned() else {
            incoming.decline_busy();
            continue;
        };
        let router = router.clone();
        let shutdown = shutdown.clone();
        spawn(async move {
            let Some(call) = incoming.accept().await else { return };
            let peer = Peer::authenticated(LimiterKey::Member(call.by), call.caller);
            let mut builder = http1_builder();
            builder.keep_alive(false);
            if let Err(error) = serve_http1(builder, call.stream, peer, router, shutdown).await {
                debug!(%error, "a call through another node broke off");
            }
            drop(permit);
        });
    }
}
