//! Resolves names as a CA does: at the authoritative servers, so that no cache hides a change.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use peerage_certs_proto::Plugin;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::transport::exchange_dns_message;
use crate::CertError;

const PORT: u16 = 53;

/// Timeout for one DNS query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
const NEXT_SERVER_AFTER: Duration = Duration::from_millis(200);

/// Maximum number of a zone's name servers that are queried.
const SERVERS_MAX: usize = 16;
const CNAMES_MAX: usize = 8;

/// An error from a DNS lookup.
#[derive(Debug, thiserror::Error)]
pub(super) enum DnsError {
    #[error(
        "the name server {0} does not answer ({1}): check it, or set `resolvers` and `nameservers` of the plugin"
    )]
    NoResponse(SocketAddr, io::Error),
    #[error("the name server {0} does not serve this name")]
    NotServed(SocketAddr),
    #[error("the name server {0} answers {code}", code = mnemonic(*.1))]
    Failed(SocketAddr, ResponseCode),
    #[error("more than {CNAMES_MAX} CNAME records follow each other: look for a loop")]
    Loop,
    #[error("{host} has no A or AAAA record: add one that points to a node")]
    NoAddress { host: String },
    #[error("{text} is not a valid DNS name: {error}")]
    InvalidName { text: String, error: String },
}

impl From<DnsError> for CertError {
    fn from(error: DnsError) -> Self {
        Self::Challenge(error.to_string())
    }
}

/// A resolver that uses a plugin's name servers. It caches delegations, so create a new one for
/// each use.
pub(super) struct ChallengeResolver {
    /// The recursive resolvers to use. Never empty.
    resolvers: Vec<SocketAddr>,
    nameservers: Vec<SocketAddr>,
    /// The servers for each name whose NS records were queried. Empty if the name is not a zone
    /// apex.
    zones: Mutex<BTreeMap<Name, Vec<SocketAddr>>>,
}

impl ChallengeResolver {
    pub(super) async fn for_plugin(plugin: &Plugin) -> Self {
        let mut resolvers = plugin.resolvers.clone();
        if resolvers.is_empty() {
            let file = tokio::fs::read_to_string("/etc/resolv.conf").await;
            resolvers = parse_resolv_conf(&file.unwrap_or_default());
        }
        Self { resolvers, nameservers: plugin.nameservers.clone(), zones: Mutex::default() }
    }

    /// Uses these servers as the authoritative ones.
    pub(super) fn with_nameservers(self, nameservers: Vec<SocketAddr>) -> Self {
        Self { nameservers, ..self }
    }

    /// Follows CNAMEs, and returns the final name with its records of this type.
    pub(super) async fn resolve_records(
        &self,
        name: &Name,
        kind: RecordType,
    ) -> Result<(Name, Vec<RData>), DnsError> {
        let mut name = name.clone();
        for _ in 0..=CNAMES_MAX {
            let servers = self.authoritative_servers(&name).await;
            let reply = match query_any_server(&servers, &name, kind).await {
                // Fall back to the recursive resolvers: a CNAME can point outside the plugin's
                // servers, and a firewall might allow only the resolvers.
                Err(error @ (DnsError::NotServed(_) | DnsError::NoResponse(..)))
                    if servers != self.resolvers =>
                {
                    query_any_server(&self.resolvers, &name, kind).await.map_err(|_| error)?
                }
                reply => reply?,
            };
            match matching_records(&reply, &name, RecordType::CNAME).pop() {
                Some(RData::CNAME(target)) => name = target.0,
                _ => return Ok((name.clone(), matching_records(&reply, &name, kind))),
            }
        }
        Err(DnsError::Loop)
    }

    /// Resolves a host to at least one address, IPv6 first as a CA prefers.
    pub(super) async fn resolve_addresses(&self, host: &str) -> Result<Vec<IpAddr>, DnsError> {
        if let Ok(ip) = host.parse() {
            return Ok(vec![ip]);
        }
        let name = parse_name(host)?;
        let both = tokio::try_join!(
            self.resolve_records(&name, RecordType::AAAA),
            self.resolve_records(&name, RecordType::A)
        );
        let ((_, ipv6), (_, ipv4)) = both?;
        let addresses: Vec<_> = ipv6.iter().chain(&ipv4).filter_map(RData::ip_addr).collect();
        if addresses.is_empty() {
            return Err(DnsError::NoAddress { host: host.to_owned() });
        }
        Ok(addresses)
    }

    /// Returns the authoritative servers for a name, or the resolvers if none is found.
    pub(super) async fn authoritative_servers(&self, name: &Name) -> Vec<SocketAddr> {
        if !self.nameservers.is_empty() {
            return self.nameservers.clone();
        }
        for zone in name_and_ancestors(name) {
            let cached = self.zones.lock().await.get(&zone).cloned();
            let servers = match cached {
                Some(servers) => servers,
                None => self.zone_servers(&zone).await,
            };
            self.zones.lock().await.insert(zone, servers.clone());
            if !servers.is_empty() {
                return servers;
            }
        }
        self.resolvers.clone()
    }

