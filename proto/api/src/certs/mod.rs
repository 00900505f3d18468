//! Certificate operations: ACME accounts, plugins, orders and the internal CA.

mod accounts;
mod ca;
mod orders;
mod plugins;
mod report;
mod status;

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use accounts::{
    AccountState, AcmeAccount, AddAccount, DeactivateAccount, GetAccount, ListAccounts,
    RemoveAccount, RolloverAccount, UpdateAccount,
};
pub use ca::{Ca, CaRoot, GetCa, InitCa, RotateCa};
pub use orders::{
    GetCert, ImportCert, ListCerts, OrderCert, PlanCert, RemoveCert, RevocationReason, RevokeCert,
    SetCert,
};
pub use peerage_model::certs::{Cost, DIRECTORIES, Finding, Leaf, Limit, Plan, Step};
pub use plugins::{AcmePlugin, ListPlugins, PluginTest, RemovePlugin, SetPlugin, TestPlugin};
pub use status::{Cert, CertInstance, CertState, Deployment};

/// Timeout for operations that wait for a CA or for DNS.
pub const CA_TIMEOUT: Duration = Duration::from_secs(180);

/// An account, a plugin or a certificate that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Dropped {
    /// The name of the removed account, plugin or certificate.
    pub name: String,
}
