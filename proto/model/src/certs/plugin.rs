//! ACME challenge plugins: how the cluster proves to a CA that it controls a name (RFC 8555,
//! section 8).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    /// dns-01 with a hook that root has allowlisted on the host.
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
    /// Whether the plugin uses dns-01 instead of http-01.
    pub fn is_dns(&self) -> bool {
        matches!(self.method, Method::Rfc2136 { .. } | Method::Exec { .. })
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
        self.is_for(node) || !self.disable && !self.is_dns()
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
