//! The HTTPS listener, for browsers and API clients.
//!
//! Clients are unauthenticated until they sign in, so everything is limited: connections in total
//! and per network, the time for the handshake and the first request, and idle time.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::header::{HOST, HeaderValue, LOCATION};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ipnet::IpNet;
use peerage_api::{ApiError, ErrorCode};
use peerage_certs::{CertificateError, WebCertificate};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::connections::{
    ACCEPT_PAUSE, BUFFER_BYTES, HEAD_TIMEOUT, RefusalLog, WRITE_TIMEOUT, http1_builder,
    join_connections, serve_until_shutdown,
};
use super::fair_limiter::{FairLimiter, LimitReachedError, LimiterCapacity, LimiterKey};
use super::in_flight::ConnectionActivity;
use super::json::error_response;
use super::peer::{Peer, agent_uid};
use super::write_timeout::WriteTimeout;

/// Limit on open HTTPS connections. One client network can use a quarter of the capacity that other
/// clients are not using. Trusted proxies have reserved capacity.
const CONNECTIONS: LimiterCapacity = LimiterCapacity { reserved: 256, shared: 1024 };

/// Limit on in-flight requests, each counted until the last byte of its response is written. One
/// HTTP/2 connection can have many.
const REQUESTS: LimiterCapacity = LimiterCapacity { reserved: 256, shared: 2048 };

/// Timeout for the first bytes and the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The first byte of a TLS connection: the handshake record type (RFC 8446, section 5.1).
const TLS_HANDSHAKE: u8 = 0x16;

/// Maximum number of concurrent HTTP/2 streams per connection.
const STREAMS_MAX: u32 = 32;

/// Maximum size of a request's headers, in bytes.
const HEADER_BYTES_MAX: u32 = 16 * 1024;

/// HTTP/2 flow-control window per stream, in bytes.
const WINDOW_BYTES: u32 = 64 * 1024;

/// Length of an HTTP/2 client's preface plus the header of its SETTINGS frame, in bytes (RFC 9113,
/// section 3.4).
const PREFACE_BYTES: usize = 24 + 9;

/// Interval between checks for idle or stalled connections.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(15);

/// The socket and configuration of the HTTPS listener.
pub struct Web {
    /// The listening socket.
    pub listener: TcpListener,
    /// The certificate.
    pub certificate: WebCertificate,
    /// Addresses of the proxies whose `X-Forwarded-For` header is trusted.
    pub proxies: Arc<[IpAddr]>,
    /// Whether it offers HTTP/2, whose responses have no reason phrase.
    pub offers_http2: bool,
}

/// Serves the router over HTTPS until `shutdown`, then gives in-flight requests up to five seconds
/// to finish. Each address in `proxy_networks` is trusted as a proxy.
pub async fn serve_web(
    web: Web,
    proxy_networks: Vec<IpNet>,
    router: Router,
    shutdown: CancellationToken,
) {
    let proxies: Arc<[IpNet]> =
        web.proxies.iter().copied().map(IpNet::from).chain(proxy_networks).collect();
    let connection_limiter = FairLimiter::new(CONNECTIONS, agent_uid());
    let requests = FairLimiter::new(REQUESTS, agent_uid());
    let mut refused = RefusalLog::default();
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            Some(_) = connections.join_next() => continue,
            accepted = web.listener.accept() => accepted,
        };
        let (stream, remote) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                debug!(%error, "failed to accept a connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let address = remote.ip().to_canonical();
        let client = match proxies.iter().any(|network| network.contains(&address)) {
            true => LimiterKey::Proxy,
            false => LimiterKey::from(address),
        };
        let Ok(permit) = connection_limiter.try_acquire(client, 1) else {
            // No error can be sent before the TLS handshake, so just close the connection.
            refused.record_refusal(client);
            continue;
        };
        let proxies = proxies.clone();
        let tls =
            TlsSettings { certificate: web.certificate.clone(), offers_http2: web.offers_http2 };
        let router = router.clone();
        let requests = requests.clone();
        let shutdown = shutdown.clone();
        connections.spawn(async move {
            let served =
                serve_connection(stream, address, proxies, tls, router, requests, shutdown);
            if let Err(error) = served.await {
                debug!(%remote, %error, "a connection broke");
            }
            drop(permit);
        });
    }
    drop(web.listener);
    join_connections(connections).await;
}

