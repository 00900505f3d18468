//! The cluster's internal CA.
//!
//! A rotation creates a second root, cross-signed by the first. Nodes send the cross certificate
//! with their leaves, so clients that trust either root accept them until the rotation is finished.

use std::collections::BTreeSet;
use std::net::IpAddr;

use peerage_cluster::roster::Roster;
use peerage_types::address::HostName;
use serde::Deserialize;
use serde_json::Value;

/// The networks that a new CA may sign for (RFC 1918, 6598 and 4193, and loopback).
const PRIVATE_NETWORKS: [&str; 7] = [
    "10.0.0.0/8",
    "172.16.0.0/12",
    "192.168.0.0/16",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "fc00::/7",
    "::1/128",
];

/// Maximum number of member names and addresses in a root's name constraints, because clients limit
/// the work that they spend on constraints.
const HOSTS_MAX: usize = 256;

/// The internal CA, parsed from the `ca` document. Its private keys stay encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Authority {
    /// The root, in PEM.
    pub certificate: String,
    /// The root's private key.
    pub key: Value,
    /// The new root, during a rotation.
    pub next_certificate: Option<String>,
    /// The new root's private key.
    pub next_key: Option<Value>,
    /// The new root, signed by the old one.
    pub cross_certificate: Option<String>,
    /// Name constraints: the domains and networks that the root may sign for (RFC 5280, section
    /// 4.2.1.10). Empty if unconstrained.
    pub permitted: Vec<String>,
    /// The name constraints of the new root.
    pub next_permitted: Vec<String>,
}

impl Authority {
    /// Returns the name constraints for a new root: the requested ones, private domains and
    /// networks, and the members' names and addresses.
    pub fn constraints(requested: &[String], roster: &Roster) -> Vec<String> {
        let defaults = ["internal", "localhost"].into_iter().chain(PRIVATE_NETWORKS);
        let subtrees = defaults.chain(requested.iter().map(String::as_str)).map(to_subtree);
        let base = Self { permitted: subtrees.collect(), ..Self::default() };

        let names = roster.current().map(|member| member.given_name.clone());
        let hosts = roster.current().flat_map(|member| &member.addresses).map(|at| at.host());
        let uncovered = names.chain(hosts).filter(|name| is_host_name(name) && !base.permits(name));
        let mut permitted: BTreeSet<_> =
            uncovered.take(HOSTS_MAX).map(|name| to_subtree(&name)).collect();
        permitted.extend(base.permitted);
        Vec::from_iter(permitted)
    }

    /// Returns the roots that clients should trust, in PEM.
    pub fn roots(&self) -> String {
        format!("{}{}", self.certificate, self.next_certificate.as_deref().unwrap_or_default())
    }

    /// Returns a hash of the root certificates. It changes when a rotation begins or ends, which
    /// signals that leaf certificates need a new chain.
    pub fn generation(&self) -> u64 {
        super::digest(&(&self.certificate, &self.next_certificate))
    }

    /// Whether `host` is an IP address in one of the [`PRIVATE_NETWORKS`].
    pub(super) fn is_private_ip(host: &str) -> bool {
        host.parse()
            .is_ok_and(|ip| PRIVATE_NETWORKS.iter().any(|net| is_in_network(ip, net) == Some(true)))
    }

    /// Whether the CA may sign for a DNS name or IP address. During a rotation both roots must
    /// permit it.
    pub fn permits(&self, name: &str) -> bool {
        [&self.permitted, &self.next_permitted].iter().all(|permitted| {
            permitted.is_empty() || permitted.iter().any(|subtree| is_in_subtree(name, subtree))
        })
    }
}

/// Returns the name constraint that permits a domain, a network or a single address.
fn to_subtree(text: &str) -> String {
    match text.parse::<IpAddr>() {
        Ok(ip) => format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 }),
        Err(_) => text.trim_matches('.').to_ascii_lowercase(),
    }
}

/// A name of letters alone does not count, because it may be a top-level domain: a node called
/// `dev` must not permit all of `.dev`.
fn is_host_name(name: &str) -> bool {
    !name.bytes().all(|byte| byte.is_ascii_alphabetic())
        && (name.parse::<IpAddr>().is_ok() || name.parse::<HostName>().is_ok())
}

fn is_in_subtree(name: &str, subtree: &str) -> bool {
    match name.parse() {
        Ok(ip) => is_in_network(ip, subtree).unwrap_or(false),
        Err(_) => name.strip_suffix(subtree).is_some_and(|s| s.is_empty() || s.ends_with('.')),
    }
}

fn is_in_network(ip: IpAddr, network: &str) -> Option<bool> {
    let (base, prefix) = network.split_once('/')?;
    let common = match (ip, base.parse().ok()?) {
        (IpAddr::V4(ip), IpAddr::V4(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
        (IpAddr::V6(ip), IpAddr::V6(base)) => (ip.to_bits() ^ base.to_bits()).leading_zeros(),
        _ => return None,
    };
    Some(common >= prefix.parse().ok()?)
}
