//! Operations on certificates.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_TIMEOUT, Cert, Dropped, Plan};
use crate::settings::Fields;
use crate::{JsonResponse, Listed, Method, Operation, Recording};

/// Lists the certificates, soonest expiry first. For a per-node certificate, only the node in the
/// worst state is included.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListCerts {}

impl Operation for ListCerts {
    type Answer = Listed<Cert>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "certs";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows a certificate, with its status for each node that has its own instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetCert {
    /// The name of the certificate.
    pub name: String,
}

impl Operation for GetCert {
    type Answer = JsonResponse<Cert>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "certs/{name}";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Adds a certificate or changes its fields. Its nodes then order and deploy it automatically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs`. For a new certificate, `type` defaults to `acme`, and the
    /// account and plugin default to the only ones that exist.
    pub fields: Fields,
    /// The fields to remove.
    pub unset: Vec<String>,
}

impl Operation for SetCert {
    type Answer = JsonResponse<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("cert.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Estimates how much of the CA's rate limits a certificate uses. Nothing is written or sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PlanCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs` that override the stored ones.
    pub fields: Fields,
    /// The number of nodes to plan for, up to 10,000, if it exceeds the actual number.
    pub count: Option<u32>,
}

impl Operation for PlanCert {
    type Answer = JsonResponse<Plan>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/plan";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::Never;

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Makes the nodes retry a certificate's pending steps now, or renew the certificate. Returns
/// without waiting for the result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct OrderCert {
    /// The name of the certificate.
    pub name: String,
    /// Whether to renew even though the current certificate is valid.
    pub renew: bool,
    /// Limits the request to the named node's certificate; all nodes if omitted.
    pub on: Option<String>,
}

impl Operation for OrderCert {
    type Answer = JsonResponse<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/order";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("cert.request");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }
}

/// Revokes a certificate at its CA. A replacement with a new key is ordered, unless the certificate
/// is disabled.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RevokeCert {
    /// The name of the certificate.
    pub name: String,
    /// The revocation reason.
    pub reason: RevocationReason,
    /// Limits the request to the named node's certificate; all nodes if omitted.
    pub on: Option<String>,
}

impl Operation for RevokeCert {
    type Answer = JsonResponse<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/revoke";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("cert.revoke");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert(&self.name)
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Imports a certificate with its key, without placing an order. If no certificate has this name
/// yet, one is added. It applies only to this node unless it is shared, and has the type `manual`
/// unless it names an ACME account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportCert {
    /// The name of the certificate.
    pub name: String,
    /// Fields of the section `certs`. The names and key type are taken from the certificate.
    pub fields: Fields,
    /// The leaf certificate and its chain, in PEM.
    pub chain: String,
    /// The private key, in PEM.
    pub key: String,
}

impl Operation for ImportCert {
    type Answer = JsonResponse<Cert>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "certs/{name}/import";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("cert.import");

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
    type Answer = JsonResponse<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "certs/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("cert.remove");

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
    /// The private key is compromised.
    KeyCompromise = 1,
    /// Another certificate replaces it.
    Superseded = 4,
    /// The certificate's names are no longer in use.
    CessationOfOperation = 5,
}
