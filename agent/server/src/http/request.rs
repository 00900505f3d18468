//! Parses an HTTP request into an operation, following the conventions of [`peerage_api`].

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use http_body_util::BodyExt;
use peerage_access::{RequestContext, SignIn, UnauthenticatedReason};
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::values::JsonInputError;
use peerage_api::{
    ApiError, BODY_BYTES_MAX, ErrorCode, IF_MATCH, LAST_EVENT_ID, Method, Operation, Outline, ROOT,
    text, values,
};
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::fair_limiter::{LimiterKey, LimiterPermit};
use super::json::error_response;
use super::memory_budget::MemoryBudget;
use crate::api::{self, VisibilityFilter};

/// Maximum number of bytes of an oversized request body that are read and discarded. A client that
/// is still sending would otherwise not read the error response.
pub(super) const REFUSED_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// Timeout for receiving a request body.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a form from an unauthenticated client, in bytes. Signed-in users have a higher
/// limit, because their forms can contain whole documents.
const FORM_BYTES_MAX: usize = 16 * 1024;

/// A request that has been read but not yet decoded.
pub(super) struct RawRequest {
    pub(super) requester: RequestCaller,
    pub(super) fields: Value,
    /// The memory permit for the request body.
    pub(super) body: Option<LimiterPermit>,
}

/// The caller of a request, with the means to authorize it.
#[derive(Clone)]
pub(super) struct RequestCaller {
    /// The key under which the request's resource use is limited.
    pub(super) limiter_key: LimiterKey,
    pub(super) caller: Arc<Caller>,
    pub(super) context: RequestContext,
    pub(super) sign_in: SignIn,
}

impl RequestCaller {
    /// Returns the visibility filter for the caller's current privileges.
    pub(super) fn visibility_filter(&self) -> VisibilityFilter {
        VisibilityFilter::new(self.sign_in.rights().policy(), self.caller.clone())
    }

    /// Returns whether the caller is still signed in.
    pub(super) fn is_still_signed_in(&self) -> bool {
        self.context.is_still_valid(&self.sign_in)
    }
}

/// Decodes a request's fields and authorizes the operation.
pub(super) fn decode_and_authorize<O: Operation>(
    fields: Value,
    requester: &RequestCaller,
) -> Result<O, ApiError> {
    let operation: O = serde_json::from_value(fields)
        .map_err(|error| malformed_request_error(&error, Outline::of::<O>()))?;
    let policy = requester.sign_in.rights().policy_for(&requester.caller);
    api::authorize_operation(&policy, &requester.caller, &operation)?;
    Ok(operation)
}

fn malformed_request_error(error: &serde_json::Error, outline: Outline) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("the request is invalid: {error}"))
        .hint(usage_hint(outline))
}

/// Reads a request's fields from the URL, the headers and the body. Fails before reading anything
/// unless the caller has the operation's privilege on at least one resource.
pub(super) async fn read_request(
    request: Request,
    outline: Outline,
    privilege: Privilege,
    budget: &MemoryBudget,
    sign_in: &SignIn,
) -> Result<RawRequest, ApiError> {
    let (mut parts, body) = request.into_parts();
    let context = parts.extensions.remove::<RequestContext>().ok_or_else(unidentified_error)?;
    let limiter_key = parts.extensions.remove::<LimiterKey>().ok_or_else(unidentified_error)?;
    let caller = require_caller(&context)?;
    let anywhere = privilege.on(Resource::Anywhere);
    api::authorize(&sign_in.rights().policy_for(&caller), &caller, anywhere)?;

    let from_url = url_fields(&mut parts).await?;
    let mut fields = Map::new();
    let mut permit = None;
    if outline.method.has_body() {
        let bytes;
        (bytes, permit) =
            read_body_with_timeout(body, outline.body_bytes_max, budget, limiter_key).await?;
        fields = parse_json_object(&bytes, outline)?;
    }
    for (name, value) in from_url {
        if fields.insert(name.clone(), Value::String(value)).is_some() {
            let message = format!("{name:?} is given in the URL and again in the body");
            return Err(ApiError::new(ErrorCode::BadRequest, message).hint(usage_hint(outline)));
        }
    }
    let requester = RequestCaller { limiter_key, caller, context, sign_in: sign_in.clone() };
    Ok(RawRequest { requester, fields: Value::Object(fields), body: permit })
}

