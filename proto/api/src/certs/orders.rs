//! What can be asked about a certificate.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_PATIENCE, Cert, Dropped, Plan};
use crate::settings::Fields;
use crate::{Listed, Method, Operation, Whole};

/// Lists the certificates, those that end first at the top. Each has only its worst instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListCerts {}

impl Operation for ListCerts {
    type Answer = Listed<Cert>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "certs";
    const VERB: Verb = Verb::audit(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows a certificate with all its instances.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetCert {
    /// The name of the certificate.
    pub name: String,
}

impl Operation for GetCert {
    type Answer = Whole<Cert>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "certs/{name}";
    const VERB: Verb = Verb::audit(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Adds a certificate, or changes its fields. Its nodes then order and deploy it by themselves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs`. A new one without `type` is `acme`, and gets the only account and the only plugin
    /// unless it names others.
    pub fields: Fields,
    /// The fields to take away.
    pub unset: Vec<String>,
}

impl Operation for SetCert {
    type Answer = Whole<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Tells what a certificate costs against the CA's limits. Nothing is written or sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PlanCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs`, over those that are stored.
    pub fields: Fields,
    /// Plans for so many nodes, up to 10,000, if that is more than there are.
    pub count: Option<u32>,
}

impl Operation for PlanCert {
    type Answer = Whole<Plan>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/plan";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Has the nodes try now what a certificate still lacks, or renew it. The answer does not wait for them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OrderCert {
    /// The name of the certificate.
    pub name: String,
    /// Whether to get a new certificate though the one in force is good.
    pub renew: bool,
    /// The node whose own certificate is meant; all where it is missing.
    pub on: Option<String>,
}

impl Operation for OrderCert {
    type Answer = Whole<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/order";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Has the CA revoke a certificate. A new one with a new key is ordered, unless the certificate is disabled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RevokeCert {
    /// The name of the certificate.
    pub name: String,
    /// Why.
    pub reason: RevocationReason,
    /// The node whose own certificate is meant; all where it is missing.
    pub on: Option<String>,
}

impl Operation for RevokeCert {
    type Answer = Whole<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/revoke";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
    }
}

/// Takes over a certificate with its key, without a new order. A new one is for this node unless it is shared, and is
/// `manual` unless it names an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs`. Names and key type follow from the certificate.
    pub fields: Fields,
    /// The leaf and the certificates that lead to its root, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
}

impl Operation for ImportCert {
    type Answer = Whole<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/import";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Stops renewing a certificate. Its files stay, and it is not revoked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveCert {
    /// The name of the certificate.
    pub name: String,
}

impl Operation for RemoveCert {
    type Answer = Whole<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "certs/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Why a certificate is revoked (RFC 5280, section 5.3.1).
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum RevocationReason {
    /// No reason is given.
    #[default]
    Unspecified = 0,
    /// Somebody else has its key.
    KeyCompromise = 1,
    /// Another certificate replaces it.
    Superseded = 4,
    /// Its names are not ours any more.
    CessationOfOperation = 5,
}
