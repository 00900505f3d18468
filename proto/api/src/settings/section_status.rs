//! A summary of where the documents of one section are in effect.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Listed, Method, Operation, Restricted};

/// Lists the documents of a section, with their state on each node that they name. A node that does
/// not respond within two seconds is listed as `unknown`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSectionStatus {
    /// The name of the section.
    #[schemars(example = &"network")]
    pub section: String,
    /// The name of the only node to ask. All named nodes if absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
}

impl Operation for ListSectionStatus {
    type Answer = Listed<DocumentStatus>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "section-status/{*section}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A document with its state on each node that it names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DocumentStatus {
    /// The path of the document.
    pub path: String,
    /// The stamp of its latest change on the answering node.
    pub stamp: Option<String>,
    /// Its state on each node, sorted by name.
    pub nodes: Vec<DocumentOnNode>,
}

impl Restricted for DocumentStatus {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

/// The state of a document on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DocumentOnNode {
    /// The name of the node.
    pub node: String,
    /// The state.
    pub state: DocumentState,
    /// Why it is not active, and what to do.
    pub reason: Option<String>,
}

/// Whether a node has applied a document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DocumentState {
    /// It is in effect.
    Active,
    /// The node is about to apply it.
    Pending,
    /// The node cannot apply it.
    Failed,
    /// The document is disabled.
    Disabled,
    /// The document has no effect by design.
    StoredOnly,
    /// The node did not report.
    #[serde(other)]
    Unknown,
}
