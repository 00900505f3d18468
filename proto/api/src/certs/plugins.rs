//! Plugins: the ways to prove to a CA that a name is ours.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{CA_PATIENCE, Dropped, Finding};
use crate::settings::Fields;
use crate::{Item, Listed, Method, Operation, Whole};

/// Lists the ACME plugins.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListPlugins {}

impl Operation for ListPlugins {
    type Answer = Listed<AcmePlugin>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "acme/plugins";
    const VERB: Verb = Verb::audit(Area::Cert);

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
    /// Fields of the section `acme/plugins`.
    pub fields: Fields,
    /// The fields to take away.
    pub unset: Vec<String>,
}

impl Operation for SetPlugin {
    type Answer = Whole<AcmePlugin>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/plugins/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// Tries an ACME plugin without a CA. It publishes a challenge, looks for it from several nodes, and withdraws it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct TestPlugin {
    /// The name of the plugin.
    pub name: String,
    /// The DNS name or IP address to try it with.
    pub domain: String,
}

impl Operation for TestPlugin {
    type Answer = Whole<PluginTest>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "acme/plugins/{name}/test";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }

    fn patience(&self) -> Duration {
        CA_PATIENCE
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
    type Answer = Whole<Dropped>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "acme/plugins/{name}";
    const VERB: Verb = Verb::modify(Area::Cert);

    fn resource(&self) -> Resource<'_> {
        Resource::Cert("")
    }
}

/// An ACME plugin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AcmePlugin {
    /// Its name.
    pub name: String,
    /// `http-01` or `dns-01`; empty where its document does not fit.
    pub challenge: String,
    /// Its fields, without the secret ones.
    pub fields: Fields,
    /// The certificates that use it.
    pub certs: Vec<String>,
}

impl Item for AcmePlugin {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Cert).on(Resource::Cert("")))
    }
}

/// What the test of a plugin found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PluginTest {
    /// Whether no finding has a fault.
    pub passed: bool,
    /// What each node saw.
    pub findings: Vec<Finding>,
}
