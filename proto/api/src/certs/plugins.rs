//! ACME challenge plugins, which prove control of a name to a CA.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_TIMEOUT, Dropped, Finding};
use crate::settings::Fields;
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted};

/// Lists the ACME plugins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListPlugins {}

impl Operation for ListPlugins {
    type Answer = Listed<AcmePlugin>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/plugins";
    const PRIVILEGE: Privilege = Privilege::CertAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Adds an ACME plugin, or changes its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetPlugin {
    /// The name of the plugin.
    pub name: String,
    /// The fields to set, as defined by the settings section `acme/plugins`.
    pub fields: Fields,
    /// The fields to remove.
    pub unset: Vec<String>,
}

impl Operation for SetPlugin {
    type Answer = JsonResponse<AcmePlugin>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/plugins/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-plugin.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Tests an ACME plugin without contacting a CA. It publishes a challenge, checks it from several
/// nodes, and withdraws it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TestPlugin {
    /// The name of the plugin.
    pub name: String,
    /// The DNS name or IP address to test with.
    pub domain: String,
}

impl Operation for TestPlugin {
    type Answer = JsonResponse<PluginTest>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/plugins/{name}/test";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-plugin.test");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn timeout(&self) -> Duration {
        CA_TIMEOUT
    }
}

/// Removes an ACME plugin that no certificate uses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemovePlugin {
    /// The name of the plugin.
    pub name: String,
}

impl Operation for RemovePlugin {
    type Answer = JsonResponse<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "acme/plugins/{name}";
    const PRIVILEGE: Privilege = Privilege::CertModify;
    const TASK: Recording = Recording::As("acme-plugin.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// An ACME plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcmePlugin {
    /// The plugin's name.
    pub name: String,
    /// `http-01` or `dns-01`; empty if the plugin's settings are invalid.
    pub challenge: String,
    /// The plugin's fields, excluding secrets.
    pub fields: Fields,
    /// The certificates that use the plugin.
    pub certs: Vec<String>,
}

impl Restricted for AcmePlugin {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::CertAudit.on(Resource::Cert("")))
    }
}

/// The result of a plugin test.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PluginTest {
    /// Whether all checks succeeded.
    pub passed: bool,
    /// The result of the challenge check on each node.
    pub findings: Vec<Finding>,
}
