//! The HTTP layer of the ACME client: directory, nonces, retries and timeouts.

use std::time::Duration;

use bytes::Bytes;
use hyper::Response;
use peerage_egress::http::retry_after;
use peerage_egress::{ConnectionError, Session};
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{AccountKey, AcmeError};

/// Timeout for one response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of attempts for a request whose nonce the CA rejects.
const NONCE_ATTEMPTS_MAX: usize = 20;

/// Upper bound for `Retry-After`. No known CA's rate limit takes longer to allow another order.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(48 * 3600);

/// The ACME directory object (RFC 8555, section 7.1.1).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Directory {
    new_nonce: String,
    pub(super) new_account: String,
    pub(super) new_order: String,
    pub(super) revoke_cert: String,
    /// URL for account key rollover.
    pub key_change: Option<String>,
    /// Base URL for renewal information.
    pub renewal_info: Option<String>,
    /// Metadata about the CA.
    #[serde(default)]
    pub meta: Meta,
}

/// The metadata in an ACME directory.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Meta {
    /// URL of the terms of service.
    pub terms_of_service: Option<String>,
    /// The CA's domain names for CAA records.
    pub caa_identities: Vec<String>,
    /// Whether a new account needs an external account binding.
    pub external_account_required: bool,
}

/// A session with a CA. Every request can fail with an [`AcmeError`].
pub struct Client {
    /// The CA's directory.
    pub directory: Directory,
    /// The key that signs requests.
    pub key: AccountKey,
    /// The URL of the key's account.
    pub account: Option<String>,
    session: Session,
    nonce: Option<String>,
}

/// A successful response.
pub(super) struct AcmeResponse(pub(super) Response<Bytes>);

impl Client {
    /// Creates a client by fetching the directory at `url`.
    pub async fn open(session: Session, url: &str, key: AccountKey) -> Result<Self, AcmeError> {
        let directory = Directory::default();
        let mut client = Self { directory, key, account: None, session, nonce: None };
        let response = client.exchange("GET", url, None).await;
        if let Err(error @ ConnectionError::UnknownIssuer(_)) = response {
            return Err(AcmeError::Untrusted(error.to_string()));
        }
        client.directory = client.check_response(response)?.parse_json()?;
        Ok(client)
    }

    /// Sends a signed request. Retries if the nonce is rejected, and once if there is no response,
    /// because the CA may have just closed the connection.
    pub(super) async fn post_signed(
        &mut self,
        url: &str,
        payload: &Value,
    ) -> Result<AcmeResponse, AcmeError> {
        let mut was_unanswered = false;
        for _ in 1..NONCE_ATTEMPTS_MAX {
            match self.post_once(url, payload).await {
                Err(error) if error.is_problem("badNonce") => {}
                Err(AcmeError::Unanswered(_)) if !was_unanswered => was_unanswered = true,
                outcome => return outcome,
            }
        }
        self.post_once(url, payload).await
    }

    async fn post_once(&mut self, url: &str, payload: &Value) -> Result<AcmeResponse, AcmeError> {
        if self.nonce.is_none() {
            self.send_request("HEAD", &self.directory.new_nonce.clone(), None).await?;
        }
        let header = json!({"url": url, "nonce": self.nonce.take()});
        // A request to `newAccount` is identified by the key, and all others by the account URL.
        let account = self.account.as_deref().filter(|_| url != self.directory.new_account);
        self.send_request("POST", url, Some(self.key.sign_jws(header, account, payload))).await
    }

    pub(super) async fn send_request(
        &mut self,
        method: &str,
        url: &str,
        body: Option<Value>,
    ) -> Result<AcmeResponse, AcmeError> {
        let response = self.exchange(method, url, body).await;
        self.check_response(response)
    }

    async fn exchange(
        &mut self,
        method: &str,
        url: &str,
        body: Option<Value>,
    ) -> Result<Response<Bytes>, ConnectionError> {
        let mut headers = Vec::new();
        if body.is_some() {
            headers.push(("content-type".to_owned(), "application/jose+json".to_owned()));
        }
        let request = WebRequest {
            method: method.to_owned(),
            url: url.to_owned(),
            headers,
            body: body.as_ref().map(Value::to_string).unwrap_or_default(),
            is_compressed: false,
            is_verified: true,
        };
        match timeout(RESPONSE_TIMEOUT, self.session.exchange(&request)).await {
            Ok(response) => response,
            Err(_) => Err(ConnectionError::NoResponse(format!(
                "it did not respond for {RESPONSE_TIMEOUT:?}"
            ))),
        }
    }

    /// Keeps the nonce of a response, and turns a refusal into an error.
    fn check_response(
        &mut self,
        response: Result<Response<Bytes>, ConnectionError>,
    ) -> Result<AcmeResponse, AcmeError> {
        let reply =
            AcmeResponse(response.map_err(|error| AcmeError::Unanswered(error.to_string()))?);
        if let Some(nonce) = reply.header("replay-nonce") {
            self.nonce = Some(nonce.to_owned());
        }
        let status = reply.0.status();
        if status.is_success() {
            return Ok(reply);
        }
        let retry_after = reply.retry_after();
        Err(AcmeError::Refused { status, problem: reply.parse_json().ok(), retry_after })
    }
}

impl AcmeResponse {
    /// Parses the body as JSON. The error does not quote the body, because the configured URL could
    /// point to any server, not only a CA.
    pub(super) fn parse_json<T: DeserializeOwned>(&self) -> Result<T, AcmeError> {
        serde_json::from_slice(self.0.body()).map_err(|_| not_acme_error())
    }

    pub(super) fn location(&self) -> Result<String, AcmeError> {
        self.header("location").map(str::to_owned).ok_or_else(not_acme_error)
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        Some(retry_after(self.0.headers())?.min(RETRY_AFTER_MAX))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }
}

pub(super) fn not_acme_error() -> AcmeError {
    AcmeError::Unanswered("the server's response is not ACME: check the directory URL".to_owned())
}
