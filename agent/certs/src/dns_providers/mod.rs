//! Clients for the HTTP APIs of DNS providers, which add and remove the TXT records of dns-01
//! (RFC 8555, section 8.4).
//!
//! No state is kept between changes: each one looks up the zone and the current records, so any
//! node can repeat or undo it. The catalog of providers and their variables is [`DnsProvider`].

mod acme_dns;
mod client;
mod cloudflare;
mod desec;
mod digitalocean;
mod duckdns;
mod gandi;
mod hetzner;
mod ovh;
mod porkbun;
mod powerdns;
mod route53;
mod sigv4;
#[cfg(test)]
mod tests;
mod txt;

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use hyper::Response;
use peerage_certs_proto::{DnsProvider, ProviderDataError};
use peerage_egress::ConnectionError;
use peerage_types::web_request::WebRequest;

use self::txt::TxtUpdate;

/// An HTTP client.
pub(crate) trait Transport: Send {
    /// Sends one request and returns the response, whatever its status.
    fn send(
        &mut self,
        request: &WebRequest,
    ) -> impl Future<Output = Result<Response<Bytes>, ConnectionError>> + Send;
}

/// What to do with one TXT value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TxtChange {
    Add,
    Remove,
}

/// Why a change failed. The message contains no secrets and no URLs.
///
/// `detail` is the HTTP status and the provider's own message, redacted and truncated.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProviderError {
    #[error(transparent)]
    Data(#[from] ProviderDataError),
    #[error("{0:?} cannot hold the record: use a name of letters, digits, `-` and `_`")]
    InvalidName(String),
    #[error("the request to {provider} failed: {reason}")]
    Transport { provider: &'static str, reason: String },
    #[error("{provider} denied access ({detail}): {advice}")]
    Denied { provider: &'static str, detail: String, advice: &'static str },
    #[error("{provider} is rate-limiting or busy ({detail}): try again later")]
    Busy { provider: &'static str, detail: String },
    #[error("{provider} rejected the request ({detail})")]
    Rejected { provider: &'static str, detail: String },
    #[error("{provider} sent an unexpected response: check that the URL is that of its API")]
    UnexpectedResponse { provider: &'static str },
    #[error("{provider} lists too many {items} to search: delete those that are unused")]
    TooMany { provider: &'static str, items: &'static str },
    #[error(
        "{provider} has no zone for {fqdn}: check that the zone exists and that the credentials \
         have access to it"
    )]
    NoZone { provider: &'static str, fqdn: String },
}

/// Adds or removes one TXT value at `fqdn`, which is lowercase and has no trailing dot.
///
/// Both are idempotent and keep the other values at that name, except with DuckDNS and acme-dns,
/// which hold one and two values and cannot be read. Success means that the provider has accepted
/// the change, not that its name servers serve it yet.
pub(crate) async fn change_txt_record(
    provider: DnsProvider,
    data: &BTreeMap<String, String>,
    transport: &mut impl Transport,
    change: TxtChange,
    fqdn: &str,
    value: &str,
    now: SystemTime,
) -> Result<(), ProviderError> {
    provider.check_data(data)?;
    // A CNAME target can contain any byte, and several APIs treat `*`, `%` or `@` specially.
    if !fqdn.split('.').all(is_plain_label) {
        return Err(ProviderError::InvalidName(fqdn.to_owned()));
    }
    let update = &TxtUpdate { provider, data, change, fqdn, value, now };
    match provider {
        DnsProvider::AcmeDns => acme_dns::apply(update, transport).await,
        DnsProvider::Cloudflare => cloudflare::apply(update, transport).await,
        DnsProvider::Desec => desec::apply(update, transport).await,
        DnsProvider::DigitalOcean => digitalocean::apply(update, transport).await,
        DnsProvider::DuckDns => duckdns::apply(update, transport).await,
        DnsProvider::Gandi => gandi::apply(update, transport).await,
        DnsProvider::Hetzner => hetzner::apply(update, transport).await,
        DnsProvider::Ovh => ovh::apply(update, transport).await,
        DnsProvider::Porkbun => porkbun::apply(update, transport).await,
        DnsProvider::PowerDns => powerdns::apply(update, transport).await,
        DnsProvider::Route53 => route53::apply(update, transport).await,
    }
}

fn is_plain_label(label: &str) -> bool {
    !label.is_empty()
        && label.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_'))
}
