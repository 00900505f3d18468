//! ACME account operations.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_TIMEOUT, Dropped};
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted};

/// Lists the ACME accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListAccounts {}

impl Operation for ListAccounts {
    type Answer = Listed<AcmeAccount>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/accounts";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows an ACME account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for GetAccount {
    type Answer = JsonResponse<AcmeAccount>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/accounts/{name}";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Registers an ACME account at a CA, once for the whole cluster. Repeating the request completes
/// an interrupted registration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddAccount {
    /// The name of the account.
    pub name: String,
    /// `letsencrypt` (the default), `letsencrypt-staging`, `zerossl`, `google`, or the URL of a directory.
    pub directory: Option<String>,
    /// Contact e-mail addresses for the CA.
    pub contact: Vec<String>,
    /// Whether the caller accepts the CA's terms of service. If not, the error gives their URL.
    pub agree: bool,
    /// The key id for external account binding.
    pub eab_kid: Option<String>,
    /// The HMAC key for external account binding, in base64url.
    pub eab_hmac_key: Option<String>,
    /// The root certificates that verify the CA's server, in PEM.
    pub ca: Option<String>,
}

impl Operation for AddAccount {
    type Answer = JsonResponse<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-account.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Updates the contacts of an ACME account, both locally and at its CA.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateAccount {
    /// The name of the account.
    pub name: String,
    /// The contact e-mail addresses.
    pub contact: Vec<String>,
}

impl Operation for UpdateAccount {
    type Answer = JsonResponse<AcmeAccount>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "acme/accounts/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-account.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Rolls an ACME account over to a new key. If this node stops partway, another node completes the
/// rollover.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RolloverAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for RolloverAccount {
    type Answer = JsonResponse<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}/rollover";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-account.rollover");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Permanently deactivates an ACME account at its CA. Its certificates stay valid but are not
/// renewed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeactivateAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for DeactivateAccount {
    type Answer = JsonResponse<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}/deactivate";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-account.deactivate");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Removes an ACME account that no certificate uses. The CA is not notified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for RemoveAccount {
    type Answer = JsonResponse<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "acme/accounts/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-account.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// An ACME account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcmeAccount {
    /// The account's name.
    pub name: String,
    /// The directory URL of the CA.
    pub directory: String,
    /// The account's state.
    pub state: AccountState,
    /// The account URL at the CA.
    pub url: Option<String>,
    /// The thumbprint of the account key (RFC 7638); `None` if this node cannot decrypt the key.
    pub thumbprint: Option<String>,
    /// The contact e-mail addresses.
    pub contact: Vec<String>,
    /// The accepted terms of service.
    pub terms: Option<String>,
    /// Who accepted the terms.
    pub agreed_by: Option<String>,
    /// When the terms were accepted, in milliseconds since 1970.
    pub agreed_ms: Option<u64>,
    /// The key id for external account binding.
    pub eab_kid: Option<String>,
    /// The certificates that use this account.
    pub certs: Vec<String>,
}

impl Restricted for AcmeAccount {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::CertAudit.on(Resource::Cert("")))
    }
}

/// The state of an ACME account.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum AccountState {
    /// The CA has not confirmed the account yet.
    Registering,
    /// The account can order certificates.
    Valid,
    /// A key rollover is in progress; orders wait for it.
    RollingOver,
    /// The account is permanently deactivated.
    Deactivated,
}
