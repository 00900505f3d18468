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
use peerage_api::values::SentError;
use peerage_api::{
    ApiError, BODY_BYTES_MAX, ErrorCode, IF_MATCH, LAST_EVENT_ID, Method, Operation, Outline, ROOT,
    text, values,
};
use peerage_model::access::{Caller, Resource};
use peerage_services::access::{Asking, SignIn, Stranger};
use serde_json::{Map, Value};
use tokio::time::timeout;

use super::json::refused;
use super::places::{Holder, Place};
use super::room::Room;
use crate::api::{self, Sight};

/// How many bytes of an oversized body are read and discarded, so that the client gets to read the
/// error.
pub(super) const REFUSED_BYTES_MAX: usize = 8 * BODY_BYTES_MAX;

/// Timeout for receiving a request body.
const BODY_MAX: Duration = Duration::from_secs(30);

/// Maximum size of a form from an unauthenticated client, in bytes. Signed-in users may send whole
/// documents.
const FORM_BYTES_MAX: usize = 16 * 1024;

/// A request that has been read but not yet decoded.
pub(super) struct Received {
    pub(super) by: By,
    pub(super) fields: Value,
    /// The memory permit for the request body.
    pub(super) body: Option<Place>,
}

/// The caller of a request, with the means to authorize it.
#[derive(Clone)]
pub(super) struct By {
    /// The key under which the request's resource use is limited.
    pub(super) holder: Holder,
    pub(super) caller: Arc<Caller>,
    pub(super) asking: Asking,
    pub(super) sign_in: SignIn,
}

impl By {
    /// Returns the visibility filter for the caller's current privileges.
    pub(super) fn sight(&self) -> Sight {
        Sight::new(self.sign_in.rights().policy(), self.caller.clone())
    }

    /// Returns whether the caller is still signed in.
    pub(super) fn still_holds(&self) -> bool {
        self.asking.still_holds(&self.sign_in)
    }
}

/// Decodes a request's fields and authorizes the operation.
pub(super) fn decode<O: Operation>(fields: Value, by: &By) -> Result<O, ApiError> {
    let operation: O =
        serde_json::from_value(fields).map_err(|error| malformed(&error, Outline::of::<O>()))?;
    api::admit_operation(&by.sign_in.rights().policy_for(&by.caller), &by.caller, &operation)?;
    Ok(operation)
}

fn malformed(error: &serde_json::Error, outline: Outline) -> ApiError {
    ApiError::new(ErrorCode::BadRequest, format!("the request is invalid: {error}"))
        .hint(usage(outline))
}

/// Reads a request's fields from the URL, the headers and the body. Reads nothing if the caller
/// lacks the operation's privilege on every resource.
pub(super) async fn receive(
    request: Request,
    outline: Outline,
    room: &Room,
    sign_in: &SignIn,
) -> Result<Received, ApiError> {
    let (mut parts, body) = request.into_parts();
    let extensions = (parts.extensions.remove::<Asking>(), parts.extensions.remove::<Holder>());
    let (Some(asking), Some(holder)) = extensions else {
        return Err(ApiError::new(ErrorCode::Internal, "a connection came without its caller"));
    };
    let caller = signed_in(&asking)?;
    let anywhere = outline.verb.on(Resource::Anywhere);
    api::admit(&sign_in.rights().policy_for(&caller), &caller, anywhere)?;
    let from_url = url_fields(&mut parts).await?;
    let (mut fields, mut place) = (Map::new(), None);
    if outline.method.has_body() {
        let (bytes, taken) = arrived(body, outline.body_bytes_max, room, holder).await?;
        (fields, place) = (object(&bytes, outline)?, taken);
    }
    for (name, value) in from_url {
        if fields.insert(name.clone(), Value::String(value)).is_some() {
            let message = format!("{name:?} is given in the URL and again in the body");
            return Err(ApiError::new(ErrorCode::BadRequest, message).hint(usage(outline)));
        }
    }
    let by = By { holder, caller, asking, sign_in: sign_in.clone() };
    Ok(Received { by, fields: Value::Object(fields), body: place })
}

