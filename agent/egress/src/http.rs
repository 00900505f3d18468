//! An HTTP/1.1 client, with or without a proxy.

use std::io::Read as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{
    CONTENT_ENCODING, CONTENT_LENGTH, HOST, HeaderName, HeaderValue, PROXY_AUTHORIZATION,
    RETRY_AFTER, USER_AGENT,
};
use hyper::{HeaderMap, Request, Response, StatusCode, Uri};
use hyper_util::client::proxy::matcher::Intercept;
use peerage_monitor_proto::notify::FailureKind;
use peerage_types::web_request::WebRequest;

use super::error::ConnectionError;
use super::origin::Origin;
use super::tls::{self, TrustStore};
use super::{DeliveryError, Egress, Http, Stream, proxy};

/// How an origin is reached.
pub(super) enum Route {
    Proxy(Box<Intercept>),
    /// At one of these addresses, of which there is at least one.
    Direct(Vec<SocketAddr>),
}

/// A connection for requests to one origin.
pub(super) struct Connection {
    pub(super) origin: Origin,
    http: Http,
    /// The proxy that forwards each request. `None` for a direct connection or a tunnel.
    forwarder: Option<Intercept>,
}

impl Connection {
    pub(super) fn is_closed(&self) -> bool {
        self.http.is_closed()
    }

    /// Sends a request and returns once the response headers arrive.
    pub(super) async fn send(
        &mut self,
        mut request: Request<Full<Bytes>>,
        url: &Uri,
    ) -> Result<Response<Incoming>, ConnectionError> {
        if let Some(proxy) = &self.forwarder {
            *request.uri_mut() = url.clone();
            let credentials = proxy.basic_auth().map(|value| (PROXY_AUTHORIZATION, value.clone()));
            request.headers_mut().extend(credentials);
        }
        let response = self.http.send(request).await.map_err(no_response_error)?;
        match (&self.forwarder, response.status()) {
            (Some(proxy), status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED) => {
                Err(proxy::refusal(proxy, status))
            }
            _ => Ok(response),
        }
    }
}

impl Egress {
    /// Sends a request over a new connection.
    ///
    /// # Errors
    /// The request is malformed, the server is unreachable or untrusted, or the status is not 2xx.
    pub async fn deliver_request(&self, request: &WebRequest) -> Result<(), DeliveryError> {
        let url = parse_url(request)?;
        let http_request = build_request(request, &url)?;
        let mut connection = self.connect_http(&url, None, request.is_verified).await?;
        let response = connection.send(http_request, &url).await?;
        let status = response.status();
        let kind = match (status.as_u16(), retry_after(response.headers())) {
            (200..300, _) => return Ok(()),
            (400.., Some(delay)) => FailureKind::RetryAfter(delay),
            // Bad Request, Content Too Large, URI Too Long and Unprocessable Content.
            (400 | 413 | 414 | 422, None) => FailureKind::MessageRejected,
            _ => FailureKind::Refused,
        };
        let who =
            if connection.forwarder.is_some() { "the server or the proxy" } else { "the server" };
        Err(DeliveryError { why: format!("{who} answered {status}"), kind })
    }

    /// Connects to the server of a request, without sending it.
    pub async fn connect_for(&self, request: &WebRequest) -> Result<(), ConnectionError> {
        self.connect_http(&parse_url(request)?, None, request.is_verified).await.map(drop)
    }

    /// Connects to the origin of `url`, through the proxy if one applies. `roots` replaces the
    /// host's root certificates.
    pub(super) async fn connect_http(
        &self,
        url: &Uri,
        roots: Option<Arc<TrustStore>>,
        is_verified: bool,
    ) -> Result<Connection, ConnectionError> {
        let origin = Origin::of(url)?;
        let route = self.find_route(url, &origin).await?;
        self.connect_by_route(route, origin, roots, is_verified).await
    }

    pub(super) async fn find_route(
        &self,
        url: &Uri,
        origin: &Origin,
    ) -> Result<Route, ConnectionError> {
        match self.proxy_for(url).await? {
            Some(proxy) => Ok(Route::Proxy(Box::new(proxy))),
            None => self.resolve_host(&origin.host, origin.port).await.map(Route::Direct),
        }
    }