/// Returns the error for a request that has not passed the authentication middleware.
pub(super) fn unidentified_error() -> ApiError {
    ApiError::new(ErrorCode::Internal, "the caller of this connection could not be identified")
}

/// Returns the authenticated caller.
///
/// # Errors
/// [`ErrorCode::Unauthenticated`] if there is none.
pub fn require_caller(context: &RequestContext) -> Result<Arc<Caller>, ApiError> {
    context.who.clone().map_err(|reason| unauthenticated_error(&reason))
}

/// Returns the error for an unauthenticated caller.
fn unauthenticated_error(reason: &UnauthenticatedReason) -> ApiError {
    let message = match reason {
        UnauthenticatedReason::Silent => "you are not signed in".to_owned(),
        UnauthenticatedReason::Refused(why) => why.to_string(),
    };
    let hint = "sign in at /sign-in, or send `Authorization: Bearer TOKEN` with a token that `peerage \
                token add` made";
    ApiError::new(ErrorCode::Unauthenticated, message).hint(hint)
}

/// Extracts the percent-decoded fields from the path, the query and the headers.
async fn url_fields(parts: &mut Parts) -> Result<Vec<(String, String)>, ApiError> {
    let Ok(path) = RawPathParams::from_request_parts(parts, &()).await else {
        return Err(ApiError::new(ErrorCode::BadRequest, "the path is not UTF-8 once decoded"));
    };
    let mut fields =
        Vec::from_iter(path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    for pair in parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode_query_part(name)?;
        let value = decode_query_part(value)?;
        if name == "passphrase" {
            let message = "a passphrase belongs in the body, because proxies log URLs";
            return Err(ApiError::new(ErrorCode::BadRequest, message));
        }
        if fields.iter().any(|(earlier, _)| *earlier == name) {
            let message = format!("{:?} is given twice in the URL", name);
            return Err(ApiError::new(ErrorCode::BadRequest, message));
        }
        fields.push((name, value));
    }
    for (header, field) in [("if-match", IF_MATCH), ("last-event-id", LAST_EVENT_ID)] {
        if let Some(value) = parts.headers.get(header) {
            let text = value.to_str().map_err(|_| {
                ApiError::new(ErrorCode::BadRequest, format!("the header {header} is not ASCII"))
            })?;
            // Strip the ETag's quotes, and the `W/` prefix that a proxy can add to mark it as weak.
            let text = text.strip_prefix("W/").unwrap_or(text).trim_matches('"');
            fields.push((field.to_owned(), text.to_owned()));
        }
    }
    Ok(fields)
}

/// Decodes `%41` and `+` in a query.
fn decode_query_part(text: &str) -> Result<String, ApiError> {
    text::url_decoded(text).ok_or_else(|| {
        ApiError::new(
            ErrorCode::BadRequest,
            format!("{text:?} in the query is not percent-encoded"),
        )
        .hint("write a percent sign as %25, and other bytes as UTF-8")
    })
}

/// Middleware that charges web UI forms and pages to the same memory budget as API bodies. A form
/// is read before its handler runs, and a page is counted until it has been sent.
pub(super) async fn limit_page_memory(
    State(budget): State<MemoryBudget>,
    request: Request,
    next: Next,
) -> Response {
    let (parts, body) = request.into_parts();
    let Some(limiter_key) = parts.extensions.get::<LimiterKey>().copied() else {
        return error_response(&unidentified_error());
    };
    let response = if parts.method == axum::http::Method::POST {
        let is_signed_in =
            parts.extensions.get::<RequestContext>().is_some_and(|context| context.who.is_ok());
        let bytes_max = if is_signed_in { BODY_BYTES_MAX } else { FORM_BYTES_MAX };
        match read_body_with_timeout(body, bytes_max, &budget, limiter_key).await {
            // Hold the form's permit until the handler returns.
            Ok((bytes, _permit)) => next.run(Request::from_parts(parts, Body::from(bytes))).await,
            Err(error) => return error_response(&error),
        }
    } else {
        next.run(Request::from_parts(parts, body)).await
    };
    let kind = response.headers().get(CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
        return response;
    }
    let (head, body) = response.into_parts();
    let counted = match body.collect().await {
        Ok(page) => budget.buffered_body(limiter_key, page.to_bytes().into()),
        Err(error) => Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    };
    match counted {
        Ok(body) => Response::from_parts(head, body),
        Err(error) => error_response(&error),
    }
}

