//! An HTTP client that opens a new connection for each request.

use std::io::Read as _;

use bytes::Bytes;
use flate2::Compression;
use flate2::read::GzEncoder;
use http_body_util::Full;
use hyper::header::{CONTENT_ENCODING, HOST, HeaderName, HeaderValue, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use peerage_base::http::HttpConnection;
use peerage_types::web_request::WebRequest;
use tokio::io::{AsyncRead, AsyncWrite};

use super::Egress;

impl Egress {
    /// Sends a request.
    ///
    /// # Errors
    /// The request is malformed, the server is unreachable or untrusted, or the status is not 2xx.
    pub async fn send_request(&self, request: &WebRequest) -> Result<(), String> {
        let url: Uri =
            request.url.parse().map_err(|error| format!("the address is wrong: {error}"))?;
        let (http_request, is_secure) =
            (build_request(request, &url)?, url.scheme_str() == Some("https"));
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
        let stream = self
            .connect_tcp(host, url.port_u16().unwrap_or(if is_secure { 443 } else { 80 }))
            .await?;
        let status = if is_secure {
            let stream = self.roots.handshake(stream, host, request.is_verified).await;
            send_and_get_status(
                stream.map_err(|error| format!("TLS with the server failed: {error}"))?,
                http_request,
            )
            .await
        } else {
            send_and_get_status(stream, http_request).await
        };
        match status {
            Ok(status) if status.is_success() => Ok(()),
            Ok(status) => Err(format!("the server answered {status}")),
            Err(error) => Err(format!("the server gave no answer: {error}")),
        }
    }
}

pub(crate) fn build_request(
    request: &WebRequest,
    url: &Uri,
) -> Result<Request<Full<Bytes>>, String> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    if authority.contains('@') {
        return Err("the address names a user: give the header Authorization instead".to_owned());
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
        let mut packed = GzEncoder::new(request.body.as_bytes(), Compression::fast());
        packed.read_to_end(&mut body).map_err(|error| error.to_string())?;
    } else {
        body.extend(request.body.as_bytes());
    }
    let mut http_request =
        head.body(body.into()).map_err(|error| format!("the request is wrong: {error}"))?;
    for (name, value) in &request.headers {
        let header = HeaderName::try_from(name).ok().zip(HeaderValue::try_from(value).ok());
        let (name, value) = header.ok_or("a header has a character that HTTP does not allow")?;
        http_request
            .headers_mut()
            .try_insert(name, value)
            .map_err(|_| "there are too many headers")?;
    }
    Ok(http_request)
}

async fn send_and_get_status(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    request: Request<Full<Bytes>>,
) -> hyper::Result<StatusCode> {
    Ok(Http::handshake(stream).await?.send(request).await?.status())
}

/// An HTTP/1.1 client connection. Dropping it closes the connection and ends its response bodies.
pub type Http = HttpConnection<Full<Bytes>>;
