//! Certificate operations: ACME accounts, plugins, orders and the internal CA.

mod accounts;
mod ca;
mod orders;
mod plugins;
mod report;
mod status;

use std::time::Duration;

pub use accounts::{
    AccountState, AcmeAccount, AddAccount, DeactivateAccount, GetAccount, ListAccounts,
    RemoveAccount, RolloverAccount, UpdateAccount,
};
pub use ca::{Ca, CaRoot, GetCa, InitCa, RotateCa};
pub use orders::{
    GetCert, ImportCert, ListCerts, OrderCert, PlanCert, RemoveCert, RevocationReason, RevokeCert,
    SetCert,
};
pub use peerage_certs_proto::{
    API_URL, Cost, DIRECTORIES, DnsProvider, Finding, Leaf, Limit, PLUGINS, Plan, Step,
    open_directories,
};
pub use peerage_settings::is_provider_variable;
pub use plugins::{AcmePlugin, ListPlugins, PluginTest, RemovePlugin, SetPlugin, TestPlugin};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use status::{Cert, CertInstance, CertState, Deployment};

/// Timeout for operations that wait for a CA or for DNS.
pub const CA_TIMEOUT: Duration = Duration::from_secs(180);

/// An account, a plugin or a certificate that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Dropped {
    /// The name of the removed account, plugin or certificate.
    pub name: String,
}

/// Checks the credentials in the fields of a plugin for a built-in provider, in any of their spellings.
///
/// # Errors
/// A variable is missing or wrong.
pub fn check_provider_fields(
    provider: DnsProvider,
    mut fields: crate::settings::Fields,
) -> Result<(), peerage_settings::dns_provider::ProviderDataError> {
    let path = format!("{PLUGINS}{}", provider.name());
    peerage_settings::normalize_fields(&path, &Default::default(), &mut fields);
    let data = fields.remove("data").and_then(|data| serde_json::from_value(data).ok());
    provider.check_data(&data.unwrap_or_default())
}
