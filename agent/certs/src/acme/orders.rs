//! ACME requests for orders and certificates (RFC 8555, sections 7.4 to 7.6, and RFC 9773).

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

use super::client::not_acme_error;
use super::{AcmeError, Client, Problem};

/// Backoff between polls of an order, unless the CA specifies a longer delay.
const POLL: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(3));

/// Timeout for the CA to complete one step. A later attempt resumes the order.
const PROCESSING_TIMEOUT: Duration = Duration::from_secs(180);

/// Time that an order stays pending before its challenges are fetched to look for errors.
const ERROR_CHECK_DELAY: Duration = Duration::from_secs(2);

/// How long a challenge that has an error but is still open gets to recover.
const CHALLENGE_RETRY_TIME: Duration = Duration::from_secs(15);

/// Maximum number of authorizations in an order.
const AUTHORIZATIONS_MAX: usize = 128;

/// The status of an order, authorization or challenge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The CA is waiting for the client to complete a challenge.
    Pending,
    /// All names are validated.
    Ready,
    /// The CA is validating the challenge or issuing the certificate.
    Processing,
    /// The validation or issuance succeeded.
    Valid,
    /// Any other status, such as invalid, expired or revoked.
    #[serde(other)]
    Invalid,
}

/// An ACME order object.
#[derive(Debug, Deserialize)]
pub struct Order {
    /// The order's URL.
    #[serde(skip)]
    pub url: String,
    /// The order's status.
    pub status: Status,
    /// The reason why the order failed.
    pub error: Option<Problem>,
    authorizations: Vec<String>,
    finalize: String,
    certificate: Option<String>,
    #[serde(skip)]
    retry_after: Option<Duration>,
}

/// An ACME authorization for one identifier.
#[derive(Debug, Deserialize)]
pub struct Authorization {
    /// The authorization's status.
    pub status: Status,
    /// The challenges that can satisfy it.
    #[serde(default)]
    pub challenges: Vec<OfferedChallenge>,
    identifier: Value,
    #[serde(default)]
    wildcard: bool,
}

/// A challenge that the CA offers.
#[derive(Debug, Clone, Deserialize)]
pub struct OfferedChallenge {
    /// The challenge type, such as `http-01`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The challenge token.
    #[serde(default)]
    pub token: String,
    /// The reason why the challenge failed.
    pub error: Option<Problem>,
    status: Status,
    url: String,
}

impl Authorization {
    /// Returns the DNS name or IP address that is validated.
    pub fn host(&self) -> &str {
        self.identifier["value"].as_str().unwrap_or_default().trim_start_matches("*.")
    }

    /// Describes the error of a challenge, if one has an error.
    pub fn failure(&self) -> Option<String> {
        let problem = self.challenges.iter().find_map(|challenge| challenge.error.as_ref())?;
        Some(format!("the CA could not validate {}: {problem}", self.name()))
    }

    /// Returns the name as ordered, including any wildcard prefix.
    pub fn name(&self) -> String {
        format!("{}{}", if self.wildcard { "*." } else { "" }, self.host())
    }
}

impl Client {
    /// Creates an order. `replaces` identifies the certificate being renewed (RFC 9773); if the CA
    /// rejects it, the request is retried without it.
    pub async fn new_order(
        &mut self,
        names: &[String],
        profile: Option<&str>,
        replaces: Option<&str>,
    ) -> Result<Order, AcmeError> {
        let mut without_replaces =
            json!({"identifiers": Vec::from_iter(names.iter().map(|name| identifier(name)))});
        if let Some(profile) = profile {
            without_replaces["profile"] = profile.into();
        }
        let url = self.directory.new_order.clone();
        let mut payload = without_replaces.clone();
        if let Some(replaces) = replaces.filter(|_| self.directory.renewal_info.is_some()) {
            payload["replaces"] = replaces.into();
        }
        let reply = match self.post_signed(&url, &payload).await {
            Err(error) if payload != without_replaces && !error.is_transient() => {
                self.post_signed(&url, &without_replaces).await?
            }
            reply => reply?,
        };
        Ok(Order { url: reply.location()?, ..reply.parse_json()? })
    }

    /// Fetches an order.
    pub async fn order(&mut self, url: &str) -> Result<Order, AcmeError> {
        let reply = self.post_signed(url, &Value::Null).await?;
        Ok(Order { url: url.to_owned(), retry_after: reply.retry_after(), ..reply.parse_json()? })
    }

    /// Polls an order while it has this status.
    pub async fn wait_while(
        &mut self,
        mut order: Order,
        status: Status,
    ) -> Result<Order, AcmeError> {
        let start = Instant::now();
        let mut polls = 0;
        while order.status == status {
            order = self.poll_order(&order, start, polls).await?;
            polls += 1;
        }
        Ok(order)
    }

    /// Waits until the CA has validated `offers` or the order has left `pending`.
    ///
    /// A CA may keep a challenge open after a failed validation, and only note the error in it (RFC
    /// 8555, section 8.2). step-ca does so, and validates again only on request. If such an error
    /// persists, the authorization is returned as the second value.
    ///
    /// Before the last round of challenges the order stays pending, so the authorizations are polled.
    pub async fn wait_for_validation(
        &mut self,
        mut order: Order,
        offers: &[OfferedChallenge],
        is_last_round: bool,
    ) -> Result<(Order, Option<Authorization>), AcmeError> {
        let start = Instant::now();
        let mut polls = 0;
        let mut first_error_at = None;
        while order.status == Status::Pending {
            order = self.poll_order(&order, start, polls).await?;
            polls += 1;
            if order.status != Status::Pending {
                break;
            }
            if is_last_round && start.elapsed() < ERROR_CHECK_DELAY {
                continue;
            }

            let mut open = self.pending_authorizations(&order, offers).await?;
            if open.is_empty() && !is_last_round {
                break;
            }

            // Ask again for the validations that have failed, for a limited time.
            open.retain(|authorization| authorization.challenges[0].error.is_some());
            if !open.is_empty()
                && first_error_at.get_or_insert_with(Instant::now).elapsed() >= CHALLENGE_RETRY_TIME
            {
                return Ok((order, open.into_iter().next()));
            }
            for authorization in &open {
                self.accept(&authorization.challenges[0]).await?;
            }
        }
        Ok((order, None))
    }