struct TlsSettings {
    certificate: WebCertificate,
    offers_http2: bool,
}

/// Why a connection broke.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error("the client sent nothing")]
    Silent,
    #[error("the TLS handshake timed out")]
    HandshakeTimeout,
    #[error("the redirect to HTTPS timed out")]
    RedirectTimeout,
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
}

async fn serve_connection(
    stream: TcpStream,
    address: IpAddr,
    proxies: Arc<[IpNet]>,
    tls: TlsSettings,
    router: Router,
    requests: FairLimiter,
    shutdown: CancellationToken,
) -> Result<(), ConnectionError> {
    // Disable Nagle's algorithm, which would delay small responses until earlier ones are
    // acknowledged.
    let _ = stream.set_nodelay(true);
    let begun = Instant::now();
    let mut first = [0];
    let peeked = timeout(HANDSHAKE_TIMEOUT, stream.peek(&mut first)).await;
    let peeked_bytes = peeked.map_err(|_| ConnectionError::Silent)??;
    if peeked_bytes == 0 {
        return Ok(());
    }
    if first[0] != TLS_HANDSHAKE {
        return redirect_to_https(stream).await;
    }

    let mut config = tls.certificate.current().await?.config.clone();
    if !tls.offers_http2 {
        Arc::make_mut(&mut config).alpn_protocols.retain(|protocol| protocol != b"h2");
    }
    let handshake = TlsAcceptor::from(config).accept(WriteTimeout::new(stream, WRITE_TIMEOUT));
    let left = HANDSHAKE_TIMEOUT.saturating_sub(begun.elapsed());
    let stream =
        timeout(left, handshake).await.map_err(|_| ConnectionError::HandshakeTimeout)??;
    let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");

    let activity = ConnectionActivity::new();
    let router = TowerToHyperService::new(router);
    let service_activity = activity.clone();
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let peer = Peer::from_https_request(address, &proxies, request.headers());
        let permit = requests.try_acquire(peer.limiter_key, 1);
        let limit_error = permit.as_ref().err().copied();
        // A refused request is tracked too, until its error has been sent.
        let in_flight = service_activity.begin_request(permit.ok());
        let mut request = request
            .map(|body| if is_http2 { in_flight.wrap_request(body) } else { Body::new(body) });
        request.extensions_mut().insert(peer);
        let handling = match limit_error {
            Some(limit_error) => Err(limit_error),
            None => Ok(router.call(request)),
        };
        async move {
            let response = match handling {
                Ok(handling) => handling.await?,
                Err(limit_error) => too_many_requests_response(limit_error),
            };
            Ok::<Response, Infallible>(response.map(|body| in_flight.wrap_response(body)))
        }
    });

    let served = if is_http2 {
        let stream = TokioIo::new(PrefaceTimeout::new(stream, PREFACE_BYTES));
        let connection = http2_builder().serve_connection(stream, service);
        let end = async {
            shutdown.run_until_cancelled(wait_until_inactive(&activity)).await;
        };
        serve_until_shutdown(end, connection, |connection| connection.graceful_shutdown()).await
    } else {
        let connection =
            http1_builder().serve_connection(TokioIo::new(stream), service).with_upgrades();
        let end = shutdown.cancelled();
        serve_until_shutdown(end, connection, |connection| connection.graceful_shutdown()).await
    };
    Ok(served?)
}

