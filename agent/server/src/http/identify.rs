//! Authentication middleware. Identifies the caller from the connection, a bearer token or a
//! session ticket before the request body is read.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::http::header::{
    ACCEPT, AUTHORIZATION, CACHE_CONTROL, COOKIE, HeaderValue, SET_COOKIE, USER_AGENT,
};
use axum::middleware::Next;
use axum::response::Response;
use peerage_model::access::COOKIE_NAME;
use peerage_services::access::{
    ClientInfo, IssuedTicket, RequestContext, SignIn, SignInError, UnauthenticatedReason,
};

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
    let (context, client, renewed) = match peer.identity {
        PeerIdentity::Known(caller) => {
            (RequestContext::authenticated(caller), peer.limiter_key, None)
        }
        PeerIdentity::Web(address) => {
            let (context, renewed) = authenticate(&sign_in, address, request.headers());
            (context, peer.limiter_key, renewed)
        }
    };
    request.extensions_mut().insert(context);
    request.extensions_mut().insert(client);
    let mut response = next.run(request).await;
    // Do not add the ticket to a cacheable response: a shared cache could serve it to other users.
    let has = |name| response.headers().contains_key(name);
    if let Some(renewed) = renewed.filter(|_| !has(SET_COOKIE) && !has(CACHE_CONTROL)) {
        response.headers_mut().append(SET_COOKIE, session_cookie(&renewed));
    }
    response
}

fn authenticate(
    sign_in: &SignIn,
    address: IpAddr,
    headers: &HeaderMap,
) -> (RequestContext, Option<IssuedTicket>) {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let from = ClientInfo { address, browser: text(USER_AGENT).map(str::to_owned) };
    let refused = |why: SignInError| Err(UnauthenticatedReason::Refused(why));
    // A bearer token takes precedence over a cookie.
    if let Some(token) = text(AUTHORIZATION).and_then(bearer_token) {
        let who = sign_in.by_token(token).map(Arc::new).or_else(refused);
        return (RequestContext { who, from: Some(from), ticket: None }, None);
    }
    let Some(ticket) = session_ticket(headers) else {
        return (
            RequestContext {
                who: Err(UnauthenticatedReason::Silent),
                from: Some(from),
                ticket: None,
            },
            None,
        );
    };
    // Event streams and automatic refreshes do not count as user activity.
    let follows = text(ACCEPT).is_some_and(|accept| accept.contains("text/event-stream"));
    let is_active = !follows && !headers.contains_key(REFRESH);
    match sign_in.by_ticket(ticket, &from, is_active) {
        Ok(recognised) => {
            let who = Ok(Arc::new(recognised.caller));
            (
                RequestContext { who, from: Some(from), ticket: Some(ticket.into()) },
                recognised.renewed,
            )
        }
        Err(error) => {
            let who = refused(SignInError::Ticket(error));
            (RequestContext { who, from: Some(from), ticket: None }, None)
        }
    }
}

fn bearer_token(authorization: &str) -> Option<&str> {
    let (scheme, token) = authorization.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

fn session_ticket(headers: &HeaderMap) -> Option<&str> {
    cookie_value(headers, COOKIE_NAME)
}

/// Returns the value of the cookie named `cookie_name`.
pub fn cookie_value<'h>(headers: &'h HeaderMap, cookie_name: &str) -> Option<&'h str> {
    let cookies = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let mut pairs =
        cookies.flat_map(|line| line.split(';')).filter_map(|pair| pair.split_once('='));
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
        assert_eq!(session_ticket(&headers), Some("abc"));
        assert_eq!(bearer_token("bearer peerage_x"), Some("peerage_x"));
        assert_eq!(bearer_token("Basic x"), None);
    }
}
