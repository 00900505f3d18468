//! Certificate status types. Times are in milliseconds since 1970.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Finding, Leaf, Step};
use crate::Restricted;
use crate::settings::Fields;

/// A configured certificate, with one instance per node or a single shared one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cert {
    /// The certificate's name.
    pub name: String,
    /// The fields of the certificate's settings document, with node ids replaced by names.
    pub fields: Fields,
    /// The worst state among the certificate's instances.
    pub state: CertState,
    /// The error or the reason for waiting, including the CA's message.
    pub why: Option<String>,
    /// The earliest expiry among the instances, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Whether an instance has passed three quarters of its lifetime. Renewal is due well before
    /// that.
    #[serde(default)]
    pub ends_soon: bool,
    /// The number of nodes that use the certificate.
    pub nodes: usize,
    /// The number of nodes that have deployed the current certificate.
    pub deployed: usize,
    /// The instances, worst state first.
    pub instances: Vec<CertInstance>,
}

impl Cert {
    /// Returns whether the certificate is issued, but neither the web UI uses it nor is it written
    /// to files.
    pub fn is_unused(&self) -> bool {
        self.until_ms.is_some()
            && self.fields.get("web").is_none_or(|web| web != true)
            && !self.fields.contains_key("folder")
    }
}

impl Restricted for Cert {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::CertAudit.on(Resource::Cert(&self.name)))
    }
}

/// One X.509 certificate, and the progress of its renewal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertInstance {
    /// The node that the instance belongs to; `None` if it is shared.
    pub node: Option<String>,
    /// The instance's state.
    pub state: CertState,
    /// The error or the reason for waiting.
    pub why: Option<String>,
    /// The names that the certificate should cover.
    pub names: Vec<String>,
    /// The current certificate.
    pub leaf: Option<Leaf>,
    /// The first half of the SHA-256 of the certificate's public key, in hex.
    pub key_id: Option<String>,
    /// The last completed step of the order; `None` if no step is complete yet.
    pub step: Option<Step>,
    /// The node that is currently placing the order.
    pub holder: Option<String>,
    /// The time of the next renewal or retry, in milliseconds since 1970.
    pub next_ms: Option<u64>,
    /// Whether the CA has suggested a renewal window (RFC 9773).
    pub has_window: bool,
    /// The number of consecutive failed attempts.
    pub failures: u32,
    /// The results of the latest check of the ACME challenge by the cluster's own nodes.
    pub findings: Vec<Finding>,
    /// The deployment status on each node.
    pub deployments: Vec<Deployment>,
}

/// The deployment status of a certificate on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deployment {
    /// The name of the node.
    pub node: String,
    /// Whether the node has deployed the current certificate.
    pub done: bool,
    /// The serial number of the last certificate that the node deployed.
    pub serial: Option<String>,
    /// Why the current certificate is not deployed.
    pub fault: Option<String>,
}

/// The state of a certificate, ordered from worst to best.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum CertState {
    /// The certificate has expired, and no order is in progress.
    Expired,
    /// The latest attempt to order the certificate failed, or no attempt is possible.
    Failing,
    /// Issued, but a node failed to deploy it or is offline.
    Undeployed,
    /// Renewal is due, but no node is renewing it.
    Due,
    /// The order is delayed by a rate limit or backoff of the CA, or because the certificate's node
    /// is offline.
    Waiting,
    /// An order is in progress.
    Ordering,
    /// Issued, and being deployed.
    Deploying,
    /// Every node that uses the certificate has deployed it.
    Valid,
    /// The certificate is disabled.
    Disabled,
}

impl CertState {
    /// Returns whether work is in progress, so that the state will change soon.
    pub fn is_under_way(self) -> bool {
        matches!(self, Self::Ordering | Self::Deploying)
    }

    /// Returns whether the state needs an administrator's attention.
    pub fn needs_attention(self) -> bool {
        self <= Self::Due
    }
}
