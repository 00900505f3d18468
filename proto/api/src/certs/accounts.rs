//! Accounts at CAs that speak ACME.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_PATIENCE, Dropped};
use crate::{Item, Listed, Method, Operation, Whole};

/// Lists the ACME accounts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListAccounts {}

impl Operation for ListAccounts {
    type Answer = Listed<AcmeAccount>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/accounts";
    const VERB: Verb = Verb::audit(Area::Cert);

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
    type Answer = Whole<AcmeAccount>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/accounts/{name}";
    const VERB: Verb = Verb::audit(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Registers an account at a CA, once for all nodes. Asking again for the same account finishes a registration that
/// was cut off.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddAccount {
    /// The name of the account.
    pub name: String,
    /// `letsencrypt` (the default), `letsencrypt-staging`, `zerossl`, `google`, `buypass`, or the URL of a directory.
    pub directory: Option<String>,
    /// Mail addresses that the CA may write to.
    pub contact: Vec<String>,
    /// Whether the caller agrees to the CA's terms. Without it the error tells where they are.
    pub agree: bool,
    /// The key id for external account binding.
    pub eab_kid: Option<String>,
    /// The key for it, in base64url.
    pub eab_hmac_key: Option<String>,
    /// The roots that the CA's server is verified with, in PEM.
    pub ca: Option<String>,
}

impl Operation for AddAccount {
    type Answer = Whole<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
    }
}

/// Gives an ACME account other contacts, here and at its CA.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct UpdateAccount {
    /// The name of the account.
    pub name: String,
    /// The mail addresses.
    pub contact: Vec<String>,
}

impl Operation for UpdateAccount {
    type Answer = Whole<AcmeAccount>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "acme/accounts/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
    }
}

/// Gives an ACME account a new key. If this node stops halfway, another one finishes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RolloverAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for RolloverAccount {
    type Answer = Whole<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}/rollover";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
    }
}

/// Closes an ACME account at its CA for good. Its certificates stay valid, and are not renewed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DeactivateAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for DeactivateAccount {
    type Answer = Whole<AcmeAccount>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/accounts/{name}/deactivate";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
    }
}

/// Forgets an ACME account that no certificate uses. The CA is not told.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveAccount {
    /// The name of the account.
    pub name: String,
}

impl Operation for RemoveAccount {
    type Answer = Whole<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "acme/accounts/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// An ACME account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcmeAccount {
    /// Its name.
    pub name: String,
    /// The directory of its CA.
    pub directory: String,
    /// How it stands.
    pub state: AccountState,
    /// Its URL at the CA.
    pub url: Option<String>,
    /// The thumbprint of its key (RFC 7638); `None` where this node cannot open the key.
    pub thumbprint: Option<String>,
    /// Its mail addresses.
    pub contact: Vec<String>,
    /// The terms that were agreed to.
    pub terms: Option<String>,
    /// Who agreed.
    pub agreed_by: Option<String>,
    /// When, in milliseconds since 1970.
    pub agreed_ms: Option<u64>,
    /// The key id for external account binding.
    pub eab_kid: Option<String>,
    /// The certificates that use it.
    pub certs: Vec<String>,
}

impl Item for AcmeAccount {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Cert).on(Resource::Cert("")))
    }
}

/// How an ACME account stands.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "kebab-case")]
pub enum AccountState {
    /// The CA has not confirmed it yet.
    Registering,
    /// It can order.
    Valid,
    /// It is getting a new key, and orders wait.
    RollingOver,
    /// It is closed for good.
    Deactivated,
}
