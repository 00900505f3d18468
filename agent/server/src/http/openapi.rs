//! Serves the OpenAPI document.

use std::sync::LazyLock;

use axum::body::{Body, Bytes};
use axum::extract::Extension;
use axum::http::StatusCode;
use axum::response::Response;
use peerage_access::RequestContext;
use peerage_api::openapi;

use super::json::{error_response, json_response, to_json_bytes};
use super::request::require_caller;

/// The serialized document, built on first use.
static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| to_json_bytes(&openapi::document(env!("CARGO_PKG_VERSION"))).into());

/// Returns the OpenAPI document to any authenticated caller.
pub(super) async fn serve_openapi_document(
    Extension(context): Extension<RequestContext>,
) -> Response {
    match require_caller(&context) {
        Ok(_) => json_response(StatusCode::OK, Body::from(DOCUMENT.clone())),
        Err(error) => error_response(&error),
    }
}