    /// Returns the servers to query for a zone. Empty if the name is not a zone apex.
    async fn zone_servers(&self, zone: &Name) -> Vec<SocketAddr> {
        let hosts = match query_any_server(&self.resolvers, zone, RecordType::NS).await {
            // The configured resolver is an authoritative server without recursion. Query it
            // directly, since it cannot resolve the names of the zone's other servers.
            Ok(reply) if reply.authoritative && !reply.recursion_available => {
                return self.resolvers.clone();
            }
            Ok(reply) => matching_records(&reply, zone, RecordType::NS),
            Err(DnsError::NoResponse(..)) => return self.resolvers.clone(),
            Err(_) => Vec::new(),
        };
        let mut queries = Vec::new();
        for host in hosts.iter().take(SERVERS_MAX) {
            let RData::NS(host) = host else { continue };
            let kinds = [RecordType::A, RecordType::AAAA];
            queries.extend(kinds.map(|kind| query_any_server(&self.resolvers, &host.0, kind)));
        }
        let answers = join_all(queries).await.into_iter().flatten().flat_map(|reply| reply.answers);
        let addresses = answers.filter_map(|record| record.data.ip_addr());
        let mut servers: Vec<_> = addresses.map(|ip| SocketAddr::new(ip, PORT)).collect();
        servers.sort();
        servers.dedup();
        servers.truncate(SERVERS_MAX);
        let is_apex = !hosts.is_empty();
        if is_apex && servers.is_empty() { self.resolvers.clone() } else { servers }
    }
}

/// Queries one server. NXDOMAIN is returned as a reply without records.
pub(super) async fn query_server(
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
) -> Result<Message, DnsError> {
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(name.clone(), kind));
    let reply =
        send_query(server, &message).await.map_err(|error| DnsError::NoResponse(server, error))?;
    let authority_types: Vec<_> =
        reply.authorities.iter().map(|record| record.record_type()).collect();
    let is_referral = reply.answers.is_empty()
        && !reply.authoritative
        && authority_types.contains(&RecordType::NS)
        && !authority_types.contains(&RecordType::SOA);
    match reply.response_code {
        ResponseCode::NoError if is_referral => Err(DnsError::NotServed(server)),
        ResponseCode::NoError | ResponseCode::NXDomain => Ok(reply),
        ResponseCode::Refused => Err(DnsError::NotServed(server)),
        code => Err(DnsError::Failed(server, code)),
    }
}

async fn send_query(server: SocketAddr, query: &Message) -> io::Result<Message> {
    let query = query.to_vec().map_err(io::Error::other)?;
    let reply = exchange_dns_message(server, &query, QUERY_TIMEOUT).await?;
    Message::from_vec(&reply).map_err(io::Error::other)
}

/// Returns the first successful reply from `servers`, which must not be empty. The queries start
/// [`NEXT_SERVER_AFTER`] apart, or sooner after a failure.
async fn query_any_server(
    servers: &[SocketAddr],
    name: &Name,
    kind: RecordType,
) -> Result<Message, DnsError> {
    let mut remaining = servers.iter();
    let mut in_flight = FuturesUnordered::new();
    loop {
        in_flight.extend(remaining.next().map(|server| query_server(*server, name, kind)));
        let Ok(reply) = timeout(NEXT_SERVER_AFTER, in_flight.next()).await else { continue };
        let reply = reply.expect("the loop ends with the last reply");
        let is_last_reply = in_flight.len() + remaining.len() == 0;
        if reply.is_ok() || is_last_reply {
            return reply;
        }
    }
}

/// Returns the answer records that have this name and type.
pub(super) fn matching_records(reply: &Message, name: &Name, kind: RecordType) -> Vec<RData> {
    let matching =
        reply.answers.iter().filter(|record| record.name == *name && record.record_type() == kind);
    matching.map(|record| record.data.clone()).collect()
}

/// Returns a name and its ancestors, excluding the root.
pub(super) fn name_and_ancestors(name: &Name) -> Vec<Name> {
    (1..=name.iter().count()).rev().map(|labels| name.trim_to(labels)).collect()
}

pub(super) fn parse_name(text: &str) -> Result<Name, DnsError> {
    let mut name = Name::from_ascii(text).map_err(|error| DnsError::InvalidName {
        text: text.to_owned(),
        error: error.to_string(),
    })?;
    name.set_fqdn(true);
    Ok(name)
}

/// Returns the name at which a CA looks up a domain's TXT record.
pub(super) fn challenge_name(domain: &str) -> Result<Name, DnsError> {
    parse_name(&format!("_acme-challenge.{domain}"))
}

/// Formats a name in lowercase without the trailing dot.
pub(super) fn display_name(name: &Name) -> String {
    name.to_lowercase().to_ascii().trim_end_matches('.').to_owned()
}

/// Formats a code as name servers log it, such as `SERVFAIL`.
pub(super) fn mnemonic(code: impl std::fmt::Debug) -> String {
    format!("{code:?}").to_uppercase()
}

/// Parses the name servers from a `resolv.conf`. Defaults to localhost, like the C library.
pub(super) fn parse_resolv_conf(file: &str) -> Vec<SocketAddr> {
    let servers: Vec<_> = file.lines().filter_map(parse_nameserver_line).collect();
    if servers.is_empty() { vec![(Ipv4Addr::LOCALHOST, PORT).into()] } else { servers }
}

fn parse_nameserver_line(line: &str) -> Option<SocketAddr> {
    let address = line.strip_prefix("nameserver")?.split_whitespace().next()?;
    Some(SocketAddr::new(address.parse().ok()?, PORT))
}
