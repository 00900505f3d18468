//! The routes of duplex operations, such as consoles and uploads, which run over a WebSocket.
//!
//! A request is authorized, its handler prepares a [`DuplexReply`], and the client is charged a
//! stream permit. Only then is the connection upgraded. The session runs in its own task, and is
//! interrupted when the client's credential ends or the agent stops.
//!
//! If another member has forwarded the request, the WebSocket runs inside a resumable stream, which
//! survives a broken mesh connection. See [`crate::api::duplex_forwarding`].

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
use super::stream::{forwarded_session_generation, is_session_valid};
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

    /// Upgrades the connection, and hands it to the stream that the request names.
    fn resume(&self, mut request: Request) -> Option<impl IntoResponse + use<>> {
        let connections = self.incoming.find(&forwarded_stream_key(&request)?)?;
        let (headers, upgrade) = take_upgrade(&mut request)?;
        spawn(async move {
            let connection = to_mesh_connection(upgrade.await.ok()?)?;
            connections.send(connection).await.ok()
        });
        Some((StatusCode::SWITCHING_PROTOCOLS, headers))
    }

    /// Adds the route of the operation `O`.
    pub(super) fn add<O: Operation<Answer = Duplex>>(&self, router: Router) -> Router
    where
        Agent: Serve<O>,
    {
        let routes = self.clone();
        let handler = move |request| async move {
            routes.open_session::<O>(request).await.unwrap_or_else(|error| error_response(&error))
        };
        router.route(&format!("{ROOT}{}", O::PATH), get(handler))
    }

    /// Spawns the session, and returns the response that accepts the WebSocket.
    async fn open_session<O: Operation<Answer = Duplex>>(
        self,
        mut request: Request,
    ) -> Result<Response, ApiError>
    where
        Agent: Serve<O>,
    {
        // `read_request` consumes the request, so take the parts for the upgrade first.
        let upgrade = take_upgrade(&mut request);
        let stream_key = forwarded_stream_key(&request);
        let budget = &self.limits.budget;
        let sign_in = self.agent.sign_in();
        let RawRequest { requester, fields, .. } =
            read_request(request, Outline::of::<O>(), O::PRIVILEGE, budget, sign_in).await?;
        let operation = decode_and_authorize::<O>(fields, &requester)?;
        let reply = self.agent.serve(&requester.caller, operation).await?;

        let client = requester.limiter_key;
        let forwarding_permit = match &reply.forwarded_to {
            Some((id, name)) => self.acquire_forwarding_permit(*id, name, client).map(Some),
            None => Ok(None),
        };
        // If both limits are reached, the client is shown the one on streams.
        let stream_permit = self.limits.streams.acquire_permit(client)?;
        let forwarding_permit = forwarding_permit?;
        // This is checked last, because a browser learns the other errors only from a plain request.
        let (headers, upgrade) = upgrade.ok_or_else(not_upgraded_error)?;

        // The upgrade completes only after the response has been sent.
        spawn(async move {
            let socket = self.complete_upgrade(upgrade, client, stream_key, reply.traffic).await;
            if let Some(socket) = socket {
                self.run_session(socket, requester, reply).await;
            }
            drop((stream_permit, forwarding_permit));
        });
        Ok((StatusCode::SWITCHING_PROTOCOLS, headers).into_response())
    }

    /// Acquires one permit if [`SPARE_CALLS`] more are free. It tests that by acquiring them too,
    /// and releasing them at once.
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

    /// Waits for the upgraded connection, and starts the WebSocket on it.
    async fn complete_upgrade(
        &self,
        upgrade: OnUpgrade,
        client: LimiterKey,
        stream_key: Option<StreamKey>,
        traffic: Traffic,
    ) -> Option<MessageSocket> {
        let upgraded = upgrade.await.ok()?;
        if let Some(key) = stream_key {
            let connection = to_mesh_connection(upgraded)?;
            return Some(self.incoming.accept(&self.agent, key, connection, traffic).await);
        }
        let socket =
            MessageSocket::for_traffic(TokioIo::new(upgraded), Role::Server, traffic).await;
        // A local process gets no timeout: it may be suspended, and the kernel reports its end.
        let is_local = matches!(client, LimiterKey::User(_));
        Some(if is_local { socket } else { socket.with_timeout() })
    }

    /// Runs the handler's session while sending keepalives, then closes the socket.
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
        let last_message = tokio::select! {
            message = (reply.run)(client) => message,
            never = socket.send_keepalives() => match never {},
        };
        socket.close(last_message).await;
    }
}

/// Returns the headers that accept a WebSocket, and the connection once they are sent.
fn take_upgrade(request: &mut Request) -> Option<(HeaderMap, OnUpgrade)> {
    let headers = handshake::response_headers(request.headers());
    headers.zip(request.extensions_mut().remove::<OnUpgrade>())
}

/// Identifies the stream of a request that a member has forwarded.
fn forwarded_stream_key(request: &Request) -> Option<StreamKey> {
    let LimiterKey::Member(node) = request.extensions().get::<LimiterKey>()? else { return None };
    let number = request.headers().get(STREAM_HEADER)?.to_str().ok()?.parse().ok()?;
    Some((*node, number))
}

/// Unwraps the QUIC stream of a forwarded call. Returns `None` for any other connection.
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
    fn lock(&self) -> MutexGuard<'_, RequestCaller> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces a session ticket, as a response would replace the cookie.
    fn renew(&self) {
        let RequestCaller { context, sign_in, .. } = &mut *self.lock();
        let is_active = true;
        if let Some(ticket) = &context.ticket
            && let Some(client) = &context.from
            && let Ok(caller) = sign_in.by_ticket(ticket, client, is_active)
            && let Some(renewed) = caller.renewed
        {
            context.ticket = Some(renewed.ticket.into());
        }
    }

    /// Polls until the session or token has ended, or the user of a forwarded request signs out.
    async fn wait_for_end(self) {
        let generation = forwarded_session_generation(&self.lock());
        while is_session_valid(&self.lock(), generation.as_deref()) {
            sleep(CHECK_INTERVAL).await;
        }
    }
}
