//! ACME challenge plugins: how the cluster proves to a CA that it controls a name (RFC 8555,
//! section 8).

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::DnsProvider;

/// A challenge plugin, parsed from a document under `acme/plugins/`. Its secret fields stay
/// encrypted.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Plugin {
    /// How the challenge response is published.
    #[serde(flatten)]
    pub method: Method,
    /// How the pre-flight check affects an order.
    pub self_check: SelfCheck,
    /// How long a failing pre-flight check is retried, in seconds.
    pub self_check_timeout: u64,
    /// The recursive resolvers. If empty, the host's are used.
    #[serde(default)]
    pub resolvers: Vec<SocketAddr>,
    /// The authoritative name servers. If empty, the NS records are used.
    #[serde(default)]
    pub nameservers: Vec<SocketAddr>,
    /// For http-01: the port to which the CA connects.
    #[serde(default)]
    pub port: u16,
    /// For dns-01: the alias domain under whose `_acme-challenge` the records are written.
    pub alias: Option<String>,
    /// For dns-01: how long to wait after the records are written, in seconds.
    #[serde(default)]
    pub validation_delay: u64,
    nodes: Option<BTreeSet<NodeId>>,
    disable: bool,
    #[serde(default)]
    follow_cname: FollowCname,
    parallel: Option<bool>,
}

/// When a CNAME at `_acme-challenge` is taken as a delegation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum FollowCname {
    /// Unless it is the result of a wildcard record.
    #[default]
    Auto,
    /// Always.
    Always,
    /// Never.
    Never,
}

/// How a challenge response is published.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Method {
    /// http-01 served by the agent on port 80, which the privileged helper opens for it.
    Standalone,
    /// http-01 with files served by an existing web server.
    Webroot {
        /// The directory that contains `.well-known`.
        path: PathBuf,
    },
    /// http-01 behind a reverse proxy.
    Proxy {
        /// The address on which the agent listens.
        listen: SocketAddr,
    },
    /// dns-01 by dynamic updates (RFC 2136) with TSIG (RFC 8945).
    Rfc2136 {
        /// The primary name server.
        server: String,
        /// The name server's port.
        server_port: u16,
        /// The TSIG key name.
        key_name: String,
        /// The TSIG algorithm, such as `hmac-sha256`.
        key_algorithm: String,
        /// The key, in base64.
        key: Value,
    },
    /// dns-01 with a hook that root has allowlisted on the host, or else with the built-in
    /// [`DnsProvider`] of that name.
    #[serde(alias = "dns")]
    Exec {
        /// The hook's name in the allowlist.
        #[serde(alias = "api")]
        run: String,
        /// The hook's environment variables.
        data: Option<Value>,
    },
}

/// How the pre-flight check affects an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SelfCheck {
    /// Failures are shown, but the order proceeds.
    Warn,
    /// The order proceeds only if the check passes.
    Require,
    /// No check is run.
    Off,
}

impl Plugin {
    /// Adds the defaults that depend on the DNS provider to the fields of a plugin's document.
    pub(super) fn add_defaults_of_provider(fields: &mut BTreeMap<String, Value>) {
        let name = ["run", "api"].iter().find_map(|field| fields.get(*field)?.as_str());
        if let Some(seconds) =
            name.and_then(DnsProvider::from_name).and_then(DnsProvider::propagation_s)
        {
            fields.entry("self-check-timeout".to_owned()).or_insert(seconds.into());
        }
    }

    /// Whether the plugin uses dns-01 instead of http-01.
    pub fn is_dns(&self) -> bool {
        matches!(self.method, Method::Rfc2136 { .. } | Method::Exec { .. })
    }

    /// Whether the challenge type suits a name: dns-01 cannot validate an IP address, and http-01
    /// cannot validate a wildcard.
    pub(super) fn can_validate(&self, name: &str) -> bool {
        if self.is_dns() { name.parse::<IpAddr>().is_err() } else { !name.starts_with('*') }
    }

    /// Returns the built-in provider that the plugin names. A hook of that name takes precedence.
    pub fn provider(&self) -> Option<DnsProvider> {
        let Method::Exec { run, .. } = &self.method else { return None };
        DnsProvider::from_name(run)
    }

    /// Returns when a CNAME at `_acme-challenge` is followed.
    pub fn follow_cname(&self) -> FollowCname {
        self.follow_cname
    }

    /// Whether several orders may use the plugin at once. Many DNS APIs replace a whole record set or
    /// zone, so that one node would delete the value of another.
    pub fn allows_concurrent_orders(&self) -> bool {
        match (&self.method, self.parallel) {
            (Method::Exec { .. }, Some(parallel)) => parallel,
            (Method::Exec { .. }, None) => {
                self.provider().is_some_and(DnsProvider::allows_concurrent_orders)
            }
            _ => true,
        }
    }

    /// Returns how many challenges of one order can be published at the same time.
    pub fn challenges_at_once(&self) -> usize {
        match self.provider() {
            Some(provider) if provider.holds_one_value() => 1,
            // All names of an account share one record, which keeps the two latest values.
            Some(DnsProvider::AcmeDns) => 2,
            _ => usize::MAX,
        }
    }

    /// Returns the ACME challenge type.
    pub fn challenge_type(&self) -> &'static str {
        if self.is_dns() { "dns-01" } else { "http-01" }
    }

    /// Whether a node may serve challenges or update DNS with this plugin.
    pub fn is_for(&self, node: &NodeId) -> bool {
        !self.disable && self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }

    /// Whether a node can order with this plugin. For http-01, other nodes can serve the challenge
    /// on its behalf.
    pub fn can_order(&self, node: &NodeId) -> bool {
        self.is_for(node) || (!self.disable && !self.is_dns())
    }
}

/// A CA's challenge for one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// A DNS name, with `*.` in front for a wildcard, or an IP address.
    pub name: String,
    /// The CA's token, in base64url.
    pub token: String,
}

/// One node's result in the pre-flight check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The node that ran the check.
    pub from: String,
    /// The name being validated.
    pub name: String,
    /// What was checked, such as `http://192.0.2.1:80`, `TXT at 192.0.2.53:53` or `CAA`.
    pub target: String,
    /// The failure. Absent if the check passed.
    pub fault: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_provider_gets_a_longer_self_check_unless_one_is_set() {
        let timeout = |fields: Value| {
            let mut fields = serde_json::from_value(fields).unwrap();
            Plugin::add_defaults_of_provider(&mut fields);
            fields.remove("self-check-timeout")
        };
        assert_eq!(timeout(serde_json::json!({"api": "porkbun"})), Some(600.into()));
        assert_eq!(
            timeout(serde_json::json!({"api": "porkbun", "self-check-timeout": 5})),
            Some(5.into())
        );
        assert_eq!(timeout(serde_json::json!({"run": "own-hook"})), None);
    }
}
