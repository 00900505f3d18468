//! The pre-flight check: looks up challenges from this node as a CA would. A failed validation
//! counts against the CA's rate limits, but a failed pre-flight check does not.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use hickory_proto::op::Message;
use hickory_proto::rr::{Name, RData, RecordType};
use peerage_certs_proto::challenge::{ChallengeObservation, txt_value};
use peerage_certs_proto::{Caa, Challenge, Plugin};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::dns::{
    ChallengeResolver, DnsError, challenge_name, display_name, matching_records,
    name_and_ancestors, parse_name, query_server,
};
use super::fetch::{ADDRESSES_MAX, PreflightError, verify_http_challenge};
use super::transport::is_ipv6_unroutable;
use super::{Claim, strip_wildcard};

/// Timeout for checking all challenges of an order.
pub(super) const CHECK_TIMEOUT: Duration = Duration::from_secs(15);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of names checked concurrently.
const CONCURRENT_NAMES_MAX: usize = 8;

/// A checked target and its result.
type TargetCheck = (String, Result<(), PreflightError>);

/// Checks once, for each challenge, that a CA would find it.
pub(super) async fn check_all_challenges(
    plugin: &Plugin,
    claim: &Claim,
    challenges: &[Challenge],
) -> Vec<ChallengeObservation> {
    let checker = PreflightChecker {
        plugin,
        claim,
        dns: ChallengeResolver::for_plugin(plugin).await,
        permits: Semaphore::new(CONCURRENT_NAMES_MAX),
    };
    join_all(challenges.iter().map(|challenge| checker.check_with_timeout(challenge)))
        .await
        .concat()
}

struct PreflightChecker<'a> {
    plugin: &'a Plugin,
    claim: &'a Claim,
    dns: ChallengeResolver,
    permits: Semaphore,
}

impl PreflightChecker<'_> {
    async fn check_with_timeout(&self, challenge: &Challenge) -> Vec<ChallengeObservation> {
        let checking = async {
            let _permit = self.permits.acquire().await;
            // Box the future because it is large. It is then only allocated once this check has a
            // permit.
            Box::pin(self.check_challenge(challenge)).await
        };
        let results = timeout(CHECK_TIMEOUT, checking).await.unwrap_or_else(|_| {
            let why = format!("the servers did not answer within {} s", CHECK_TIMEOUT.as_secs());
            vec![(self.plugin.challenge_type().to_owned(), Err(why.into()))]
        });
        let observations = results.into_iter().map(|(target, outcome)| ChallengeObservation {
            name: challenge.name.clone(),
            target,
            is_blind: outcome == Err(PreflightError::NoRoute),
            fault: outcome.err().map(|fault| fault.to_string()),
        });
        observations.collect()
    }

    async fn check_challenge(&self, challenge: &Challenge) -> Vec<TargetCheck> {
        let (lookup, results) = match self.plugin.is_dns() {
            true => ("TXT", self.check_dns(challenge).await),
            false => ("A and AAAA", self.check_http(challenge).await),
        };
        let mut results = results.unwrap_or_else(|error| vec![(lookup.to_owned(), Err(error))]);
        if !self.claim.caa_identities.is_empty() && challenge.name.parse::<IpAddr>().is_err() {
            results.push(("CAA".to_owned(), self.check_caa(&challenge.name).await));
        }
        results
    }

    async fn check_http(&self, challenge: &Challenge) -> Result<Vec<TargetCheck>, PreflightError> {
        let addresses = self.dns.resolve_addresses(&challenge.name).await?;
        let addresses = addresses.into_iter().take(ADDRESSES_MAX);
        Ok(join_all(addresses.map(|ip| self.check_address(ip, challenge))).await)
    }

    async fn check_address(&self, ip: IpAddr, challenge: &Challenge) -> TargetCheck {
        let address = SocketAddr::new(ip, self.plugin.port);
        let fetching = verify_http_challenge(&self.dns, address, challenge, &self.claim.thumbprint);
        let outcome = match timeout(FETCH_TIMEOUT, fetching).await {
            Ok(outcome) => outcome,
            Err(_) => Err("no answer in time: check the DNS record and the firewall".into()),
        };
        (format!("http://{address}"), outcome)
    }

    async fn check_dns(&self, challenge: &Challenge) -> Result<Vec<TargetCheck>, PreflightError> {
        let name = challenge_name(strip_wildcard(&challenge.name))?;
        let (record_name, _) = self.dns.resolve_records(&name, RecordType::CNAME).await?;
        if let Some(alias) = &self.plugin.alias
            && challenge_name(alias)? != record_name
        {
            let name = display_name(&name);
            let alias = display_name(&challenge_name(alias)?);
            return Err(format!(
                "{name} does not point to the alias: add a CNAME record to {alias}"
            )
            .into());
        }

        let value = txt_value(&challenge.token, &self.claim.thumbprint);
        let servers = self.dns.authoritative_servers(&record_name).await;
        let mut results =
            join_all(servers.into_iter().map(|server| check_txt(server, &record_name, &value)))
                .await;
        // Ignore unroutable IPv6 addresses if another check passed. Most name servers also have an
        // IPv4 address, and checking one is enough.
        if results.iter().any(|(_, outcome)| outcome.is_ok()) {
            for (target, outcome) in &mut results {
                if *outcome == Err(PreflightError::NoRoute) {
                    *target = format!("{target} ({})", PreflightError::NoRoute);
                    *outcome = Ok(());
                }
            }
        }
        Ok(results)
    }

    /// Evaluates the closest CAA records at or above a name (RFC 8659, section 3).
    async fn check_caa(&self, name: &str) -> Result<(), PreflightError> {
        for domain in name_and_ancestors(&parse_name(strip_wildcard(name))?) {
            let found: Vec<_> = match self.dns.resolve_records(&domain, RecordType::CAA).await {
                Ok((_, found)) => found.into_iter().filter_map(to_caa_record).collect(),
                // Stop if the parent domain is not served, as with the servers of a private zone.
                Err(DnsError::NotServed(_)) => break,
                Err(error) => return Err(format!("{}: {error}", display_name(&domain)).into()),
            };
            if !found.is_empty() {
                let verdict =
                    Caa::check_records(&found, name, self.claim, self.plugin.challenge_type());
                return verdict.map_err(|why| format!("{}: {why}", display_name(&domain)).into());
            }
        }
        Ok(())
    }
}

async fn check_txt(server: SocketAddr, record_name: &Name, value: &str) -> TargetCheck {
    let outcome = match query_server(server, record_name, RecordType::TXT).await {
        Ok(reply) if has_txt_value(&reply, record_name, value) => Ok(()),
        Ok(_) => Err(PreflightError::Wrong(format!(
            "the TXT record is missing at {}: raise `self-check-timeout` if that server is slow \
             to update",
            display_name(record_name)
        ))),
        Err(DnsError::NoResponse(_, error)) if is_ipv6_unroutable(server, &error) => {
            Err(PreflightError::NoRoute)
        }
        Err(error) => Err(error.into()),
    };
    (format!("TXT at {server}"), outcome)
}

fn has_txt_value(reply: &Message, name: &Name, value: &str) -> bool {
    matching_records(reply, name, RecordType::TXT)
        .iter()
        .any(|data| matches!(data, RData::TXT(txt) if txt.txt_data.concat() == value.as_bytes()))
}

fn to_caa_record(data: RData) -> Option<Caa> {
    let RData::CAA(caa) = data else { return None };
    let value = String::from_utf8_lossy(&caa.value).into_owned();
    Some(Caa { is_critical: caa.issuer_critical, tag: caa.tag, value })
}
