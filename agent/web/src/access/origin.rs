//! The address under which the browser has opened the web UI.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::header::HOST;
use axum::http::request::Parts;
use peerage_access::realms::web_origin;

/// `https://HOST` with any port, or `None` if the request names no valid host.
pub(crate) struct Origin(pub(super) Option<String>);

impl<S: Sync> FromRequestParts<S> for Origin {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        // HTTP/2 has no `Host` header.
        let host = parts
            .uri
            .authority()
            .map(|authority| authority.as_str())
            .or_else(|| parts.headers.get(HOST)?.to_str().ok());
        Ok(Self(host.and_then(|host| web_origin(&format!("https://{host}")))))
    }
}
