//! Fetches an http-01 challenge from one address as a CA does (RFC 8555, section 8.3).
//!
//! The address may be any server in this node's networks, so no message quotes a response body.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use futures_util::future::select_ok;
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{ACCEPT, HOST, LOCATION, USER_AGENT};
use hyper::{Request, StatusCode, Uri};
use peerage_certs_proto::Challenge;
use peerage_certs_proto::challenge::{WELL_KNOWN, key_authorization};
use peerage_egress::{Egress, Http};
use peerage_types::address::bracketed;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use super::dns::{ChallengeResolver, DnsError};
use super::transport::is_ipv6_unroutable;

const REDIRECTS_MAX: usize = 10;
const BODY_BYTES_MAX: usize = 1024;

const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;

/// Maximum number of addresses tried for one name.
pub(super) const ADDRESSES_MAX: usize = 32;

/// The reason why a pre-flight check failed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PreflightError {
    #[error("not checked: this node has no IPv6 route to it")]
    NoRoute,
    #[error("{0}")]
    Wrong(String),
}

impl<T: Into<String>> From<T> for PreflightError {
    fn from(why: T) -> Self {
        Self::Wrong(why.into())
    }
}

impl From<DnsError> for PreflightError {
    fn from(error: DnsError) -> Self {
        Self::Wrong(error.to_string())
    }
}

enum FetchResponse {
    /// The response body. Empty if it is too long or truncated.
    Body(Bytes),
    Redirect(String),
}

/// Checks that an address serves the key authorization. The caller must apply a timeout.
pub(super) async fn verify_http_challenge(
    dns: &ChallengeResolver,
    address: SocketAddr,
    challenge: &Challenge,
    thumbprint: &str,
) -> Result<(), PreflightError> {
    let Challenge { name, token } = challenge;
    let is_standard_port = address.port() == HTTP_PORT;
    let port = if is_standard_port { String::new() } else { format!(":{}", address.port()) };
    let url = format!("http://{}{port}{WELL_KNOWN}{token}", bracketed(name));
    let mut url: Uri = url.parse().map_err(|_| format!("{name} is not a valid host name"))?;
    let stream = match TcpStream::connect(address).await {
        Err(error) if is_ipv6_unroutable(address, &error) => return Err(PreflightError::NoRoute),
        stream => stream.map_err(|error| {
            format!("no connection: {error}; check the DNS record and the firewall")
        })?,
    };

    let mut response = http_get(stream, &url).await?;
    for _ in 0..REDIRECTS_MAX {
        let FetchResponse::Redirect(location) = &response else { break };
        url = resolve_redirect(&url, location)
            .ok_or("it redirects to a URL that is not HTTP or HTTPS")?;
        let (host, port) = host_and_port(&url);
        if is_standard_port && ![HTTP_PORT, HTTPS_PORT].contains(&port) {
            return Err(format!(
                "it redirects to port {port}, but a CA only follows redirects to ports 80 \
                     and 443"
            )
            .into());
        }
        let same_server_ip = host.eq_ignore_ascii_case(name).then_some(address.ip());
        let followed = follow_redirect(dns, &url, same_server_ip).await;
        response =
            followed.map_err(|why| format!("after a redirect to {host}, port {port}: {why}"))?;
    }

    match response {
        FetchResponse::Body(body)
            if body.trim_ascii_end() == key_authorization(token, thumbprint).as_bytes() =>
        {
            Ok(())
        }
        FetchResponse::Body(_) => {
            Err("the response is not the expected key authorization: another server handles that \
                 address"
                .into())
        }
        FetchResponse::Redirect(_) => {
            Err(format!("it redirects more than {REDIRECTS_MAX} times").into())
        }
    }
}

async fn follow_redirect(
    dns: &ChallengeResolver,
    url: &Uri,
    same_server_ip: Option<IpAddr>,
) -> Result<FetchResponse, PreflightError> {
    let (host, port) = host_and_port(url);
    let addresses = match same_server_ip {
        Some(ip) => vec![ip],
        None => dns.resolve_addresses(host).await?,
    };
    let addresses = addresses.into_iter().take(ADDRESSES_MAX);
    let connecting =
        select_ok(addresses.map(|ip| Box::pin(TcpStream::connect(SocketAddr::new(ip, port)))));
    let (stream, _) = connecting.await.map_err(|error| format!("no connection: {error}"))?;
    if url.scheme_str() != Some("https") {
        return http_get(stream, url).await;
    }
    let stream = Egress::default().handshake_unverified(stream, host).await;
    http_get(stream.map_err(|error| format!("TLS failed: {error}"))?, url).await
}

async fn http_get(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    url: &Uri,
) -> Result<FetchResponse, PreflightError> {
    let request = Request::get(url.path_and_query().map_or("/", |path| path.as_str()))
        .header(HOST, url.authority().map_or("", |authority| authority.as_str()))
        .header(USER_AGENT, concat!("peerage/", env!("CARGO_PKG_VERSION")))
        .header(ACCEPT, "*/*")
        .body(Full::<Bytes>::default())
        .map_err(|error| error.to_string())?;
    let mut http = Http::handshake(stream).await.map_err(no_response_error)?;
    let (head, body) = http.send(request).await.map_err(no_response_error)?.into_parts();
    match (head.status, head.headers.get(LOCATION).and_then(|value| value.to_str().ok())) {
        (StatusCode::OK, _) => {
            let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
            Ok(FetchResponse::Body(body.map(|body| body.to_bytes()).unwrap_or_default()))
        }
        (status, Some(location)) if status.is_redirection() => {
            Ok(FetchResponse::Redirect(location.into()))
        }
        (status, _) => {
            Err(format!("the server answered {status}: check how it serves {WELL_KNOWN}").into())
        }
    }
}

fn no_response_error(error: hyper::Error) -> PreflightError {
    format!("the server gave no answer: {error}").into()
}

fn host_and_port(url: &Uri) -> (&str, u16) {
    let default_port = if url.scheme_str() == Some("https") { HTTPS_PORT } else { HTTP_PORT };
    (
        url.host().unwrap_or_default().trim_matches(['[', ']']),
        url.port_u16().unwrap_or(default_port),
    )
}

/// Resolves a `Location` header against a URL. Returns `None` unless the result is http or https.
pub(super) fn resolve_redirect(from: &Uri, location: &str) -> Option<Uri> {
    let scheme = from.scheme_str()?;
    let authority = from.authority()?;
    let path = from.path();
    let url = match location {
        _ if location.starts_with("//") => format!("{scheme}:{location}"),
        _ if location.starts_with('/') => format!("{scheme}://{authority}{location}"),
        _ if location.starts_with('?') => format!("{scheme}://{authority}{path}{location}"),
        // A colon in the first segment ends a scheme, so the URL is absolute.
        _ if location.split(['/', '?']).next()?.contains(':') => location.to_owned(),
        _ => format!("{scheme}://{authority}{}/{location}", path.rsplit_once('/')?.0),
    };
    url.parse().ok().filter(|url: &Uri| matches!(url.scheme_str(), Some("http" | "https")))
}
