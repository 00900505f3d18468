//! The opening handshake of a WebSocket (RFC 6455, section 4), on hyper's types.

use hyper::header::{
    CONNECTION, HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

const VERSION: &str = "13";

/// Returns the headers with which a client asks for a WebSocket.
pub fn request_headers() -> HeaderMap {
    let mut headers = upgrade_headers();
    headers.insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static(VERSION));
    headers.insert(SEC_WEBSOCKET_KEY, generate_key().try_into().expect("a key is base64"));
    headers
}

/// Returns the headers that accept a request, or `None` if it does not ask for a WebSocket.
pub fn response_headers(request: &HeaderMap) -> Option<HeaderMap> {
    if !request.get(UPGRADE)?.as_bytes().eq_ignore_ascii_case(b"websocket")
        || request.get(SEC_WEBSOCKET_VERSION)? != VERSION
    {
        return None;
    }
    let mut headers = upgrade_headers();
    let accept = derive_accept_key(request.get(SEC_WEBSOCKET_KEY)?.as_bytes());
    headers.insert(SEC_WEBSOCKET_ACCEPT, accept.try_into().ok()?);
    Some(headers)
}

fn upgrade_headers() -> HeaderMap {
    HeaderMap::from_iter([
        (CONNECTION, HeaderValue::from_static("Upgrade")),
        (UPGRADE, HeaderValue::from_static("websocket")),
    ])
}
