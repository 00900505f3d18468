//! Operations on the cluster's internal CA.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording};

/// Shows the internal CA, with the root certificates to trust.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetCa {}

impl Operation for GetCa {
    type Answer = JsonResponse<Ca>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "ca";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Creates the internal CA, and the certificate `pages` for the web UI of all nodes. The CA may
/// sign for `internal`, `localhost`, private networks, and the current names and addresses of the
/// nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct InitCa {
    /// Additional domains, and networks as address/prefix, that the CA may sign for.
    pub permit: Vec<String>,
    /// Whether the CA may sign for any name.
    pub unconstrained: bool,
}

impl Operation for InitCa {
    type Answer = JsonResponse<Ca>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ca";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("ca.create");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Rotates the internal CA: adds a new root beside the old one, or removes the old one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RotateCa {
    /// Additional domains and networks that the new root may sign for.
    pub permit: Vec<String>,
    /// Whether to remove the old root, once all clients trust the new one.
    pub finish: bool,
    /// Whether to finish even if some nodes do not serve certificates from the new root yet.
    pub force: bool,
}

impl Operation for RotateCa {
    type Answer = JsonResponse<Ca>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ca/rotate";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("ca.rotate");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// The cluster's internal CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ca {
    /// The root certificate, followed by the new root during a rotation.
    pub roots: Vec<CaRoot>,
    /// The root certificates in PEM, as one file for clients to trust.
    pub pem: String,
    /// The domains and networks that the CA may sign for; empty if unconstrained.
    pub permitted: Vec<String>,
    /// The nodes that do not serve certificates of the newest root yet.
    pub behind: Vec<String>,
    /// Former members that know a root key. If there are any, rotate the CA and finish the
    /// rotation.
    pub known_to: Vec<String>,
}

impl Ca {
    /// Returns whether the next step is to finish a rotation, rather than to create a new root.
    pub fn awaits_finish(&self) -> bool {
        self.roots.get(1).is_some_and(|new| !new.exposed)
    }
}

/// A root certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CaRoot {
    /// The common name.
    pub name: String,
    /// The SHA-256 fingerprint, as browsers show it.
    pub fingerprint: String,
    /// The expiry time, in milliseconds since 1970.
    pub until_ms: u64,
    /// Whether a former member knows the private key.
    #[serde(default)]
    pub exposed: bool,
}
