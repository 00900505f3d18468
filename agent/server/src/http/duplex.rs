//! Upgrades the request of a duplex operation to a WebSocket, and ends the session when its
//! credential ends.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use peerage_api::duplex::Duplex;
use peerage_api::{ApiError, ErrorCode, Operation, Outline, ROOT};
use peerage_base::task::spawn;
use peerage_console::{Connection, MessageSocket, Role, Traffic, handshake};
use peerage_types::id::NodeId;
use tokio::time::sleep;

use super::fair_limiter::{LimiterKey, LimiterPermit};
use super::forward::ForwardLimiters;
use super::json::error_response;
use super::request::{RawRequest, RequestCaller, decode_and_authorize, read_request};
use super::response::ResponseLimits;
use super::stream::forwarded_session_generation;
use super::write_timeout::WriteTimeout;
use crate::api::duplex_forwarding::{
    IncomingStreams, RESUME_PATH, STREAM_HEADER, StreamKey, mesh_connection,
};
use crate::api::{Agent, CallStream, DuplexClient, DuplexReply, Serve};

/// Interval at which a session's credential is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many of a client's forwarded calls its sessions leave free, for its other commands.
const SPARE_CALLS: usize = 2;

/// The state of the duplex routes.
#[derive(Clone)]
pub(super) struct DuplexRoutes {
    agent: Agent,
    limits: ResponseLimits,
    forwarding: ForwardLimiters,
    incoming: IncomingStreams,
}

impl DuplexRoutes {
    pub(super) fn new(agent: Agent, limits: ResponseLimits, forwarding: ForwardLimiters) -> Self {
        Self { agent, limits, forwarding, incoming: IncomingStreams::default() }
    }

    /// Adds the route at which a member resumes a stream that it has opened.
    pub(super) fn add_resumption(self, router: Router) -> Router {
        router.route(
            RESUME_PATH,
            get(move |request| async move { self.resume(request).ok_or(StatusCode::NOT_FOUND) }),
        )
    }

    fn resume(&self, mut request: Request) -> Option<impl IntoResponse + use<>> {
        let stream = self.incoming.find(&stream_key(&request)?)?;
        let (headers, upgrade) = take_upgrade(&mut request)?;
        spawn(async move { stream.send(to_mesh_connection(upgrade.await.ok()?)?).await.ok() });
        Some((StatusCode::SWITCHING_PROTOCOLS, headers))
    }

    /// Adds the route of the operation `O`.
    pub(super) fn add<O: Operation<Answer = Duplex>>(&self, router: Router) -> Router
    where
        Agent: Serve<O>,
    {
        let routes = self.clone();
        let handler = move |request| async move {
            routes.upgrade::<O>(request).await.unwrap_or_else(|error| error_response(&error))
        };
        router.route(&format!("{ROOT}{}", O::PATH), get(handler))
    }

    async fn upgrade<O: Operation<Answer = Duplex>>(
        self,
        mut request: Request,
    ) -> Result<Response, ApiError>
    where
        Agent: Serve<O>,
    {
        let upgrade = take_upgrade(&mut request);
        let stream = stream_key(&request);
        let RawRequest { requester, fields, .. } = read_request(
            request,
            Outline::of::<O>(),
            O::PRIVILEGE,
            &self.limits.budget,
            self.agent.sign_in(),
        )
        .await?;
        let reply = self
            .agent
            .serve(&requester.caller, decode_and_authorize::<O>(fields, &requester)?)
            .await?;
        let client = requester.limiter_key;
        let forwarding = reply
            .forwarded_to
            .as_ref()
            .map(|(id, name)| self.acquire_forwarding_permit(*id, name, client));
        let permits = (self.limits.streams.acquire_permit(client)?, forwarding.transpose()?);
        // This is checked last, because a browser learns the other errors only from a plain request.
        let (headers, upgrade) = upgrade.ok_or_else(not_upgraded_error)?;
        spawn(async move {
            if let Some(socket) =
                self.complete_upgrade(upgrade, client, stream, reply.traffic).await
            {
                self.run_session(socket, requester, reply).await;
            }
            drop(permits);
        });
        Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
    }

