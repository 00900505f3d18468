//! How a certificate stands. Times are in milliseconds since 1970.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Finding, Leaf, Step};
use crate::Item;
use crate::settings::Fields;

/// A certificate of the settings: one instance for each node, or one that the nodes share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cert {
    /// Its name.
    pub name: String,
    /// Its fields, as they are stored, with the names of nodes.
    pub fields: Fields,
    /// The worst state of its instances.
    pub state: CertState,
    /// What is wrong, or what it waits for, with the CA's own words.
    pub why: Option<String>,
    /// When the first of its instances ends, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Whether an instance has lived three quarters of its life. Its renewal is due well before.
    #[serde(default)]
    pub ends_soon: bool,
    /// How many nodes get it.
    pub nodes: usize,
    /// How many of them have deployed the certificate in force.
    pub deployed: usize,
    /// Its instances, the worst first.
    pub instances: Vec<CertInstance>,
}

impl Item for Cert {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Cert).on(Resource::Cert(&self.name)))
    }
}

/// One X.509 certificate, and the way to the next one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CertInstance {
    /// The node whose own it is; `None` for a shared one.
    pub node: Option<String>,
    /// How it stands.
    pub state: CertState,
    /// What is wrong, or what it waits for.
    pub why: Option<String>,
    /// The names that it is to have.
    pub names: Vec<String>,
    /// The certificate in force.
    pub leaf: Option<Leaf>,
    /// The first half of the SHA-256 of its public key, in hex.
    pub key_id: Option<String>,
    /// The latest step that is done; `None` before the first.
    pub step: Option<Step>,
    /// The node that orders now.
    pub holder: Option<String>,
    /// When it is renewed or tried again, in milliseconds since 1970.
    pub next_ms: Option<u64>,
    /// Whether the CA has told when to renew (RFC 9773).
    pub has_window: bool,
    /// How many attempts have failed in a row.
    pub failures: u32,
    /// The latest pre-flight.
    pub findings: Vec<Finding>,
    /// What each of its nodes serves.
    pub deployments: Vec<Deployment>,
}

/// What one node serves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Deployment {
    /// The name of the node.
    pub node: String,
    /// Whether it has deployed the certificate in force.
    pub done: bool,
    /// The serial number that it deployed last.
    pub serial: Option<String>,
    /// Why it has not deployed the certificate in force.
    pub fault: Option<String>,
}

/// How a certificate stands, the worst first.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum CertState {
    /// It has ended, and no order is under way.
    Expired,
    /// The latest attempt failed, or none can be made.
    Failing,
    /// It is issued, and a node failed to deploy it or is down.
    Undeployed,
    /// Its renewal is due, and nobody renews it now.
    Due,
    /// It waits for a limit or a pause of the CA, or for its node.
    Waiting,
    /// An order is under way.
    Ordering,
    /// It is issued, and its nodes deploy it.
    Deploying,
    /// All its nodes have deployed it.
    Valid,
    /// It is turned off.
    Disabled,
}

impl CertState {
    /// Whether nodes work on it, so that it changes soon.
    pub fn is_under_way(self) -> bool {
        matches!(self, Self::Ordering | Self::Deploying)
    }

    /// Whether a person should look at it.
    pub fn needs_person(self) -> bool {
        self <= Self::Due
    }
}
