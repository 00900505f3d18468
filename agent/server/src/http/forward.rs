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
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use peerage_api::events::HEARTBEAT;
use peerage_api::{ApiError, ErrorCode, ROOT};
use peerage_model::access::Caller;
use peerage_services::access::{Asking, SignIn};
use peerage_types::id::NodeId;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::connections::{STALL_MAX, http1, until};
use super::file::FILE;
use super::json::refused;
use super::patient::Patient;
use super::peer::{Peer, agent_uid};
use super::places::{Holder, Place, Places, Size};
use super::request::signed_in;
use crate::api::{Agent, Calls, OtherNode, Target};

/// Maximum number of forwarded calls served concurrently.
const CALLS_MAX: usize = 256;

/// Limit on concurrent calls forwarded to one node. A node accepts 96 sessions per peer, and a
/// quarter of them is left for the nodes' own traffic.
const FORWARDED: Size = Size { own: 12, rest: 48 };

/// Request headers that are forwarded. Credentials are not, because this node has already
/// authenticated the caller.
const HANDED_ON: [HeaderName; 5] =
    [ACCEPT, CONTENT_TYPE, CONTENT_LENGTH, IF_MATCH, HeaderName::from_static("last-event-id")];

/// Response headers that are passed back. Others concern the connection, or would let the other
/// node control a browser under this node's origin.
const HANDED_BACK: [HeaderName; 3] = [CONTENT_TYPE, CONTENT_LENGTH, ETAG];

const JSON: &str = "application/json";

/// Content types that the API returns. HTML is excluded because it would run under this node's
/// origin.
const KINDS: [&str; 3] = [JSON, "text/event-stream", FILE];

/// Response header that names the node which served the request.
const ANSWERED_BY: HeaderName = HeaderName::from_static("x-peerage-node");

/// Returns the routes below `nodes/NAME/`, which forward the routes of `router` to that node.
pub(super) fn through_nodes(agent: Agent, router: &Router) -> Router {
    let front = Front { agent, router: router.clone(), places: Arc::default() };
    Router::new().route(&format!("{ROOT}nodes/{{node}}/{{*rest}}"), any(forward)).with_state(front)
}

#[derive(Clone)]
struct Front {
    agent: Agent,
    /// Serves requests that name this node itself.
    router: Router,
    /// The limiter of forwarded calls for each target node.
    places: Arc<Mutex<HashMap<NodeId, Places>>>,
}

impl Front {
    /// Acquires a permit for a call to `node`. It is held until the response has been read.
    fn place(&self, node: &OtherNode, holder: Holder) -> Result<Place, ApiError> {
        let mut all = self.places.lock().unwrap_or_else(PoisonError::into_inner);
        let places = all.entry(node.id).or_insert_with(|| Places::new(FORWARDED, agent_uid()));
        places.take(holder, 1).map_err(|_| {
            let message = format!("this node forwards as many calls to {} as it may", node.name);
            ApiError::new(ErrorCode::Busy, message)
                .hint(format!("end some of them, try again, or ask {} directly", node.name))
        })
    }
}

async fn forward(
    State(front): State<Front>,
    Extension(asking): Extension<Asking>,
    Path((node, _)): Path<(String, String)>,
    request: Request,
) -> Response {
    let answered = async {
        let caller = signed_in(&asking)?;
        let path = beyond(request.uri())?;
        let node = match front.agent.named(&node)? {
            Target::Here => return Ok(here(front.router, asking.clone(), request, path).await),
            Target::There(node) => node,
        };
        let holder = request.extensions().get::<Holder>().copied();
        let holder = holder.ok_or_else(|| {
            ApiError::new(ErrorCode::Internal, "a connection came without its caller")
        })?;
        let (place, name) = (front.place(&node, holder)?, node.name.clone());
        let is_valid = validity(asking.clone(), &caller, front.agent.sign_in().clone());
        let there = front.agent.call(&caller, node).await?;
        let answer = there.ask(handed_on(request, path)).await?;
        Ok(handed_back(answer, &name, place, is_valid))
    };
    answered.await.unwrap_or_else(|error: ApiError| refused(&error))
}

/// Returns the path and query to request from the other node: the part after the node's name.
fn beyond(uri: &Uri) -> Result<Uri, ApiError> {
    let path = uri.path_and_query().map_or("", |path| path.as_str());
    let rest = path.strip_prefix(ROOT).and_then(|rest| rest.strip_prefix("nodes/"));
    let rest = rest.and_then(|rest| Some(rest.split_once('/')?.1)).unwrap_or_default();
    format!("{ROOT}{rest}").parse().map_err(|_| {
        ApiError::new(ErrorCode::BadRequest, format!("{path} names nothing to ask a node for"))
    })
}

