//! Serves the OpenAPI document.

use std::sync::LazyLock;

use axum::body::{Body, Bytes};
use axum::extract::Extension;
use axum::http::StatusCode;
use axum::response::Response;
use peerage_api::openapi;
use peerage_services::access::Asking;

use super::json::{in_json, json, refused};
use super::request::signed_in;

/// The serialized document, built on first use.
static DOCUMENT: LazyLock<Bytes> =
    LazyLock::new(|| json(&openapi::document(env!("CARGO_PKG_VERSION"))).into());

/// Returns the OpenAPI document to any authenticated caller.
pub(super) async fn document(Extension(asking): Extension<Asking>) -> Response {
    match signed_in(&asking) {
        Ok(_) => in_json(StatusCode::OK, Body::from(DOCUMENT.clone())),
        Err(error) => refused(&error),
    }
}
