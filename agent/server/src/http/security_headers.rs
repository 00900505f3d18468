//! Security headers for every HTTPS response, and CSRF protection.
//!
//! A state-changing request must come from this node's own origin, because another site could make
//! a browser send one with the user's session ticket. The headers stop the web UI from loading
//! anything from other origins, and stop other sites from framing it.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderName, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use peerage_api::{ApiError, ErrorCode};
use tower_http::csrf::{ConfigError, CsrfLayer, ProtectionError};

use super::json::error_response;

/// The Content Security Policy: nothing from other origins, and no inline scripts or styles.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// Headers of every response. HSTS is omitted because browsers would apply it to every port of the
/// host.
const HEADERS: [(HeaderName, &str); 5] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// Adds CSRF protection and security headers to a router. `trusted_origins` lists the public
/// origins of proxies that rewrite the host name, such as `https://dc.example.org`.
///
/// # Errors
/// An entry of `trusted_origins` is not a valid origin.
pub fn with_security_layers(
    router: Router,
    trusted_origins: &[String],
) -> Result<Router, ConfigError> {
    let mut csrf = CsrfLayer::new();
    for origin in trusted_origins {
        csrf = csrf.add_trusted_origin(origin)?;
    }
    let csrf =
        csrf.with_rejection_response(cross_site_response as fn(ProtectionError) -> Response<Body>);
    Ok(router.layer(csrf).layer(from_fn(add_security_headers)))
}

fn cross_site_response(_: ProtectionError) -> Response<Body> {
    let message = "this request comes from another website";
    let hint = "open the node's web UI directly; behind a proxy that changes the host name, add \
         the public origin to web_trusted_origins";
    error_response(&ApiError::new(ErrorCode::Forbidden, message).hint(hint))
}

async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // Responses are specific to the signed-in user, so forbid caching by default.
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    // nginx would otherwise hold back the events of a stream until its buffer is full.
    if headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"text/event-stream")) {
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    response
}
