//! Encodes an operation as an HTTP request, for the CLI and for calls between nodes.

use serde_json::{Map, Value};

use super::text::url_encoded;
use super::{
    ApiError, ErrorCode, IF_MATCH, LAST_EVENT_ID, Method, Operation, Outline, ParamLocation, ROOT,
};

/// The parts of an operation's HTTP request.
///
/// Null fields are left out, so an older agent, which rejects unknown fields, accepts a request
/// that does not use a newer optional one.
pub struct EncodedRequest {
    /// The method.
    pub method: Method,
    /// The path and the query.
    pub uri: String,
    /// The names and values of the headers.
    pub headers: Vec<(&'static str, String)>,
    /// The JSON body, or nothing if the method has none.
    pub body: String,
}

impl EncodedRequest {
    /// Encodes an operation for the agent that serves it.
    ///
    /// # Errors
    /// As [`from_fields`](Self::from_fields).
    pub fn new<O: Operation>(operation: &O) -> Result<Self, ApiError> {
        let fields = serde_json::to_value(operation).map_err(|error| encode_error(&error))?;
        Self::from_fields(fields, Outline::of::<O>(), None)
    }

    /// Encodes the serialized fields of an operation. If `node` is set, the request asks the agent
    /// to forward it to that node.
    ///
    /// # Errors
    /// The fields are not a map, or one that belongs in the path is empty.
    pub fn from_fields(
        fields: Value,
        outline: Outline,
        node: Option<&str>,
    ) -> Result<Self, ApiError> {
        let Value::Object(mut fields) = fields else {
            return Err(encode_error(&format_args!("{fields} is not a map")));
        };
        fields.retain(|_, value| !value.is_null());

        let mut uri = build_url_path(outline, &mut fields, node)?;
        let mut headers = vec![("host", "localhost".to_owned())];
        if let Some(etag) = fields.remove(IF_MATCH) {
            headers.push(("if-match", format!("\"{}\"", format_parameter(&etag))));
        }
        if let Some(cursor) = fields.remove(LAST_EVENT_ID) {
            headers.push(("last-event-id", format_parameter(&cursor)));
        }
        uri += &build_query(outline, &mut fields);
        let body = if outline.method.has_body() {
            headers.push(("content-type", "application/json".to_owned()));
            Value::Object(fields).to_string()
        } else {
            String::new()
        };
        Ok(Self { method: outline.method, uri, headers, body })
    }
}

/// Returns the error for an operation that cannot be encoded as a request.
pub fn encode_error(error: &dyn std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("cannot build the request: {error}"))
}

/// Builds the URL path, and removes the path parameters from `fields`.
fn build_url_path(
    outline: Outline,
    fields: &mut Map<String, Value>,
    node: Option<&str>,
) -> Result<String, ApiError> {
    let mut path = ROOT.trim_end_matches('/').to_owned();
    if let Some(node) = node {
        path.push_str("/nodes/");
        path.push_str(&encode_component(node));
    }
    for segment in outline.path.split('/') {
        path.push('/');
        let Some(name) = segment.strip_prefix('{').and_then(|name| name.strip_suffix('}')) else {
            path.push_str(segment);
            continue;
        };
        let keeps_slashes = name.starts_with('*');
        let name = name.strip_prefix('*').unwrap_or(name);
        let value = fields.remove(name).map(|value| format_parameter(&value)).unwrap_or_default();
        if value.is_empty() {
            return Err(ApiError::new(ErrorCode::BadRequest, format!("the {name} is empty")));
        }
        path.push_str(&url_encoded(&value, keeps_slashes));
    }
    Ok(path)
}

/// Builds the query with its `?`, and removes the query parameters from `fields`.
fn build_query(outline: Outline, fields: &mut Map<String, Value>) -> String {
    let mut query = String::new();
    for (name, value) in fields.iter() {
        if outline.param_location(name) == ParamLocation::Query {
            query.push(if query.is_empty() { '?' } else { '&' });
            query += &encode_component(name);
            query.push('=');
            query += &encode_component(&format_parameter(value));
        }
    }
    fields.retain(|name, _| outline.param_location(name) != ParamLocation::Query);
    query
}

/// Percent-encodes one path segment, or a name or value in the query.
fn encode_component(text: &str) -> String {
    let keep_slashes = false;
    url_encoded(text, keep_slashes)
}

/// Formats a parameter: a string verbatim, anything else as JSON.
fn format_parameter(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