    /// Fetches the pending authorizations that have one of `offers`, without their other challenges.
    /// Each has at least one challenge left.
    async fn pending_authorizations(
        &mut self,
        order: &Order,
        offers: &[OfferedChallenge],
    ) -> Result<Vec<Authorization>, AcmeError> {
        let mut authorizations = self.authorizations(order).await?;
        authorizations.retain_mut(|Authorization { status, challenges, .. }| {
            challenges.retain(|challenge| offers.iter().any(|offer| offer.url == challenge.url));
            *status == Status::Pending && !challenges.is_empty()
        });
        Ok(authorizations)
    }

    /// Waits for the next poll and fetches the order. `polls` is the number of polls since `start`.
    async fn poll_order(
        &mut self,
        order: &Order,
        start: Instant,
        polls: u32,
    ) -> Result<Order, AcmeError> {
        let wait =
            POLL.wait(polls).max(order.retry_after.unwrap_or_default()).min(PROCESSING_TIMEOUT / 3);
        if start.elapsed() + wait > PROCESSING_TIMEOUT {
            return Err(AcmeError::Unanswered("the CA is still processing the order".to_owned()));
        }
        sleep(wait).await;
        self.order(&order.url).await
    }

    /// Fetches the authorizations of an order.
    pub async fn authorizations(&mut self, order: &Order) -> Result<Vec<Authorization>, AcmeError> {
        let mut authorizations = Vec::new();
        for url in order.authorizations.iter().take(AUTHORIZATIONS_MAX) {
            authorizations.push(self.post_signed(url, &Value::Null).await?.parse_json()?);
        }
        Ok(authorizations)
    }

    /// Asks the CA to validate a challenge, unless that was already requested.
    pub async fn accept(&mut self, offer: &OfferedChallenge) -> Result<(), AcmeError> {
        if offer.status != Status::Pending {
            return Ok(());
        }
        match self.post_signed(&offer.url, &json!({})).await {
            // Ignore `malformed`, which some CAs return if the challenge was already accepted. The
            // order's status gives the real outcome.
            Err(error) if error.is_problem("malformed") => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Submits the CSR, in DER. If another node has already finalized the same order, returns its
    /// current state.
    pub async fn finalize(&mut self, order: Order, csr: &[u8]) -> Result<Order, AcmeError> {
        match self.post_signed(&order.finalize, &json!({"csr": BASE64URL_NOPAD.encode(csr)})).await
        {
            Ok(reply) => Ok(Order {
                url: order.url,
                retry_after: reply.retry_after(),
                ..reply.parse_json()?
            }),
            Err(error) if error.is_problem("orderNotReady") => self.order(&order.url).await,
            Err(error) => Err(error),
        }
    }

    /// Downloads the PEM certificate chain of a valid order.
    pub async fn chain(&mut self, order: &Order) -> Result<String, AcmeError> {
        let url = order.certificate.as_ref().ok_or_else(not_acme_error)?;
        let reply = self.post_signed(url, &Value::Null).await?;
        Ok(String::from_utf8_lossy(reply.0.body()).into_owned())
    }

    /// Revokes a certificate, given in DER.
    pub async fn revoke(&mut self, leaf: &[u8], reason: u8) -> Result<(), AcmeError> {
        let payload = json!({"certificate": BASE64URL_NOPAD.encode(leaf), "reason": reason});
        match self.post_signed(&self.directory.revoke_cert.clone(), &payload).await {
            Err(error) if error.is_problem("alreadyRevoked") => Ok(()),
            reply => reply.map(drop),
        }
    }

    /// Fetches the CA's suggested renewal window, in Unix milliseconds, and the delay until the
    /// next check. Returns `None` if the CA provides none.
    pub async fn fetch_renewal_window(
        &mut self,
        id: &str,
    ) -> Result<Option<(Range<u64>, Option<Duration>)>, AcmeError> {
        let Some(base) = &self.directory.renewal_info else { return Ok(None) };
        let reply =
            self.send_request("GET", &format!("{}/{id}", base.trim_end_matches('/')), None).await?;
        let info: Value = reply.parse_json()?;
        let window = window_bound_ms(&info, "start")
            .zip(window_bound_ms(&info, "end"))
            .filter(|(start, end)| start < end);
        Ok(window.map(|(start, end)| (start..end, reply.retry_after())))
    }
}

fn identifier(name: &str) -> Value {
    let kind = if name.parse::<IpAddr>().is_ok() { "ip" } else { "dns" };
    json!({"type": kind, "value": name})
}

fn window_bound_ms(info: &Value, name: &str) -> Option<u64> {
    let time = OffsetDateTime::parse(info["suggestedWindow"][name].as_str()?, &Rfc3339);
    u64::try_from(time.ok()?.unix_timestamp_nanos() / 1_000_000).ok()
}
