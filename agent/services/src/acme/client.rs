//! Requests to one CA: its directory, its nonces, and the bounds of every wait.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use hyper::Response;
use peerage_types::web_request::WebRequest;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{AccountKey, AcmeError};
use crate::outside::Session;

/// How long one answer may take.
const ANSWER_MAX: Duration = Duration::from_secs(30);

/// How often a request is sent at most while the CA rejects its nonce.
const NONCES_MAX: usize = 20;

/// The longest `Retry-After` that counts. No limit of a known CA takes longer to allow one more order.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(48 * 3600);

/// What a CA offers (RFC 8555, section 7.1.1).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Directory {
    new_nonce: String,
    pub(super) new_account: String,
    pub(super) new_order: String,
    pub(super) revoke_cert: String,
    /// Where an account gets another key.
    pub key_change: Option<String>,
    /// Where it tells when to renew.
    pub renewal_info: Option<String>,
    /// What it says of itself.
    #[serde(default)]
    pub meta: Meta,
}

/// What a CA says of itself.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Meta {
    /// The URL of its terms.
    pub terms_of_service: Option<String>,
    /// Its names in CAA records.
    pub caa_identities: Vec<String>,
    /// Whether a new account needs an external account binding.
    pub external_account_required: bool,
}

/// A conversation with a CA. Each of its requests fails with an [`AcmeError`].
pub struct Client {
    /// What the CA offers.
    pub directory: Directory,
    /// The key that signs.
    pub key: AccountKey,
    /// The URL of its account.
    pub account: Option<String>,
    session: Session,
    nonce: Option<String>,
}

/// An answer that tells a success.
pub(super) struct Reply(pub(super) Response<Bytes>);

impl Client {
    /// Reads the directory at this URL.
    pub async fn open(session: Session, url: &str, key: AccountKey) -> Result<Self, AcmeError> {
        let directory = Directory::default();
        let mut client = Self { directory, key, account: None, session, nonce: None };
        client.directory = client.send("GET", url, None).await?.json()?;
        Ok(client)
    }

    /// Sends a signed request. It is repeated where the nonce is rejected, and once where no answer comes: the CA may
    /// have closed the connection just then.
    pub(super) async fn post(&mut self, url: &str, payload: &Value) -> Result<Reply, AcmeError> {
        let mut was_unanswered = false;
        for _ in 1..NONCES_MAX {
            match self.post_once(url, payload).await {
                Err(error) if error.is("badNonce") => {}
                Err(AcmeError::Unanswered(_)) if !was_unanswered => was_unanswered = true,
                outcome => return outcome,
            }
        }
        self.post_once(url, payload).await
    }

    async fn post_once(&mut self, url: &str, payload: &Value) -> Result<Reply, AcmeError> {
        if self.nonce.is_none() {
            self.send("HEAD", &self.directory.new_nonce.clone(), None).await?;
        }
        let header = json!({"url": url, "nonce": self.nonce.take()});
        let account = self.account.as_deref().filter(|_| url != self.directory.new_account);
        self.send("POST", url, Some(self.key.sign(header, account, payload))).await
    }

    pub(super) async fn send(
        &mut self,
        method: &str,
        url: &str,
        body: Option<Value>,
    ) -> Result<Reply, AcmeError> {
        let media_type = |_| ("content-type".to_owned(), "application/jose+json".to_owned());
        let request = WebRequest {
            method: method.to_owned(),
            url: url.to_owned(),
            headers: body.iter().map(media_type).collect(),
            body: body.as_ref().map(Value::to_string).unwrap_or_default(),
            is_compressed: false,
            is_verified: true,
        };
        let answer = timeout(ANSWER_MAX, self.session.send(&request)).await;
        let answer = answer.unwrap_or_else(|_| Err(format!("it was silent for {ANSWER_MAX:?}")));
        let reply = Reply(answer.map_err(AcmeError::Unanswered)?);
        self.nonce = reply.header("replay-nonce").map(str::to_owned).or(self.nonce.take());
        let (status, retry_after) = (reply.0.status(), reply.retry_after());
        match status.is_success() {
            true => Ok(reply),
            false => Err(AcmeError::Refused { status, problem: reply.json().ok(), retry_after }),
        }
    }
}

impl Reply {
    /// The error quotes nothing of the body: the server may be no CA.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, AcmeError> {
        serde_json::from_slice(self.0.body()).map_err(|_| not_acme())
    }

    pub(super) fn location(&self) -> Result<String, AcmeError> {
        self.header("location").map(str::to_owned).ok_or_else(not_acme)
    }

    pub(super) fn retry_after(&self) -> Option<Duration> {
        let text = self.header("retry-after")?;
        let by_date =
            || httpdate::parse_http_date(text).ok()?.duration_since(SystemTime::now()).ok();
        Some(text.parse().map(Duration::from_secs).ok().or_else(by_date)?.min(RETRY_AFTER_MAX))
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }
}

pub(super) fn not_acme() -> AcmeError {
    AcmeError::Unanswered("what the server sent is not ACME; check the directory's URL".to_owned())
}
