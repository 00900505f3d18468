//! The requests about a certificate (RFC 8555, sections 7.4 to 7.6, and RFC 9773).

use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use data_encoding::BASE64URL_NOPAD;
use peerage_types::backoff::Backoff;
use serde::Deserialize;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::{Instant, sleep};

use super::client::not_acme;
use super::{AcmeError, Client, Problem};

/// The wait between two looks at an order, unless the CA names one.
const POLL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(3));

/// For how long the CA may work on one step. A later attempt resumes the order.
const WORK_MAX: Duration = Duration::from_secs(180);

/// How many authorizations an order may have.
const AUTHORIZATIONS_MAX: usize = 128;

/// How an order, an authorization or a challenge stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// It waits for us.
    Pending,
    /// All names are validated.
    Ready,
    /// The CA works on it.
    Processing,
    /// It has succeeded.
    Valid,
    /// It has failed or ended.
    #[serde(other)]
    Invalid,
}

/// An order, as the CA tells it.
#[derive(Debug, Deserialize)]
pub struct Order {
    /// Its URL.
    #[serde(skip)]
    pub url: String,
    /// How it stands.
    pub status: Status,
    /// Why it failed.
    pub error: Option<Problem>,
    authorizations: Vec<String>,
    finalize: String,
    certificate: Option<String>,
    #[serde(skip)]
    retry_after: Option<Duration>,
}

/// The CA's question about one name.
#[derive(Debug, Deserialize)]
pub struct Authorization {
    /// How it stands.
    pub status: Status,
    /// The ways to answer it.
    #[serde(default)]
    pub challenges: Vec<Offer>,
    identifier: Value,
    #[serde(default)]
    wildcard: bool,
}

/// A challenge that the CA offers.
#[derive(Debug, Clone, Deserialize)]
pub struct Offer {
    /// Its type, such as `http-01`.
    #[serde(rename = "type")]
    pub kind: String,
    /// Its token.
    #[serde(default)]
    pub token: String,
    /// Why it failed.
    pub error: Option<Problem>,
    status: Status,
    url: String,
}

impl Authorization {
    /// The DNS name or IP address that is validated.
    pub fn host(&self) -> &str {
        self.identifier["value"].as_str().unwrap_or_default().trim_start_matches("*.")
    }

    /// The name as it was ordered.
    pub fn name(&self) -> String {
        format!("{}{}", if self.wildcard { "*." } else { "" }, self.host())
    }
}

impl Client {
    /// Opens an order. Where the CA does not take `replaces`, it orders without.
    pub async fn new_order(
        &mut self,
        names: &[String],
        profile: Option<&str>,
        replaces: Option<&str>,
    ) -> Result<Order, AcmeError> {
        let identifier = |name: &String| json!({"type": if name.parse::<IpAddr>().is_ok() { "ip" } else { "dns" }, "value": name});
        let mut plain = json!({"identifiers": Vec::from_iter(names.iter().map(identifier))});
        if let Some(profile) = profile {
            plain["profile"] = profile.into();
        }
        let (url, mut payload) = (self.directory.new_order.clone(), plain.clone());
        if let Some(replaces) = replaces.filter(|_| self.directory.renewal_info.is_some()) {
            payload["replaces"] = replaces.into();
        }
        let reply = match self.post(&url, &payload).await {
            Err(error) if payload != plain && !error.is_passing() => {
                self.post(&url, &plain).await?
            }
            reply => reply?,
        };
        Ok(Order { url: reply.location()?, ..reply.json()? })
    }

    /// Reads an order.
    pub async fn order(&mut self, url: &str) -> Result<Order, AcmeError> {
        let reply = self.post(url, &Value::Null).await?;
        Ok(Order { url: url.to_owned(), retry_after: reply.retry_after(), ..reply.json()? })
    }

    /// Reads an order again and again while it has this status.
    pub async fn wait_while(
        &mut self,
        mut order: Order,
        status: Status,
    ) -> Result<Order, AcmeError> {
        let (begun, mut looks) = (Instant::now(), 0);
        while order.status == status {
            let wait =
                POLL.wait(looks).max(order.retry_after.unwrap_or_default()).min(WORK_MAX / 3);
            if begun.elapsed() + wait > WORK_MAX {
                return Err(AcmeError::Unanswered("it still works on the order".to_owned()));
            }
            sleep(wait).await;
            (order, looks) = (self.order(&order.url).await?, looks + 1);
        }
        Ok(order)
    }

    /// Reads the authorizations of an order.
    pub async fn authorizations(&mut self, order: &Order) -> Result<Vec<Authorization>, AcmeError> {
        let mut all = Vec::new();
        for url in order.authorizations.iter().take(AUTHORIZATIONS_MAX) {
            all.push(self.post(url, &Value::Null).await?.json()?);
        }
        Ok(all)
    }

    /// Asks the CA to validate a challenge, unless it was asked before.
    pub async fn accept(&mut self, offer: &Offer) -> Result<(), AcmeError> {
        if offer.status != Status::Pending {
            return Ok(());
        }
        match self.post(&offer.url, &json!({})).await {
            // Some CAs answer so when they are asked twice. The order tells the outcome.
            Err(error) if error.is("malformed") => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Sends the certificate request, in DER. Another node may have been first with the same order.
    pub async fn finalize(&mut self, order: Order, csr: &[u8]) -> Result<Order, AcmeError> {
        match self.post(&order.finalize, &json!({"csr": BASE64URL_NOPAD.encode(csr)})).await {
            Ok(reply) => {
                Ok(Order { url: order.url, retry_after: reply.retry_after(), ..reply.json()? })
            }
            Err(error) if error.is("orderNotReady") => self.order(&order.url).await,
            Err(error) => Err(error),
        }
    }

    /// Reads the chain of a valid order, in PEM.
    pub async fn chain(&mut self, order: &Order) -> Result<String, AcmeError> {
        let reply =
            self.post(order.certificate.as_ref().ok_or_else(not_acme)?, &Value::Null).await?;
        Ok(String::from_utf8_lossy(reply.0.body()).into_owned())
    }

    /// Revokes a certificate, given in DER.
    pub async fn revoke(&mut self, leaf: &[u8], reason: u8) -> Result<(), AcmeError> {
        let payload = json!({"certificate": BASE64URL_NOPAD.encode(leaf), "reason": reason});
        match self.post(&self.directory.revoke_cert.clone(), &payload).await {
            Err(error) if error.is("alreadyRevoked") => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// When the CA wants a certificate renewed, in milliseconds since 1970, and when to ask again. `None` where the CA
    /// does not tell that.
    pub async fn window(
        &mut self,
        id: &str,
    ) -> Result<Option<(Range<u64>, Option<Duration>)>, AcmeError> {
        let Some(base) = &self.directory.renewal_info else { return Ok(None) };
        let reply = self.send("GET", &format!("{}/{id}", base.trim_end_matches('/')), None).await?;
        let told: Value = reply.json()?;
        let moment = |name: &str| {
            let time = OffsetDateTime::parse(told["suggestedWindow"][name].as_str()?, &Rfc3339);
            u64::try_from(time.ok()?.unix_timestamp_nanos() / 1_000_000).ok()
        };
        let window = moment("start").zip(moment("end")).filter(|(start, end)| start < end);
        Ok(window.map(|(start, end)| (start..end, reply.retry_after())))
    }
}
