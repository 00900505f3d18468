//! Documents whose `nodes` name hosts that are no longer members.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Listed, Method, Operation, Restricted};

/// Lists the documents that miss a node because they name a former member. A document names nodes by
/// their IDs, and a host that was replaced or restored has a new one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListFormerNodes {}

impl Operation for ListFormerNodes {
    type Answer = Listed<FormerNodes>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "former-nodes";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A document that names former members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FormerNodes {
    /// The document.
    pub path: String,
    /// Their names, or the start of the ID of one whose name is unknown.
    pub nodes: Vec<String>,
}

impl FormerNodes {
    /// Says what is wrong.
    pub fn message(&self) -> String {
        format!(
            "{} names former members ({}), so it does not apply to the hosts that replaced them",
            self.path,
            self.nodes.join(", ")
        )
    }

    /// Says what to do.
    pub fn hint(&self) -> String {
        format!("set its nodes again: `peerage settings set {} nodes=NAME,...`", self.path)
    }
}

impl Restricted for FormerNodes {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(ListFormerNodes::PRIVILEGE.on(Resource::Setting(&self.path)))
    }
}