/// Returns the authenticated caller.
///
/// # Errors
/// [`ErrorCode::Unauthenticated`] if there is none.
pub fn signed_in(asking: &Asking) -> Result<Arc<Caller>, ApiError> {
    asking.who.clone().map_err(|stranger| unknown(&stranger))
}

/// Returns the error for an unauthenticated caller.
fn unknown(stranger: &Stranger) -> ApiError {
    let message = match stranger {
        Stranger::Silent => "you are not signed in".to_owned(),
        Stranger::Refused(why) => why.to_string(),
    };
    let hint = "sign in at /sign-in, or send `Authorization: Bearer TOKEN` with a token that `peerage \
                token create` made";
    ApiError::new(ErrorCode::Unauthenticated, message).hint(hint)
}

/// Extracts the percent-decoded fields from the path, the query and the headers.
async fn url_fields(parts: &mut Parts) -> Result<Vec<(String, String)>, ApiError> {
    let mut fields = Vec::new();
    if let Ok(path) = RawPathParams::from_request_parts(parts, &()).await {
        fields.extend(path.iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    } else {
        return Err(ApiError::new(ErrorCode::BadRequest, "the path is not UTF-8 once decoded"));
    }
    for pair in parts.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let field = (query_text(name)?, query_text(value)?);
        if fields.iter().any(|(name, _)| *name == field.0) {
            let message = format!("{:?} is given twice in the URL", field.0);
            return Err(ApiError::new(ErrorCode::BadRequest, message));
        }
        fields.push(field);
    }
    for (header, field) in [("if-match", IF_MATCH), ("last-event-id", LAST_EVENT_ID)] {
        if let Some(value) = parts.headers.get(header) {
            let text = value.to_str().map_err(|_| {
                ApiError::new(ErrorCode::BadRequest, format!("the header {header} is not ASCII"))
            })?;
            // An ETag is quoted, and a proxy may have marked it as weak.
            let text = text.strip_prefix("W/").unwrap_or(text).trim_matches('"');
            fields.push((field.to_owned(), text.to_owned()));
        }
    }
    Ok(fields)
}

/// Decodes `%41` and `+` in a query.
fn query_text(text: &str) -> Result<String, ApiError> {
    let malformed = || {
        ApiError::new(
            ErrorCode::BadRequest,
            format!("{text:?} in the query is not percent-encoded"),
        )
        .hint("write a percent sign as %25, and other bytes as UTF-8")
    };
    text::url_decoded(text).ok_or_else(malformed)
}

