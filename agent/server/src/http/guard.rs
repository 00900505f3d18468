//! What every answer over HTTPS carries, and which requests of browsers are refused.
//!
//! A request that changes something must come from a page of this node: a page of another site can
//! make a browser send one, with the ticket of whoever sits before it. The headers keep our pages from
//! loading anything from elsewhere, and other sites from showing ours in a frame.

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderName, HeaderValue, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use axum::middleware::{Next, from_fn};
use axum::response::Response;
use peerage_api::{ApiError, ErrorCode};
use tower_http::csrf::{ConfigError, CsrfLayer, ProtectionError};

use super::json::refused;

/// Nothing is loaded from another origin, and no script or style stands in a page itself.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; base-uri 'none'; \
                      frame-ancestors 'none'";

/// No header asks for HTTPS alone (HSTS): browsers would apply it to every port of the host.
const HEADERS: [(HeaderName, &str); 5] = [
    (CONTENT_SECURITY_POLICY, POLICY),
    (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (REFERRER_POLICY, "no-referrer"),
    (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    (HeaderName::from_static("cross-origin-resource-policy"), "same-origin"),
];

/// The router, guarded. `trusted_origins` are those of proxies that hand on another host name than
/// browsers ask for, such as `https://dc.example.org`.
///
/// # Errors
/// One of them is no origin.
pub fn guarded(router: Router, trusted_origins: &[String]) -> Result<Router, ConfigError> {
    let mut csrf = CsrfLayer::new();
    for origin in trusted_origins {
        csrf = csrf.add_trusted_origin(origin)?;
    }
    let csrf = csrf.with_rejection_response(cross_site as fn(ProtectionError) -> Response<Body>);
    Ok(router.layer(csrf).layer(from_fn(with_headers)))
}

fn cross_site(_: ProtectionError) -> Response<Body> {
    let message = "this request comes from a page of another site";
    let hint = "open the node's own page; behind a proxy that changes the host name, name the origin \
                that browsers see in web_trusted_origins";
    refused(&ApiError::new(ErrorCode::Forbidden, message).hint(hint))
}

async fn with_headers(request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    // What a page shows is only for whoever is signed in.
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