/// Serves the request locally. Keeps only the extensions that identify the caller, because the path
/// parameters belong to the forwarding route.
async fn here(router: Router, asking: Asking, mut request: Request, path: Uri) -> Response {
    let holder = request.extensions_mut().remove::<Holder>();
    request.extensions_mut().clear();
    request.extensions_mut().insert(asking);
    if let Some(holder) = holder {
        request.extensions_mut().insert(holder);
    }
    *request.uri_mut() = path;
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response
}

/// Builds the request to send to the other node.
fn handed_on(request: Request, path: Uri) -> hyper::Request<Body> {
    let (parts, body) = request.into_parts();
    let mut outgoing = hyper::Request::new(body);
    *outgoing.method_mut() = parts.method;
    *outgoing.uri_mut() = path;
    *outgoing.headers_mut() = only(&HANDED_ON, &parts.headers);
    outgoing.headers_mut().insert(HOST, HeaderValue::from_static("localhost"));
    outgoing
}

/// Streams the other node's response to the client for as long as `is_valid` returns true.
fn handed_back(
    answer: hyper::Response<Incoming>,
    node: &str,
    place: Place,
    is_valid: impl Fn() -> bool + Clone + Send + 'static,
) -> Response {
    let (parts, body) = answer.into_parts();
    // A JSON answer was authorized as a whole, and its own request may have ended the session.
    let is_whole = media_type(&parts.headers) == Some(JSON);
    let is_valid = move || is_whole || is_valid();
    let polled = is_valid.clone();
    let invalid = async move {
        while polled() {
            sleep(HEARTBEAT).await;
        }
    };
    let pieces = body.into_data_stream().take_until(invalid).take_while(move |_| {
        let _ = &place;
        ready(is_valid())
    });
    let mut response = Response::new(Body::from_stream(pieces));
    *response.status_mut() = parts.status;
    *response.headers_mut() = only(&HANDED_BACK, &parts.headers);
    if !media_type(&parts.headers).is_some_and(|kind| KINDS.contains(&kind)) {
        response.headers_mut().remove(CONTENT_TYPE);
    }
    if let Ok(name) = HeaderValue::try_from(node) {
        response.headers_mut().insert(ANSWERED_BY, name);
    }
    response
}

fn media_type(headers: &HeaderMap) -> Option<&str> {
    headers.get(CONTENT_TYPE)?.to_str().ok()?.split(';').next()
}

/// Returns a check that the forwarded identity is still valid: the session or token has not ended,
/// and a local user has not left the group. The other node cannot check this.
fn validity(
    asking: Asking,
    caller: &Arc<Caller>,
    sign_in: SignIn,
) -> impl Fn() -> bool + Clone + use<> {
    let (caller, rights) = (caller.clone(), sign_in.rights().clone());
    let identity = move || rights.policy_for(&caller).asker(&caller);
    let forwarded = identity();
    move || asking.still_holds(&sign_in) && identity() == forwarded
}

fn only(names: &[HeaderName], headers: &HeaderMap) -> HeaderMap {
    let has = |name: &HeaderName| Some((name.clone(), headers.get(name)?.clone()));
    names.iter().filter_map(has).collect()
}

/// Serves calls that other members forward, until `shutdown`.
pub async fn serve_calls(mut calls: Calls, router: Router, shutdown: CancellationToken) {
    let room = Arc::new(Semaphore::new(CALLS_MAX));
    loop {
        let arrived = tokio::select! {
            () = shutdown.cancelled() => return,
            arrived = calls.next() => arrived,
        };
        let Some(arrived) = arrived else { return };
        let Ok(place) = room.clone().try_acquire_owned() else {
            arrived.turn_away();
            continue;
        };
        let (router, shutdown) = (router.clone(), shutdown.clone());
        tokio::spawn(async move {
            let Some(taken) = arrived.take().await else { return };
            let peer = Peer::known(Holder::Member(taken.by), taken.caller);
            let router = TowerToHyperService::new(router);
            let with_caller = service_fn(move |mut request: hyper::Request<Incoming>| {
                request.extensions_mut().insert(peer.clone());
                router.call(request)
            });
            let stream = TokioIo::new(Patient::new(taken.stream, STALL_MAX));
            let connection = http1().keep_alive(false).serve_connection(stream, with_caller);
            if let Err(error) = until(shutdown.cancelled(), connection).await {
                debug!(%error, "a call through another node broke off");
            }
            drop(place);
        });
    }
}