/// Reads a whole body within the size limit and the timeout, and returns it with its memory permit.
pub(super) async fn read_body_with_timeout(
    body: Body,
    bytes_max: usize,
    budget: &MemoryBudget,
    limiter_key: LimiterKey,
) -> Result<(Vec<u8>, Option<LimiterPermit>), ApiError> {
    let reading = timeout(BODY_TIMEOUT, read_body(body, bytes_max, budget, limiter_key));
    reading.await.map_err(|_| {
        let seconds = BODY_TIMEOUT.as_secs();
        let message = format!("the body did not arrive within {seconds} s");
        let hint = "send exactly as many bytes as Content-Length states, or the final chunk";
        ApiError::new(ErrorCode::BadRequest, message).hint(hint)
    })?
}

async fn read_body(
    mut body: Body,
    bytes_max: usize,
    budget: &MemoryBudget,
    limiter_key: LimiterKey,
) -> Result<(Vec<u8>, Option<LimiterPermit>), ApiError> {
    let mut bytes = Vec::new();
    let mut length = 0;
    // If the budget is exhausted, discard the rest of the body, so that the client gets to read the
    // error.
    let mut permit: Option<LimiterPermit> = None;
    let mut refused = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            ApiError::new(ErrorCode::BadRequest, format!("the request body is incomplete: {error}"))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > bytes_max || refused.is_some() {
            (bytes, permit) = (Vec::new(), None);
        } else if let Err(error) = reserve_more_memory(&mut permit, budget, limiter_key, data.len())
        {
            refused = Some(error);
        } else {
            bytes.extend_from_slice(&data);
        }
        if length > bytes_max + REFUSED_BYTES_MAX {
            break;
        }
    }
    if length > bytes_max {
        let message = format!("the request body exceeds the limit of {bytes_max} bytes");
        return Err(ApiError::new(ErrorCode::TooLarge, message).hint("send it in smaller parts"));
    }
    match refused {
        Some(error) => Err(error),
        None => Ok((bytes, permit)),
    }
}

fn reserve_more_memory(
    permit: &mut Option<LimiterPermit>,
    budget: &MemoryBudget,
    limiter_key: LimiterKey,
    more: usize,
) -> Result<(), ApiError> {
    match permit {
        Some(permit) => budget.grow_reservation(permit, more),
        None => budget.try_reserve(limiter_key, more).map(|taken| *permit = Some(taken)),
    }
}

/// Parses the body as a JSON object, which is empty for an empty body. Rejects values that parsing
/// would alter.
fn parse_json_object(body: &[u8], outline: Outline) -> Result<Map<String, Value>, ApiError> {
    let bad_request =
        |message: String| ApiError::new(ErrorCode::BadRequest, message).hint(usage_hint(outline));
    let text = std::str::from_utf8(body)
        .map_err(|error| bad_request(format!("the body is not JSON: it is not UTF-8: {error}")))?;
    let text = text::strip_bom(text);
    if text.is_empty() {
        return Ok(Map::new());
    }
    match values::parse_json_strict(text) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(bad_request("the body is not a JSON object".to_owned())),
        Err(JsonInputError::Malformed(error)) => {
            Err(bad_request(format!("the body is not JSON: {error}")))
        }
        Err(twice @ JsonInputError::Twice(_)) => Err(bad_request(twice.to_string())),
        Err(JsonInputError::Altered(altered)) => {
            let hint = altered.hint();
            Err(ApiError::new(ErrorCode::BadRequest, altered.to_string()).hint(hint))
        }
    }
}

fn usage_hint(outline: Outline) -> String {
    let what = match outline.method {
        Method::Post | Method::Patch => "expects one JSON object in its body",
        Method::Get | Method::Delete => "accepts parameters only in the URL",
    };
    format!("{} {ROOT}{} {what}", outline.method.name(), outline.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_is_decoded_only_once() {
        assert_eq!(decode_query_part("a%2Fb+c%2520").unwrap(), "a/b c%20");
        assert_eq!(decode_query_part("%C3%A9").unwrap(), "é");
        for broken in ["%", "%4", "%zz", "%ff", "%+1"] {
            assert_eq!(
                decode_query_part(broken).unwrap_err().code,
                ErrorCode::BadRequest,
                "{broken}"
            );
        }
    }
}