/// Middleware that charges web UI forms and pages to the same memory budget as API bodies. A form
/// is read before its handler runs, and a page is counted until it has been sent.
pub(super) async fn page_within_bounds(
    State(room): State<Room>,
    request: Request,
    next: Next,
) -> Response {
    let (parts, body) = request.into_parts();
    let Some(holder) = parts.extensions.get::<Holder>().copied() else {
        return refused(&ApiError::new(
            ErrorCode::Internal,
            "a connection came without its caller",
        ));
    };
    let response = if parts.method == axum::http::Method::POST {
        let is_known = parts.extensions.get::<Asking>().is_some_and(|asking| asking.who.is_ok());
        let most = if is_known { BODY_BYTES_MAX } else { FORM_BYTES_MAX };
        match arrived(body, most, &room, holder).await {
            // Hold the form's permit until the handler returns.
            Ok((bytes, _place)) => next.run(Request::from_parts(parts, Body::from(bytes))).await,
            Err(error) => return refused(&error),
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
        Ok(page) => room.whole(holder, page.to_bytes().into()),
        Err(error) => Err(ApiError::new(ErrorCode::Internal, error.to_string())),
    };
    match counted {
        Ok(body) => Response::from_parts(head, body),
        Err(error) => refused(&error),
    }
}

/// Reads a whole body within the size limit and the timeout, and returns it with its memory permit.
async fn arrived(
    body: Body,
    most: usize,
    room: &Room,
    holder: Holder,
) -> Result<(Vec<u8>, Option<Place>), ApiError> {
    timeout(BODY_MAX, read(body, most, room, holder)).await.unwrap_or_else(|_| {
        let seconds = BODY_MAX.as_secs();
        let message = format!("the body did not arrive within {seconds} s");
        let hint = "send as many bytes as Content-Length says, or the last chunk";
        Err(ApiError::new(ErrorCode::BadRequest, message).hint(hint))
    })
}

async fn read(
    mut body: Body,
    most: usize,
    room: &Room,
    holder: Holder,
) -> Result<(Vec<u8>, Option<Place>), ApiError> {
    let mut bytes = Vec::new();
    let mut length = 0;
    // If the budget is exhausted, discard the rest of the body, so that the client gets to read the
    // error.
    let mut place: Option<Place> = None;
    let mut refused = None;
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| {
            ApiError::new(ErrorCode::BadRequest, format!("the body broke off: {error}"))
        })?;
        let Ok(data) = frame.into_data() else { continue };
        length += data.len();
        if length > most || refused.is_some() {
            (bytes, place) = (Vec::new(), None);
        } else if let Err(error) = grow(&mut place, room, holder, data.len()) {
            refused = Some(error);
        } else {
            bytes.extend_from_slice(&data);
        }
        if length > most + REFUSED_BYTES_MAX {
            break;
        }
    }
    if length > most {
        let message = format!("the body has more than the {most} bytes that are allowed");
        return Err(ApiError::new(ErrorCode::TooLarge, message).hint("send it in smaller parts"));
    }
    match refused {
        Some(error) => Err(error),
        None => Ok((bytes, place)),
    }
}

fn grow(
    place: &mut Option<Place>,
    room: &Room,
    holder: Holder,
    more: usize,
) -> Result<(), ApiError> {
    match place {
        Some(place) => room.grow(place, more),
        None => room.take(holder, more).map(|taken| *place = Some(taken)),
    }
}

/// Parses the body as a JSON object, which is empty for an empty body. Rejects values that parsing
/// would alter.
fn object(body: &[u8], outline: Outline) -> Result<Map<String, Value>, ApiError> {
    let wrong =
        |message: String| ApiError::new(ErrorCode::BadRequest, message).hint(usage(outline));
    let text = std::str::from_utf8(body)
        .map_err(|error| wrong(format!("the body is not JSON: it is not UTF-8: {error}")))?;
    let text = text::without_mark(text);
    if text.is_empty() {
        return Ok(Map::new());
    }
    match values::sent(text) {
        Ok(Value::Object(fields)) => Ok(fields),
        Ok(_) => Err(wrong("the body is not a JSON object".to_owned())),
        Err(SentError::Malformed(error)) => Err(wrong(format!("the body is not JSON: {error}"))),
        Err(twice @ SentError::Twice(_)) => Err(wrong(twice.to_string())),
        Err(SentError::Altered(altered)) => {
            let hint = altered.hint();
            Err(ApiError::new(ErrorCode::BadRequest, altered.to_string()).hint(hint))
        }
    }
}

fn usage(outline: Outline) -> String {
    let what = match outline.method {
        Method::Post | Method::Patch => "takes one JSON object in its body",
        Method::Get | Method::Delete => "takes all it needs from the URL",
    };
    format!("{} {ROOT}{} {what}", outline.method.name(), outline.path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_decoded_once() {
        assert_eq!(query_text("a%2Fb+c%2520").unwrap(), "a/b c%20");
        assert_eq!(query_text("%C3%A9").unwrap(), "é");
        for broken in ["%", "%4", "%zz", "%ff", "%+1"] {
            assert_eq!(query_text(broken).unwrap_err().code, ErrorCode::BadRequest, "{broken}");
        }
    }
}