    pub(super) async fn connect_by_route(
        &self,
        route: Route,
        origin: Origin,
        roots: Option<Arc<TrustStore>>,
        is_verified: bool,
    ) -> Result<Connection, ConnectionError> {
        let (stream, forwarder): (Stream, _) = match route {
            Route::Proxy(proxy) if origin.is_https => {
                (self.open_tunnel(&proxy, &origin).await?, None)
            }
            Route::Proxy(proxy) => (self.connect_to_proxy(&proxy).await?, Some(*proxy)),
            Route::Direct(addresses) => (Box::new(Self::connect_to_any(addresses).await?), None),
        };
        let stream = self.secure(stream, &origin, roots, is_verified).await?;
        let http = Http::handshake(stream).await.map_err(no_response_error)?;
        Ok(Connection { origin, http, forwarder })
    }

    /// Adds TLS to a stream if the origin's scheme is `https`. With `roots`, the certificate is
    /// verified against those, even if `is_verified` is false.
    pub(super) async fn secure(
        &self,
        stream: Stream,
        origin: &Origin,
        roots: Option<Arc<TrustStore>>,
        is_verified: bool,
    ) -> Result<Stream, ConnectionError> {
        if !origin.is_https {
            return Ok(stream);
        }
        let secured = match roots {
            None => self.roots.handshake(stream, &origin.host, is_verified).await,
            roots => tls::handshake(stream, &origin.host, roots).await,
        };
        let plain_hint = "check the port, or begin the address with http://";
        Ok(Box::new(secured.map_err(|error| tls::describe_failure(&error, plain_hint))?))
    }
}

pub(super) fn parse_url(request: &WebRequest) -> Result<Uri, ConnectionError> {
    request.url.parse().map_err(|error| invalid_request(format!("the address is invalid: {error}")))
}

pub(super) fn invalid_request(message: impl Into<String>) -> ConnectionError {
    ConnectionError::InvalidRequest(message.into())
}

pub(super) fn no_response_error(error: impl std::fmt::Display) -> ConnectionError {
    ConnectionError::NoResponse(format!("the server gave no answer: {error}"))
}

/// Parses `Retry-After`, which is a date or a number of seconds (RFC 9110, section 10.2.3). Some
/// servers send a fraction.
pub fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    match text.parse() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).ok(),
        Err(_) => httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok(),
    }
}

/// Builds the HTTP request for `url`, which is the parsed address of `request`.
pub fn build_request(
    request: &WebRequest,
    url: &Uri,
) -> Result<Request<Full<Bytes>>, ConnectionError> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    if authority.contains('@') {
        return Err(invalid_request(
            "the address contains a user name: use an Authorization header instead",
        ));
    }
    let query = url.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut head = Request::builder()
        .method(request.method.as_str())
        .uri(format!("{}{query}", url.path()))
        .header(HOST, authority)
        .header(USER_AGENT, concat!("peerage/", env!("CARGO_PKG_VERSION")));
    let mut body = Vec::new();
    if request.is_compressed {
        head = head.header(CONTENT_ENCODING, "gzip");
        let mut encoder = GzEncoder::new(request.body.as_bytes(), Compression::fast());
        encoder.read_to_end(&mut body).map_err(|error| invalid_request(error.to_string()))?;
    } else {
        body.extend(request.body.as_bytes());
    }
    // Some servers reject a POST without a length, and hyper sends none for an empty body.
    if body.is_empty() && matches!(&*request.method, "POST" | "PUT" | "PATCH") {
        head = head.header(CONTENT_LENGTH, 0);
    }
    let mut http_request = head.body(body.into()).map_err(|error| {
        invalid_request(format!("the request is invalid, and was not sent: {error}"))
    })?;
    for (name, value) in &request.headers {
        let header =
            HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value.as_bytes()).ok());
        let (name, value) = header
            .ok_or_else(|| invalid_request("a header has a character that HTTP does not allow"))?;
        http_request
            .headers_mut()
            .try_insert(name, value)
            .map_err(|_| invalid_request("there are too many headers"))?;
    }
    Ok(http_request)
}
