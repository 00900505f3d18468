//! Connects to a node or its reverse proxy, and explains what goes wrong on the way.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_ok;
use hyper::header::{AUTHORIZATION, HOST, HeaderValue, USER_AGENT};
use hyper::{HeaderMap, StatusCode};
use peerage_api::{ApiError, ErrorCode};
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::tls::{Trust, UntrustedError};
use super::token::ApiToken;
use super::url::{HTTPS_PORT, NODE_PORT, ServerUrl};

/// Timeout for the name lookup, the TCP connection and the TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay before the next address of a name is tried too (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of addresses of a name that are tried.
const ADDRESSES_MAX: u32 = 16;

const CLIENT_NAME: &str = concat!("peerage/", env!("CARGO_PKG_VERSION"));

/// What has made a command go to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    SavedLogin,
    Variable,
}

/// A server, with the certificates that are accepted from it and the token for it.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    pub(crate) url: ServerUrl,
    pub(crate) origin: Origin,
    token: Option<ApiToken>,
    tls: Arc<ClientConfig>,
}

/// Why there is no connection.
pub(crate) enum ConnectError {
    Untrusted(UntrustedError),
    Other(ApiError),
}

impl Server {
    pub(crate) fn new(url: ServerUrl, trust: &Trust, origin: Origin) -> Result<Self, ApiError> {
        Ok(Self { url, origin, token: None, tls: Arc::new(trust.to_config()?) })
    }

    pub(crate) fn with_token(self, token: ApiToken) -> Self {
        Self { token: Some(token), ..self }
    }

    /// Returns the URL, and why it is used.
    pub(crate) fn describe(&self) -> String {
        match self.origin {
            Origin::SavedLogin => format!("{} (saved login)", self.url),
            Origin::Variable => format!("{} (PEERAGE_URL)", self.url),
        }
    }

    /// Opens a connection whose certificate has been accepted.
    pub(crate) async fn connect(&self) -> Result<TlsStream<TcpStream>, ApiError> {
        self.try_connect().await.map_err(|error| match error {
            ConnectError::Untrusted(error) => self.untrusted_error(&error),
            ConnectError::Other(error) => error,
        })
    }

    pub(crate) async fn try_connect(&self) -> Result<TlsStream<TcpStream>, ConnectError> {
        let connecting = async {
            let name = ServerName::try_from(self.url.host()).map_err(io::Error::other)?;
            let stream = self.connect_tcp().await?;
            TlsConnector::from(self.tls.clone()).connect(name, stream).await
        };
        let error = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => error,
            Err(_) => io::ErrorKind::TimedOut.into(),
        };
        match UntrustedError::find_in(&error) {
            Some(untrusted) => Err(ConnectError::Untrusted(untrusted.clone())),
            None => Err(ConnectError::Other(self.unreachable_error(&error))),
        }
    }

    /// Connects to the first address that answers, so that broken IPv6 does not hide IPv4.
    async fn connect_tcp(&self) -> io::Result<TcpStream> {
        let addresses = lookup_host((self.url.host(), self.url.port)).await?;
        let mut attempts = Vec::new();
        for (position, address) in (0..ADDRESSES_MAX).zip(addresses) {
            attempts.push(Box::pin(async move {
                if position > 0 {
                    sleep(ATTEMPT_DELAY * position).await;
                }
                TcpStream::connect(address).await
            }));
        }
        if attempts.is_empty() {
            return Err(io::Error::other("the name has no address"));
        }
        let (stream, _) = select_ok(attempts).await?;
        // A console sends single keystrokes.
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    /// Addresses a request to this server, and adds the token.
    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        let host = HeaderValue::try_from(self.url.authority()).expect("a parsed host is ASCII");
        headers.insert(HOST, host);
        headers.insert(USER_AGENT, HeaderValue::from_static(CLIENT_NAME));
        if let Some(token) = &self.token {
            headers.insert(AUTHORIZATION, token.to_header());
        }
    }

    /// Converts an error response. `error` is its body, if that is an agent's.
    pub(crate) fn response_error(&self, status: StatusCode, error: Option<ApiError>) -> ApiError {
        let url = &self.url;
        let Some(error) = error else { return self.foreign_response_error(status) };
        if error.code != ErrorCode::Unauthenticated {
            return error;
        }
        let remedy = match self.origin {
            Origin::SavedLogin => format!("run `peerage login {url}`"),
            Origin::Variable => "set PEERAGE_TOKEN to it".to_owned(),
        };
        ApiError::new(error.code, format!("{url} has not accepted the token: {error}")).hint(format!(
            "create a token in the web UI under API Tokens, or with `peerage token add`, and {remedy}"
        ))
    }

    /// Explains a response that a proxy or another program has sent.
    fn foreign_response_error(&self, status: StatusCode) -> ApiError {
        let (code, hint) = match status {
            StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => (
                ErrorCode::Unreachable,
                "a reverse proxy has no answer from the agent; a request may have been applied anyway",
            ),
            StatusCode::PAYLOAD_TOO_LARGE => (
                ErrorCode::TooLarge,
                "raise the reverse proxy's limit: see `peerage guide proxies`",
            ),
            _ if status.is_redirection() => (
                ErrorCode::Failed,
                "redirects are not followed: use the final URL, and exempt /api/ from a proxy's own sign-in",
            ),
            _ => (
                ErrorCode::Failed,
                "check the URL, and see `peerage guide proxies` for a reverse proxy",
            ),
        };
        let message = format!("{} answered {status}, which does not come from peerage", self.url);
        ApiError::new(code, message).hint(hint)
    }

    pub(crate) fn untrusted_error(&self, error: &UntrustedError) -> ApiError {
        let url = &self.url;
        let fingerprint = error.fingerprint;
        let message = format!(
            "the certificate of {url} is not accepted, so the token was not sent to it: {error}"
        );
        let remedy = match self.origin {
            Origin::SavedLogin => format!("run `peerage login {url} --fingerprint FINGERPRINT`"),
            Origin::Variable => "set PEERAGE_FINGERPRINT to it".to_owned(),
        };
        ApiError::new(ErrorCode::Refused, message).hint(format!(
            "its fingerprint is {fingerprint}; if `peerage status` on that node shows the same, \
             {remedy}; for a CA, see `peerage guide remote`"
        ))
    }

    /// Says that `what` must be run on the host `place`.
    pub(crate) fn local_only_error(&self, what: &str, place: &str) -> ApiError {
        let message = format!(
            "{what} acts on the machine where it runs, but commands go to {}",
            self.describe()
        );
        let remedy = match self.origin {
            Origin::SavedLogin => "run `peerage logout` first",
            Origin::Variable => "unset PEERAGE_URL",
        };
        ApiError::new(ErrorCode::Refused, message)
            .hint(format!("run it as root on {place}; if that is this machine, {remedy}"))
    }

    fn unreachable_error(&self, error: &io::Error) -> ApiError {
        let url = &self.url;
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref());
        let message = match tls_error {
            Some(rustls::Error::InvalidMessage(_)) => format!("{url} does not speak TLS"),
            _ => format!("cannot connect to {url}: {error}"),
        };
        let hint = if url.port == HTTPS_PORT {
            format!("without a reverse proxy, add the node's port: {url}:{NODE_PORT}")
        } else {
            format!(
                "check the address and the firewall; `peerage status` on the node shows its port, \
                 which is {NODE_PORT} by default"
            )
        };
        ApiError::new(ErrorCode::Unreachable, message).hint(hint)
    }
}
