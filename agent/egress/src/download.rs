//! Streams a file from an HTTP server. Unlike the other clients it follows redirects, and its
//! address comes from a user, so every hop is checked for local addresses.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::body::{Body as _, Incoming};
use hyper::header::{LOCATION, TRANSFER_ENCODING};
use hyper::{Response, StatusCode, Uri};
use tokio::time::timeout;

use super::Egress;
use super::download_url::{DownloadUrl, UrlError};
use super::error::ConnectionError;
use super::http::{Connection, Route, build_request, parse_url};
use super::local_address::{is_local, is_localhost};
use super::origin::Origin;

const REDIRECTS_MAX: usize = 10;

/// How long each server may take to begin its response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to try to resolve a name that a proxy will resolve. Such a host often has no DNS.
const PROXIED_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// What a download may do.
#[derive(Debug, Clone, Copy)]
pub struct DownloadRules {
    /// Whether it may reach loopback and link-local addresses.
    pub allows_local: bool,
    /// Whether the caller verifies a checksum, and so need not trust the transport.
    pub has_checksum: bool,
}

/// Why a download has failed.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum DownloadError {
    #[error(
        "{0} is a loopback or link-local address: upload the file instead, or have root set \
         `local_downloads = true` under [vms] in the helper's allowlist on the node"
    )]
    LocalAddress(String),
    #[error("{0}")]
    Connection(#[from] ConnectionError),
    #[error("the server did not answer in time: check the address, or try again later")]
    TimedOut,
    #[error("the server answered {0}: check the address")]
    Status(StatusCode),
    #[error("the server redirects to an address that cannot be used: {0}")]
    Redirect(#[from] UrlError),
    #[error("the server redirects more than {REDIRECTS_MAX} times: check the address")]
    TooManyRedirects,
    #[error("the server redirects from HTTPS to HTTP: give the image's SHA-256 to allow that")]
    Downgrade,
    #[error(
        "the server does not mark the end of the file, so a broken download would look complete: \
         give the image's SHA-256"
    )]
    UnknownEnd,
    #[error("the connection broke before the download was complete: try again")]
    Truncated,
}

/// A response whose body is still to be read.
pub struct Download {
    body: Incoming,
    _connection: Connection,
}

impl Download {
    /// Returns the number of bytes that remain, if the server has stated it.
    pub fn size(&self) -> Option<u64> {
        self.body.size_hint().exact()
    }

    /// Returns the next data, or `None` once the file is complete. The caller applies the timeout.
    pub async fn read(&mut self) -> Result<Option<Bytes>, DownloadError> {
        let frame = self.body.frame().await.transpose().map_err(|_| DownloadError::Truncated)?;
        Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
    }
}

impl Egress {
    /// Requests a file. `on_redirect` gets only the origin, since a signed address is a secret.
    pub async fn download(
        &self,
        mut url: DownloadUrl,
        rules: DownloadRules,
        on_redirect: impl Fn(&str),
    ) -> Result<Download, DownloadError> {
        for _ in 0..=REDIRECTS_MAX {
            let response = timeout(RESPONSE_TIMEOUT, self.send_get(&url, rules)).await;
            let (response, connection) = response.map_err(|_| DownloadError::TimedOut)??;
            let (head, body) = response.into_parts();
            match (head.status.as_u16(), head.headers.get(LOCATION)) {
                (200, _) => {
                    let download = Download { body, _connection: connection };
                    let encoding = head.headers.get(TRANSFER_ENCODING);
                    let is_chunked = encoding
                        .is_some_and(|header| header.as_bytes().eq_ignore_ascii_case(b"chunked"));
                    let is_verifiable =
                        is_chunked || download.size().is_some() || rules.has_checksum;
                    return is_verifiable.then_some(download).ok_or(DownloadError::UnknownEnd);
                }
                (301..=303 | 307 | 308, Some(location)) => {
                    let location = String::from_utf8_lossy(location.as_bytes());
                    url = resolve_redirect(&url, &location, rules)?;
                    on_redirect(&url.origin());
                }
                _ => return Err(DownloadError::Status(head.status)),
            }
        }
        Err(DownloadError::TooManyRedirects)
    }

    async fn send_get(
        &self,
        url: &DownloadUrl,
        rules: DownloadRules,
    ) -> Result<(Response<Incoming>, Connection), DownloadError> {
        let request = url.to_request();
        let uri = parse_url(&request)?;
        let origin = Origin::of(&uri)?;
        let route = self.permitted_route(&uri, &origin, rules).await?;
        let is_verified = true;
        let mut connection = self.connect_by_route(route, origin, None, is_verified).await?;
        let response = connection.send(build_request(&request, &uri)?, &uri).await?;
        Ok((response, connection))
    }

    /// A direct route has the very addresses that were checked, so DNS rebinding cannot change it.
    async fn permitted_route(
        &self,
        uri: &Uri,
        origin @ Origin { host, port, .. }: &Origin,
        rules: DownloadRules,
    ) -> Result<Route, DownloadError> {
        let route = self.find_route(uri, origin).await?;
        let addresses = match &route {
            _ if rules.allows_local => return Ok(route),
            Route::Direct(addresses) => addresses.clone(),
            Route::Proxy(_) => {
                let found = timeout(PROXIED_LOOKUP_TIMEOUT, self.resolve_host(host, *port)).await;
                found.ok().and_then(Result::ok).unwrap_or_default()
            }
        };
        if is_localhost(host) || addresses.iter().any(|address| is_local(address.ip())) {
            return Err(DownloadError::LocalAddress(host.clone()));
        }
        Ok(route)
    }
}

fn resolve_redirect(
    from: &DownloadUrl,
    location: &str,
    rules: DownloadRules,
) -> Result<DownloadUrl, DownloadError> {
    let to = from.join(location)?;
    if from.is_https() && !to.is_https() && !rules.has_checksum {
        return Err(DownloadError::Downgrade);
    }
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_to_plain_http_needs_a_checksum() {
        let from = DownloadUrl::parse("https://a.example/x.iso").unwrap();
        for has_checksum in [false, true] {
            let rules = DownloadRules { allows_local: false, has_checksum };
            assert_eq!(resolve_redirect(&from, "http://b.example/", rules).is_ok(), has_checksum);
            assert!(resolve_redirect(&from, "https://b.example/", rules).is_ok());
        }
    }
}