    fn acquire_forwarding_permit(
        &self,
        node: NodeId,
        name: &str,
        client: LimiterKey,
    ) -> Result<LimiterPermit, ApiError> {
        let permits: Result<Vec<_>, _> =
            (0..=SPARE_CALLS).map(|_| self.forwarding.acquire_permit(node, name, client)).collect();
        permits.map(|mut permits| permits.remove(0)).map_err(|_| {
            ApiError::new(ErrorCode::Busy, format!("you have reached the limit of consoles and requests that this node forwards to {name}"))
                .hint("close a console, or connect through another node")
        })
    }

    async fn complete_upgrade(
        &self,
        upgrade: OnUpgrade,
        client: LimiterKey,
        stream: Option<StreamKey>,
        traffic: Traffic,
    ) -> Option<MessageSocket> {
        let upgraded = upgrade.await.ok()?;
        if let Some(key) = stream {
            return Some(
                self.incoming
                    .accept(&self.agent, key, to_mesh_connection(upgraded)?, traffic)
                    .await,
            );
        }
        let socket =
            MessageSocket::for_traffic(TokioIo::new(upgraded), Role::Server, traffic).await;
        // The kernel reports the end of a local process, which may be suspended for a while.
        Some(if matches!(client, LimiterKey::User(_)) { socket } else { socket.with_timeout() })
    }

    async fn run_session(
        &self,
        socket: MessageSocket,
        requester: RequestCaller,
        reply: DuplexReply,
    ) {
        let socket = Arc::new(socket);
        let credential = Credential(Arc::new(Mutex::new(requester)));
        let ended = credential.clone().wait_for_end();
        let shutdown = self.limits.streams.shutdown_signal();
        let name = self.agent.names().0;
        let interrupted = async move {
            tokio::select! {
                () = ended => ApiError::new(ErrorCode::Unauthenticated, "your session or token has ended").hint("sign in again"),
                () = shutdown => ApiError::new(ErrorCode::NodeUnreachable, format!("the agent on {name} is stopping")).hint("connect again when it is back"),
            }
        };
        let client = DuplexClient {
            socket: socket.clone(),
            interrupted: Box::pin(interrupted),
            record_activity: Box::new(move || credential.renew()),
        };
        let last = tokio::select! {
            last = (reply.run)(client) => last,
            never = socket.send_keepalives() => match never {},
        };
        socket.close(last).await;
    }
}

/// Returns the headers that accept a WebSocket, and the connection once they are sent.
fn take_upgrade(request: &mut Request) -> Option<(HeaderMap, OnUpgrade)> {
    handshake::response_headers(request.headers()).zip(request.extensions_mut().remove())
}

/// Identifies the stream of a request that a member has forwarded.
fn stream_key(request: &Request) -> Option<StreamKey> {
    let LimiterKey::Member(node) = request.extensions().get::<LimiterKey>()? else { return None };
    Some((*node, request.headers().get(STREAM_HEADER)?.to_str().ok()?.parse().ok()?))
}

fn to_mesh_connection(upgraded: Upgraded) -> Option<Connection> {
    let parts = upgraded.downcast::<TokioIo<WriteTimeout<CallStream>>>().ok()?;
    Some(mesh_connection(parts.io.into_inner().into_inner(), parts.read_buf))
}

fn not_upgraded_error() -> ApiError {
    ApiError::new(ErrorCode::BadRequest, "no WebSocket connection was established").hint(
        "a reverse proxy must pass the headers Upgrade, Connection and Host: see `peerage guide proxies`",
    )
}

/// The credential with which a session was opened.
#[derive(Clone)]
struct Credential(Arc<Mutex<RequestCaller>>);

impl Credential {
    fn with_requester<T>(&self, use_it: impl FnOnce(&mut RequestCaller) -> T) -> T {
        use_it(&mut self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Replaces a session ticket, as a response would replace the cookie.
    fn renew(&self) {
        self.with_requester(|RequestCaller { context, sign_in, .. }| {
            let caller = sign_in.by_ticket(context.ticket.as_ref()?, context.from.as_ref()?, true);
            context.ticket.replace(caller.ok()?.renewed?.ticket.into())
        });
    }

    async fn wait_for_end(self) {
        let generation = self.with_requester(|requester| forwarded_session_generation(requester));
        while self.with_requester(|requester| {
            requester.is_still_signed_in() && forwarded_session_generation(requester) == generation
        }) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
