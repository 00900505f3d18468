//! The accept loop of the Unix socket, with connection limits and graceful shutdown.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::time::Duration;

use axum::Router;
use axum::response::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use peerage_api::{ApiError, ErrorCode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::fair_limiter::{FairLimiter, LimitReachedError, LimiterCapacity, LimiterKey};
use super::json::error_response;
use super::peer::{Peer, agent_uid};
use super::request::REFUSED_BYTES_MAX;
use super::socket::Socket;
use super::write_timeout::WriteTimeout;

/// Limit on open connections, 512 in total.
const CONNECTIONS: LimiterCapacity = LimiterCapacity { reserved: 64, shared: 384 };

/// Limit on connections that are being sent a "busy" error, each for at most `REFUSAL_TIMEOUT`.
/// Further connections are closed without a response.
const REFUSALS: LimiterCapacity = LimiterCapacity { reserved: 4, shared: 32 };
pub(super) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);

/// Minimum interval between log lines about refused connections.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Timeout for receiving request headers, and for idle connections between requests.
pub(super) const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Write timeout: the connection is closed if the client reads nothing of a pending response for
/// this long.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Buffer size per connection, in bytes.
pub(super) const BUFFER_BYTES: usize = 32 * 1024;

/// Grace period for in-flight requests at shutdown.
const GRACE: Duration = Duration::from_secs(5);

/// Delay after `accept` fails, such as when file descriptors run out.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves the router on the socket until `shutdown`. Then removes the socket file and gives
/// in-flight requests up to five seconds to finish.
pub async fn serve(socket: Socket, router: Router, shutdown: CancellationToken) {
    let limiter = FairLimiter::new(CONNECTIONS, agent_uid());
    let refusals = FairLimiter::new(REFUSALS, agent_uid());
    let mut refused = RefusalLog::default();
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = socket.accept() => accepted,
        };
        let caller =
            accepted.and_then(|stream| Ok((LimiterKey::User(stream.peer_cred()?.uid()), stream)));
        let (client, stream) = match caller {
            Ok(caller) => caller,
            Err(error) => {
                // Log at debug level only, because file descriptor exhaustion is already reported
                // in the node's status.
                debug!(%error, "failed to accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        match limiter.try_acquire(client, 1) {
            Ok(permit) => {
                let router = router.clone();
                let shutdown = shutdown.clone();
                connections.spawn(async move {
                    match Peer::from_unix_stream(&stream) {
                        Ok(peer) => {
                            let served =
                                serve_http1(http1_builder(), stream, peer, router, shutdown);
                            if let Err(error) = served.await {
                                debug!(%error, "a connection broke");
                            }
                        }
                        Err(error) => debug!(%error, "failed to identify the caller"),
                    }
                    drop(permit);
                });
            }
            Err(limit_error) => {
                refused.record_refusal(client);
                if let Ok(permit) = refusals.try_acquire(client, 1) {
                    connections.spawn(async move {
                        refuse_connection(stream, connection_limit_error(limit_error)).await;
                        drop(permit);
                    });
                }
            }
        }
    }
    drop(socket);
    join_connections(connections).await;
}

/// Waits up to five seconds for in-flight requests to finish.
pub(super) async fn join_connections(mut connections: JoinSet<()>) {
    let all_ended = async { while connections.join_next().await.is_some() {} };
    if timeout(GRACE, all_ended).await.is_err() {
        debug!("aborting in-flight requests");
    }
}

/// Serves a connection on which all requests come from `peer`.
pub(super) async fn serve_http1(
    builder: http1::Builder,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: Peer,
    router: Router,
    shutdown: CancellationToken,
) -> hyper::Result<()> {
    let router = TowerToHyperService::new(router);
    let with_caller = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        router.call(request)
    });
    let stream = TokioIo::new(WriteTimeout::new(stream, WRITE_TIMEOUT));
    let connection = builder.serve_connection(stream, with_caller).with_upgrades();
    serve_until_shutdown(shutdown.cancelled(), connection, |connection| {
        connection.graceful_shutdown()
    })
    .await
}

/// Returns an HTTP/1.1 server builder with the limits that all listeners share.
pub(super) fn http1_builder() -> http1::Builder {
    let mut http1 = http1::Builder::new();
    http1.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(BUFFER_BYTES);
    http1
}

/// Serves a connection until it closes. After `shutdown`, accepts no new requests and gives
/// in-flight ones up to 30 seconds.
pub(super) async fn serve_until_shutdown<C: Future<Output = hyper::Result<()>>>(
    shutdown: impl Future<Output = ()>,
    connection: C,
    shut_down_gracefully: fn(Pin<&mut C>),
) -> hyper::Result<()> {
    let mut connection = pin!(connection);
    tokio::select! {
        ended = connection.as_mut() => return ended,
        () = shutdown => {}
    }
    shut_down_gracefully(connection.as_mut());
    timeout(WRITE_TIMEOUT, connection).await.unwrap_or(Ok(()))
}

fn connection_limit_error(limit_error: LimitReachedError) -> ApiError {
    let message = match limit_error.held {
        0 => "the agent has reached its connection limit".to_owned(),
        held => format!("you have {held} connections to the agent, which is the current limit"),
    };
    let hint = "close some of them, or try again: the limit is shared among the users of the host";
    ApiError::new(ErrorCode::Busy, message).hint(hint)
}

/// Responds to the first request with an error, then closes the connection.
async fn refuse_connection(stream: UnixStream, why: ApiError) {
    let refuse = service_fn(move |request: hyper::Request<Incoming>| {
        let response = error_response(&why);
        async move {
            drain_request_body(request.into_body()).await;
            Ok::<Response, Infallible>(response)
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(REFUSAL_TIMEOUT).keep_alive(false);
    let answering = builder.serve_connection(TokioIo::new(stream), refuse);
    if timeout(REFUSAL_TIMEOUT, answering).await.is_err() {
        debug!("a refused client did not read the response in time");
    }
}

/// Reads and discards the request body. A client that is still sending would otherwise not read the
/// response.
pub(super) async fn drain_request_body(mut body: Incoming) {
    let mut length = 0;
    while let Some(Ok(frame)) = body.frame().await {
        length += frame.data_ref().map_or(0, |data| data.len());
        if length > REFUSED_BYTES_MAX {
            return;
        }
    }
}

/// Rate-limits the log line about refused connections.
#[derive(Debug, Default)]
pub(super) struct RefusalLog {
    count: u64,
    logged_at: Option<Instant>,
}

impl RefusalLog {
    pub(super) fn record_refusal(&mut self, client: LimiterKey) {
        self.count += 1;
        if self.logged_at.is_none_or(|logged| logged.elapsed() >= REFUSAL_LOG_INTERVAL) {
            warn!(
                "{} connections were refused since this was said last, since their callers had as many \
                 as they may; the latest came from {client}",
                self.count
            );
            *self = Self { count: 0, logged_at: Some(Instant::now()) };
        }
    }
}
