//! Security headers for every HTTPS response, and CSRF protection.
//!
//! A state-changing request must come from this node's own origin, because another site could make
//! a browser send one with the user's session ticket. The headers stop the web UI from loading
//! anything from other origins, and stop other sites from framing it.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderName, HeaderValue, ORIGIN,
    REFERRER_POLICY, UPGRADE, X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use peerage_api::{ApiError, ErrorCode};
use tower_http::csrf::{ConfigError, CsrfLayer, ProtectionError};

use super::json::error_response;

/// The Content Security Policy: nothing from other origins, and no inline scripts or styles.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// Marks the response of a page with a console. xterm.js needs inline styles, and noVNC decodes
/// images and cursors from `data:` URLs.
#[derive(Debug, Clone, Copy)]
pub struct ConsolePage;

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
    let reject: fn(ProtectionError) -> Response<Body> = |_| cross_site_response();
    let router = router.layer(from_fn_with_state(Arc::from(trusted_origins), check_upgrade_origin));
    Ok(router.layer(csrf.with_rejection_response(reject)).layer(from_fn(add_security_headers)))
}

/// Rejects a WebSocket that another site opens (RFC 6455, section 10.2). Its request is a GET, which
/// the CSRF layer lets pass. A client that is no browser sends no `Origin`.
async fn check_upgrade_origin(
    State(trusted): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let mut origins = headers.get_all(ORIGIN).iter();
    if headers.contains_key(UPGRADE)
        && !origins.all(|origin| is_allowed_origin(origin, headers, &trusted))
    {
        return cross_site_response();
    }
    next.run(request).await
}

fn is_allowed_origin(origin: &HeaderValue, headers: &HeaderMap, trusted: &[String]) -> bool {
    let hosts = origin.as_bytes().strip_prefix(b"https://").zip(headers.get(HOST));
    hosts.is_some_and(|(named, own)| named.eq_ignore_ascii_case(own.as_bytes()))
        || trusted.iter().any(|allowed| allowed == origin)
}

fn cross_site_response() -> Response<Body> {
    let message = "this request comes from another website";
    let hint = "open the node's web UI directly; behind a proxy that changes the host name, add \
         the public origin to web_trusted_origins";
    error_response(&ApiError::new(ErrorCode::Forbidden, message).hint(hint))
}

async fn add_security_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let has_console = response.extensions().get::<ConsolePage>().is_some();
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    if has_console {
        let policy = POLICY
            .replace("style-src", "style-src 'unsafe-inline'")
            .replace("img-src", r"img-src data:");
        headers.insert(CONTENT_SECURITY_POLICY, policy.try_into().expect("it is ASCII"));
    }
    // Responses are specific to the signed-in user, so forbid caching by default.
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    // nginx would otherwise hold back the events of a stream until its buffer is full.
    if headers
        .get(CONTENT_TYPE)
        .is_some_and(|header| header.as_bytes().starts_with(b"text/event-stream"))
    {
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    }
    response
}
