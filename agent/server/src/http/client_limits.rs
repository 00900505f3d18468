//! The limits on memory for a router that does its own authentication.

use axum::body::Body;
use axum::http::header::USER_AGENT;
use axum::http::request::Parts;
use peerage_access::ClientInfo;
use peerage_api::ApiResult;

use super::fair_limiter::LimiterKey;
use super::memory_budget::MemoryBudget;
use super::peer::{Peer, PeerIdentity};
use super::request::{read_body_with_timeout, unidentified_error};

/// The memory budget of one HTTPS listener.
#[derive(Clone)]
pub struct ClientLimits(MemoryBudget);

/// The client of one request.
pub struct LimitedClient {
    /// Its address and its program.
    pub info: ClientInfo,
    key: LimiterKey,
    budget: MemoryBudget,
}

impl Default for ClientLimits {
    fn default() -> Self {
        Self(MemoryBudget::new())
    }
}

impl ClientLimits {
    /// Returns the client of a request.
    ///
    /// # Errors
    /// The request has not come through [`serve_web`](super::serve_web).
    pub fn client(&self, request: &Parts) -> ApiResult<LimitedClient> {
        let Some(Peer { limiter_key, identity: PeerIdentity::Web(address) }) =
            request.extensions.get()
        else {
            return Err(unidentified_error());
        };
        let browser = request.headers.get(USER_AGENT).and_then(|name| name.to_str().ok());
        let info = ClientInfo { address: *address, browser: browser.map(str::to_owned) };
        Ok(LimitedClient { info, key: *limiter_key, budget: self.0.clone() })
    }
}

impl LimitedClient {
    /// Reads a whole body. Its memory is counted until the second value is dropped.
    ///
    /// # Errors
    /// It is too large or too slow, or the client has used up its budget.
    pub async fn read_body(
        &self,
        body: Body,
        bytes_max: usize,
    ) -> ApiResult<(Vec<u8>, impl Send + use<>)> {
        read_body_with_timeout(body, bytes_max, &self.budget, self.key).await
    }

    /// Returns a response body that is counted until it has been sent.
    ///
    /// # Errors
    /// The client has used up its budget.
    pub fn counted_body(&self, bytes: Vec<u8>) -> ApiResult<Body> {
        self.budget.buffered_body(self.key, bytes)
    }
}
