//! How the fleet proves to a CA that it controls a name (RFC 8555, section 8).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A document below `acme/plugins/`. Secrets are as they are stored: sealed.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Plugin {
    /// How the proof is published.
    #[serde(flatten)]
    pub method: Method,
    /// What the pre-flight means for an order.
    pub self_check: SelfCheck,
    /// For how long the pre-flight is repeated until it passes, in seconds.
    pub self_check_timeout: u64,
    /// The recursive name servers; those of the host where there are none.
    #[serde(default)]
    pub resolvers: Vec<SocketAddr>,
    /// The authoritative name servers; those of the NS records where there are none.
    #[serde(default)]
    pub nameservers: Vec<SocketAddr>,
    /// For http-01: the port at which the CA asks.
    #[serde(default)]
    pub port: u16,
    /// For dns-01: the domain below whose `_acme-challenge` the records are written.
    pub alias: Option<String>,
    /// For dns-01: how long to wait after the records are written, in seconds.
    #[serde(default)]
    pub validation_delay: u64,
    nodes: Option<BTreeSet<NodeId>>,
    disable: bool,
}

/// How a proof is published.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum Method {
    /// http-01 on port 80, which the hands open.
    Standalone,
    /// http-01 by files that a web server serves.
    Webroot {
        /// The folder above `.well-known`.
        path: PathBuf,
    },
    /// http-01 on a port to which a proxy passes the requests.
    Proxy {
        /// Where the agent listens.
        listen: SocketAddr,
    },
    /// dns-01 by dynamic updates (RFC 2136) with TSIG (RFC 8945).
    Rfc2136 {
        /// The primary name server.
        server: String,
        /// Its port.
        server_port: u16,
        /// The name of the key.
        key_name: String,
        /// Its algorithm, such as `hmac-sha256`.
        key_algorithm: String,
        /// The key, in base64.
        key: Value,
    },
    /// dns-01 by a hook that root lists on the host.
    #[serde(alias = "dns")]
    Exec {
        /// Its name in the list.
        #[serde(alias = "api")]
        run: String,
        /// Its environment variables.
        data: Option<Value>,
    },
}

/// What the pre-flight means for an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SelfCheck {
    /// Its findings are shown, and the CA is asked all the same.
    Warn,
    /// The CA is asked only if it passes.
    Require,
    /// There is none.
    Off,
}

impl Plugin {
    /// Whether it proves by DNS, and not by HTTP.
    pub fn is_dns(&self) -> bool {
        matches!(self.method, Method::Rfc2136 { .. } | Method::Exec { .. })
    }

    /// The type of its challenges, as ACME names it.
    pub fn challenge_type(&self) -> &'static str {
        if self.is_dns() { "dns-01" } else { "http-01" }
    }

    /// Whether a node may answer, or change DNS, with it.
    pub fn is_for(&self, node: &NodeId) -> bool {
        !self.disable && self.nodes.as_ref().is_none_or(|nodes| nodes.contains(node))
    }

    /// Whether a node can order with it. Other nodes can answer http-01 for that node.
    pub fn lets_order(&self, node: &NodeId) -> bool {
        self.is_for(node) || !self.disable && !self.is_dns()
    }
}

/// What the CA wants to see for one name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// A DNS name, with `*.` in front for a wildcard, or an IP address.
    pub name: String,
    /// The CA's token, in base64url.
    pub token: String,
}

/// What one node saw in the pre-flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// The name of the node that looked.
    pub from: String,
    /// The name that is to be proved.
    pub name: String,
    /// What it looked at, such as `http://192.0.2.1:80`, `TXT at 192.0.2.53:53` or `CAA`.
    pub target: String,
    /// What is wrong; `None` where the check passed.
    pub fault: Option<String>,
}
