//! The state of one sign-in while the browser is at the provider.
//!
//! It lives only in a cookie, so any node can finish what another began. The state, the nonce and
//! the PKCE verifier are hashes of the whole flow, including a random seed. A cookie that was
//! altered therefore matches neither the callback, nor the code, nor the ID token.

use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_types::hash::sha256;
use peerage_types::id::SessionId;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// How long a user has to sign in at the provider.
pub const FLOW_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// Returns the redirect address of a realm for the web UI at `origin`. Each realm has its own, so
/// that one provider cannot obtain another's codes (RFC 9700, section 4.4.2.2).
pub fn redirect_url(origin: &str, realm: &str) -> String {
    format!("{origin}/sign-in/{realm}/callback")
}

/// The query with which the provider returns the browser.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Callback {
    pub(super) state: String,
    pub(super) code: String,
    pub(super) iss: Option<String>,
    pub(super) error: Option<String>,
    pub(super) error_description: String,
}

/// A sign-in in progress. Does not implement `Debug`, because the seed is a credential.
#[derive(Serialize, Deserialize)]
pub struct Flow {
    seed: String,
    pub(crate) realm: String,
    pub(crate) redirect_url: String,
    /// When it began, in Unix milliseconds.
    pub begun_ms: u64,
    /// The page to open afterwards.
    pub to: String,
}

impl Flow {
    /// Begins a sign-in.
    pub fn new(realm: &str, redirect_url: String, to: &str, now_ms: u64) -> Self {
        let seed = BASE64URL_NOPAD.encode(&rand::random::<[u8; 32]>());
        Self { seed, realm: realm.to_owned(), redirect_url, begun_ms: now_ms, to: to.to_owned() }
    }

    /// Parses the value of a cookie.
    pub fn from_cookie(value: &str) -> Option<Self> {
        let json = BASE64URL_NOPAD.decode(value.as_bytes()).ok()?;
        serde_json::from_slice(&json).ok()
    }

    /// Returns the value of the cookie.
    pub fn to_cookie(&self) -> String {
        BASE64URL_NOPAD.encode(json!(self).to_string().as_bytes())
    }

    /// Whether this is the flow that a callback to `realm` continues, and it has not expired.
    pub fn expects(&self, realm: &str, callback: &Callback, now_ms: u64) -> bool {
        self.realm == realm
            && callback.state == self.state()
            && now_ms.abs_diff(self.begun_ms) < FLOW_LIFETIME.as_millis() as u64
    }

    pub(crate) fn state(&self) -> String {
        BASE64URL_NOPAD.encode(&self.derive("state"))
    }

    pub(super) fn nonce(&self) -> String {
        BASE64URL_NOPAD.encode(&self.derive("nonce"))
    }

    pub(super) fn verifier(&self) -> String {
        BASE64URL_NOPAD.encode(&self.derive("verifier"))
    }

    pub(super) fn challenge(&self) -> String {
        BASE64URL_NOPAD.encode(&sha256(&[self.verifier().as_bytes()]))
    }

    /// Returns the ID of the one session that the flow can begin, even if a provider accepts a code
    /// twice.
    pub(crate) fn session(&self) -> SessionId {
        SessionId(*self.derive("session").first_chunk().expect("a hash is longer than an ID"))
    }

    /// Hashes the whole flow, so that each purpose gets a value of its own.
    fn derive(&self, purpose: &str) -> [u8; 32] {
        sha256(&[json!([purpose, self]).to_string().as_bytes()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flow_matches_only_its_own_callback_and_only_unaltered() {
        let flow = Flow::new("sso", String::new(), "/", 0);
        let callback = Callback { state: flow.state(), ..Callback::default() };
        let copy = Flow::from_cookie(&flow.to_cookie()).unwrap();
        let late_ms = FLOW_LIFETIME.as_millis() as u64;
        assert!(copy.expects("sso", &callback, late_ms - 1));
        assert!(!copy.expects("sso", &callback, late_ms) && !copy.expects("other", &callback, 0));
        let extended = Flow { begun_ms: late_ms, ..copy };
        assert!(!extended.expects("sso", &callback, late_ms));
        assert!(extended.nonce() != flow.nonce() && extended.verifier() != flow.verifier());
    }
}
