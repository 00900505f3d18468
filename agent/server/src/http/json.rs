//! JSON responses, and the common format of all errors.

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use peerage_api::ApiError;
use serde::Serialize;

/// Serializes a value to JSON.
pub(super) fn to_json_bytes(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_json(&mut bytes, value);
    bytes
}

pub(super) fn write_json(bytes: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(bytes, value).expect("outputs are maps with text keys");
}

/// Returns a response with a JSON body.
pub(super) fn json_response(status: StatusCode, body: Body) -> Response {
    (status, [(CONTENT_TYPE, "application/json")], body).into_response()
}
/// Converts an API error to an HTTP response.
pub fn error_response(error: &ApiError) -> Response {
    let mut bytes = to_json_bytes(error);
    bytes.push(b'\n');
    let status = StatusCode::from_u16(error.code.http_status());
    json_response(status.expect("the api names only real statuses"), Body::from(bytes))
}
