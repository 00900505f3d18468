//! The http-01 listener. It responds to any token for the leased hosts, and serves nothing else.
//!
//! The response is computed from the token and the account's thumbprint, so a node need not know
//! the token in advance.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use peerage_base::task::spawn;
use peerage_certs_proto::challenge::{WELL_KNOWN, is_token, key_authorization};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of open connections. A new one evicts the oldest, so idle clients cannot lock the
/// CA out.
pub(super) const CONNECTIONS_MAX: usize = 128;

/// Maximum lifetime of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_BYTES_MAX: usize = 8 * 1024;

/// Delay after a failed `accept`, for example when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The hosts of one lease, and the thumbprint of the account that validates them.
pub(super) struct LeasedHosts {
    pub(super) hosts: Vec<String>,
    pub(super) thumbprint: String,
}

/// The host sets of all leases on a port, oldest first.
type PortLeases = Vec<Arc<LeasedHosts>>;

pub(super) struct Http01Listener {
    leases: watch::Sender<PortLeases>,
    task: AbortOnDropHandle<()>,
}

impl Http01Listener {
    pub(super) fn spawn_on_socket(socket: TcpListener, is_proxied: bool) -> Self {
        let (leases, receiver) = watch::channel(Vec::new());
        let task = AbortOnDropHandle::new(spawn(accept_connections(socket, receiver, is_proxied)));
        Self { leases, task }
    }

    pub(super) fn set_leases(&self, leases: PortLeases) {
        self.leases.send_replace(leases);
    }

    /// Stops the listener and waits until the port is released.
    pub(super) async fn stop(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

async fn accept_connections(
    socket: TcpListener,
    leases: watch::Receiver<PortLeases>,
    is_proxied: bool,
) {
    let mut open: VecDeque<AbortOnDropHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = socket.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let serving = spawn(serve_connection(stream, leases.clone(), is_proxied));
        open.retain(|connection| !connection.is_finished());
        open.push_front(AbortOnDropHandle::new(serving));
        open.truncate(CONNECTIONS_MAX);
    }
}

async fn serve_connection(
    stream: TcpStream,
    leases: watch::Receiver<PortLeases>,
    is_proxied: bool,
) {
    let service = service_fn(move |request| {
        let text = challenge_response(&request, &leases.borrow(), is_proxied);
        let status = if text.is_some() { StatusCode::OK } else { StatusCode::NOT_FOUND };
        let mut response = Response::new(text.unwrap_or_default());
        *response.status_mut() = status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        ready(Ok::<_, Infallible>(response))
    });
    let connection = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    // Anyone can connect to this port, so client errors are not logged.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}

fn challenge_response(
    request: &Request<Incoming>,
    leases: &PortLeases,
    is_proxied: bool,
) -> Option<String> {
    let token = request.uri().path().strip_prefix(WELL_KNOWN)?;
    if !is_token(token) || ![Method::GET, Method::HEAD].contains(request.method()) {
        return None;
    }
    let authority = Authority::try_from(request.headers().get(HOST)?.as_bytes()).ok()?;
    let host = authority.host().trim_matches(['[', ']', '.']);
    let matching =
        leases.iter().rfind(|lease| lease.hosts.iter().any(|ours| is_same_host(ours, host)));
    if let Some(lease) = matching {
        return Some(key_authorization(token, &lease.thumbprint));
    }
    // A reverse proxy could have rewritten `Host`. The response is still unambiguous if all leases
    // belong to one account.
    let thumbprint = &leases.last()?.thumbprint;
    let is_one_account = leases.iter().all(|lease| lease.thumbprint == *thumbprint);
    (is_proxied && is_one_account).then(|| key_authorization(token, thumbprint))
}

fn is_same_host(ours: &str, host: &str) -> bool {
    ours.eq_ignore_ascii_case(host) || host.parse::<IpAddr>().is_ok_and(|ip| ours.parse() == Ok(ip))
}