fn http2_builder() -> http2::Builder<TokioExecutor> {
    let mut http2 = http2::Builder::new(TokioExecutor::new());
    http2
        .timer(TokioTimer::new())
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(2 * WINDOW_BYTES)
        .max_send_buf_size(BUFFER_BYTES)
        .keep_alive_interval(HEAD_TIMEOUT)
        .keep_alive_timeout(HANDSHAKE_TIMEOUT);
    http2
}

/// Waits until an HTTP/2 connection is idle, or its client has stopped reading a response.
async fn wait_until_inactive(activity: &ConnectionActivity) {
    while !activity.is_idle() && !activity.is_stalled() {
        sleep(IDLE_CHECK_INTERVAL).await;
    }
}

fn too_many_requests_response(limit_error: LimitReachedError) -> Response {
    let message = match limit_error.held {
        0 => "the agent has reached its limit of concurrent requests".to_owned(),
        held => {
            format!("your network has {held} requests in progress, which is the current limit")
        }
    };
    error_response(
        &ApiError::new(ErrorCode::Busy, message)
            .hint("wait for the pending responses, then try again"),
    )
}

/// Redirects a plain HTTP request to the same URL with HTTPS.
async fn redirect_to_https(stream: TcpStream) -> Result<(), ConnectionError> {
    let answer = service_fn(|request: hyper::Request<Incoming>| async move {
        Ok::<Response, Infallible>(response_to_plain_http(&request))
    });
    let answering =
        http1_builder().keep_alive(false).serve_connection(TokioIo::new(stream), answer);
    let ended = timeout(HANDSHAKE_TIMEOUT, answering).await;
    Ok(ended.map_err(|_| ConnectionError::RedirectTimeout)??)
}

fn response_to_plain_http(request: &hyper::Request<Incoming>) -> Response {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
    let to = host.and_then(|host| HeaderValue::try_from(format!("https://{host}{path}")).ok());
    match to {
        Some(to) if matches!(*request.method(), Method::GET | Method::HEAD) => {
            let mut response = Response::new(Body::from("this port speaks HTTPS\n"));
            *response.status_mut() = StatusCode::PERMANENT_REDIRECT;
            response.headers_mut().insert(LOCATION, to);
            response
        }
        _ => {
            let message = "this port uses HTTPS, and this request was sent unencrypted";
            error_response(
                &ApiError::new(ErrorCode::BadRequest, message).hint("begin the URL with https://"),
            )
        }
    }
}

/// A stream whose reads time out unless its first bytes arrive in time.
struct PrefaceTimeout<S> {
    stream: S,
    /// The number of bytes still expected, and their deadline.
    pending_preface: Option<(usize, Pin<Box<Sleep>>)>,
}

impl<S> PrefaceTimeout<S> {
    fn new(stream: S, bytes: usize) -> Self {
        Self { stream, pending_preface: Some((bytes, Box::pin(sleep(HANDSHAKE_TIMEOUT)))) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefaceTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, into);
        let Some((awaited, deadline)) = &mut self.pending_preface else { return read };
        *awaited = awaited.saturating_sub(into.filled().len() - before);
        if *awaited == 0 {
            self.pending_preface = None;
        } else if read.is_pending() {
            ready!(deadline.as_mut().poll(context));
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefaceTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Binds the TCP port of the web UI.
///
/// # Errors
/// The port cannot be bound. The message explains why.
pub async fn bind_web(address: SocketAddr) -> io::Result<TcpListener> {
    TcpListener::bind(address).await.map_err(|error| {
        let message = match error.kind() {
            io::ErrorKind::AddrInUse => format!("another program is using the TCP port {address}"),
            io::ErrorKind::PermissionDenied => format!(
                "the agent cannot listen on TCP {address}: ports below 1024 require \
                 CAP_NET_BIND_SERVICE; use a higher port, or a reverse proxy"
            ),
            _ => format!("cannot listen on TCP {address}: {error}"),
        };
        io::Error::new(error.kind(), message)
    })
}
