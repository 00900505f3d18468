//! The Data Center's own CA.

use peerage_model::access::{Area, Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Method, Operation, Whole};

/// Shows the Data Center's CA, with the roots to trust.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetCa {}

impl Operation for GetCa {
    type Answer = Whole<Ca>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "ca";
    const VERB: Verb = Verb::audit(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Makes the Data Center's CA, and the certificate `pages` for the pages of all nodes. The CA may sign for `internal`,
/// `localhost`, private networks, and the present names and addresses of the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InitCa {
    /// Further domains, and networks as address/prefix, that it may sign for.
    pub permit: Vec<String>,
    /// Whether it may sign for any name.
    pub unconstrained: bool,
}

impl Operation for InitCa {
    type Answer = Whole<Ca>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ca";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Gives the Data Center's CA a new root beside the old one, or drops the old one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RotateCa {
    /// Further domains and networks that the new root may sign for.
    pub permit: Vec<String>,
    /// Whether to drop the old root, since all clients trust the new one.
    pub finish: bool,
    /// Whether to finish though some nodes do not serve certificates of the new root yet.
    pub force: bool,
}

impl Operation for RotateCa {
    type Answer = Whole<Ca>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ca/rotate";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// The Data Center's CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ca {
    /// Its root, and during a rotation the new one after it.
    pub roots: Vec<CaRoot>,
    /// These roots in PEM: the file that clients trust.
    pub pem: String,
    /// The domains and networks that it may sign for; empty for all.
    pub permitted: Vec<String>,
    /// The nodes that do not serve certificates of the newest root yet.
    pub behind: Vec<String>,
    /// The nodes that are gone and know the key of a root. Rotate and finish if there are any.
    pub known_to: Vec<String>,
}

impl Ca {
    /// Whether the next step is to finish a rotation. Otherwise it is to make a new root, if there is any.
    pub fn awaits_finish(&self) -> bool {
        self.roots.get(1).is_some_and(|new| !new.exposed)
    }
}

/// A root certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CaRoot {
    /// Its common name.
    pub name: String,
    /// Its SHA-256, as browsers show it.
    pub fingerprint: String,
    /// When it ends, in milliseconds since 1970.
    pub until_ms: u64,
    /// Whether a node that is gone knows its key.
    #[serde(default)]
    pub exposed: bool,
}
