//! Authentication middleware. Identifies the caller from the connection, a bearer token or a
//! session ticket before the request body is read.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{
    ACCEPT, AUTHORIZATION, CACHE_CONTROL, COOKIE, HeaderValue, SET_COOKIE, USER_AGENT,
};
use axum::http::{HeaderMap, HeaderName};
use axum::middleware::Next;
use axum::response::Response;
use peerage_access::{
    ClientInfo, IssuedTicket, RequestContext, SignIn, SignInError, UnauthenticatedReason,
};
use peerage_access_proto::{COOKIE_NAME, TOKEN_PREFIX};

use super::peer::{Peer, PeerIdentity};

/// Header that marks an automatic page refresh, as opposed to user activity.
const REFRESH: &str = "x-refresh";

/// Middleware that authenticates the caller. Adds [`RequestContext`] and the client's
/// [`LimiterKey`](super::fair_limiter::LimiterKey) to the request's extensions, and a renewed
/// session cookie to the response.
pub(super) async fn identify_caller(
    State(sign_in): State<SignIn>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(peer) = request.extensions_mut().remove::<Peer>() else {
        // The listener attached no information about the client. Pass the request on; it is
        // rejected when it is parsed.
        return next.run(request).await;
    };
    let node_cookie = node_cookie_name(&sign_in);
    let (context, renewed) = match peer.identity {
        PeerIdentity::Known(caller) => (RequestContext::authenticated(caller), None),
        PeerIdentity::Web(address) => {
            authenticate(&sign_in, address, request.headers(), &node_cookie)
        }
    };

    let has_node_session = context.ticket.is_some()
        && context.ticket.as_deref() == cookie_value(request.headers(), &node_cookie);
    request.extensions_mut().insert(context);
    request.extensions_mut().insert(peer.limiter_key);
    let mut response = next.run(request).await;

    // Do not add the ticket to a cacheable response: a shared cache could serve it to other users.
    let headers = response.headers();
    let may_renew = !headers.contains_key(SET_COOKIE) && !headers.contains_key(CACHE_CONTROL);
    let renewed = if may_renew { renewed } else { None };
    if let Some(renewed) = &renewed {
        response.headers_mut().append(SET_COOKIE, session_cookie(renewed));
    }
    // Behind a load balancer, a renewal must not leave a cookie for each node.
    if renewed.is_none() || has_node_session {
        copy_session_cookie(response.headers_mut(), &node_cookie);
    }
    response
}

/// Returns the name of this node's own session cookie.
///
/// Browsers share cookies among all ports of a host, so nodes that are opened through SSH tunnels
/// overwrite each other's [`COOKIE_NAME`]. That cookie is still needed for nodes behind one load
/// balancer, which share a session.
fn node_cookie_name(sign_in: &SignIn) -> String {
    format!("{COOKIE_NAME}-{}", sign_in.rights().policy().me.short())
}

/// If a response sets or deletes the session cookie, does the same for the cookie `name`.
fn copy_session_cookie(headers: &mut HeaderMap, name: &str) {
    let cookies = headers.get_all(SET_COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let value_and_attributes = cookies
        .filter_map(|cookie| cookie.strip_prefix(COOKIE_NAME)?.strip_prefix('='))
        .next_back();
    if let Some(rest) = value_and_attributes
        && let Ok(copy) = HeaderValue::try_from(format!("{name}={rest}"))
    {
        headers.append(SET_COOKIE, copy);
    }
}

fn authenticate(
    sign_in: &SignIn,
    address: IpAddr,
    headers: &HeaderMap,
    node_cookie: &str,
) -> (RequestContext, Option<IssuedTicket>) {
    let from = ClientInfo { address, browser: header_text(headers, USER_AGENT).map(str::to_owned) };
    let mut tickets = [node_cookie, COOKIE_NAME]
        .into_iter()
        .filter_map(|name| cookie_value(headers, name))
        .peekable();

    // A peerage token takes precedence over a cookie. Any other may be a proxy's own, and only
    // serves to explain the refusal if there is no cookie.
    let mut token = bearer_tokens(headers).find(|token| token.starts_with(TOKEN_PREFIX));
    if token.is_none() && tickets.peek().is_none() {
        token = bearer_tokens(headers).next();
    }
    if let Some(token) = token {
        let who = sign_in.by_token(token).map(Arc::new).map_err(UnauthenticatedReason::Refused);
        return (RequestContext { who, from: Some(from), ticket: None }, None);
    }

    // Event streams and automatic refreshes do not count as user activity.
    let is_event_stream =
        header_text(headers, ACCEPT).is_some_and(|accept| accept.contains("text/event-stream"));
    let is_active = !is_event_stream && !headers.contains_key(REFRESH);
    let mut first_error = None;
    for ticket in tickets {
        match sign_in.by_ticket(ticket, &from, is_active) {
            Ok(recognised) => {
                let who = Ok(Arc::new(recognised.caller));
                let ticket = Some(ticket.into());
                return (RequestContext { who, from: Some(from), ticket }, recognised.renewed);
            }
            Err(error) => drop(first_error.get_or_insert(SignInError::Ticket(error))),
        }
    }
    let who =
        Err(first_error.map_or(UnauthenticatedReason::Silent, UnauthenticatedReason::Refused));
    (RequestContext { who, from: Some(from), ticket: None }, None)
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok())
}

fn bearer_tokens(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    headers
        .get_all(AUTHORIZATION)
        .into_iter()
        .filter_map(|header| bearer_token(header.to_str().ok()?))
}

fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Returns the value of the cookie named `cookie_name`.
pub fn cookie_value<'h>(headers: &'h HeaderMap, cookie_name: &str) -> Option<&'h str> {
    // Split before decoding: another program's cookie on the same host need not be ASCII.
    let cookies = headers
        .get_all(COOKIE)
        .into_iter()
        .flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let mut pairs = cookies.filter_map(|pair| str::from_utf8(pair).ok()?.split_once('='));
    pairs.find(|(name, _)| name.trim() == cookie_name).map(|(_, value)| value.trim())
}

/// Returns the `Set-Cookie` value that stores a session ticket.
pub fn session_cookie(signed_in: &IssuedTicket) -> HeaderValue {
    let attributes = "Path=/; Secure; HttpOnly; SameSite=Lax";
    let text = format!("{COOKIE_NAME}={}; {attributes}", signed_in.ticket);
    HeaderValue::try_from(text).expect("a ticket is base64")
}

/// Returns the `Set-Cookie` value that deletes the session ticket.
pub fn expired_session_cookie() -> HeaderValue {
    let text = format!("{COOKIE_NAME}=; Path=/; Secure; HttpOnly; SameSite=Lax; Max-Age=0");
    HeaderValue::try_from(text).expect("it is ASCII")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_found_among_other_cookies() {
        let mut headers = HeaderMap::new();
        headers.append(COOKIE, HeaderValue::from_static("a=1; __Host-peerage=abc; b=2"));
        assert_eq!(cookie_value(&headers, COOKIE_NAME), Some("abc"));
        assert_eq!(bearer_token("bearer peerage_x"), Some("peerage_x"));
        assert_eq!(bearer_token("Basic x"), None);
    }
}
