//! The per-node audit log: lists and reverts the changes that one node has signed.

use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{WrittenChange, write_timeout};
use crate::{
    JsonResponse, Listed, Method, Named, Operation, Recording, Restricted, Since, Span, Wait,
    WaitOutcome, deserialize_flag,
};

/// Lists the changes that a node has signed, newest first: settings writes, member admissions and
/// removals, invitations, and permission changes. Entries are selected by signer, regardless of
/// which user the node claims requested them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "ListDeeds")]
pub struct ListAuditEntries {
    /// The node's name, id or id prefix. Removed nodes are accepted too.
    pub node: String,
    /// The start of the time range.
    pub since: Since,
    /// Only the settings at or below this path.
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
}

impl Operation for ListAuditEntries {
    type Answer = Listed<AuditEntry>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "deeds/{node}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The category of an audit log entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "DeedKind")]
pub enum AuditEntryKind {
    /// A settings document.
    Settings,
    /// A member, an invitation, or the cluster itself.
    Members,
    /// Access control, or a category unknown to this version.
    #[default]
    #[serde(other)]
    Access,
}

/// One change that a node has signed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Deed")]
pub struct AuditEntry {
    /// The entry's category.
    pub kind: AuditEntryKind,
    /// When the change was written, by that node's clock, as RFC 3339.
    pub at: String,
    /// Who requested the change, according to that node; `made-up key ID` if it is signed by a key
    /// that no member admitted.
    pub actor: String,
    /// The changed document; empty if this is not a settings change.
    pub path: String,
    /// The change's stamp, which identifies it in the history.
    pub stamp: String,
    /// What was written to the document.
    pub change: WrittenChange,
    /// A description of the change, if it is not a settings change.
    pub message: String,
    /// Whether any part of the change is still in effect.
    pub current: bool,
    /// The command that reverts just this change, if there is one.
    pub command: Option<String>,
}

impl Restricted for AuditEntry {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(match self.kind {
            AuditEntryKind::Settings => Privilege::SettingsAudit.on(Resource::Setting(&self.path)),
            AuditEntryKind::Members => Privilege::MemberAudit.on(Resource::Root),
            AuditEntryKind::Access => Privilege::AccessAudit.on(Resource::Access),
        })
    }
}

/// Reverts a node's writes to the settings, and revokes the invitations that it created.
///
/// Each field that still has the node's value is reset to its previous value. Later writes by
/// others are kept. Members that the node admitted are also kept, and are listed in the response.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RevertDeeds")]
pub struct RevertNodeChanges {
    /// The node's name, id or id prefix. Removed nodes are accepted too.
    pub node: String,
    /// The start of the time range.
    pub since: Since,
    /// Reverts only the settings at or below this path, and revokes no invitations.
    #[serde(default)]
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
    /// Whether to only report the changes, without writing them.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub dry_run: bool,
    /// How many nodes must have the revert before the response is sent.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for the nodes to store the revert; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for RevertNodeChanges {
    type Answer = JsonResponse<NodeRevertOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "deeds/{node}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.revert");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&NodeRevertOutcome) -> bool> =
        Some(|taken| !taken.wait.met && !taken.dry_run);

    /// The privilege is checked on each document that is written.
    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        self.path.as_deref().map(Resource::Setting).into_iter().collect()
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// The result of reverting a node's changes, or of a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "TakenBack")]
pub struct NodeRevertOutcome {
    /// The node whose changes are reverted.
    pub node: Named,
    /// The documents that are changed.
    pub documents: Vec<RevertedDocument>,
    /// The fields that could not be reverted, because their previous values are no longer stored.
    pub lost: Vec<LostField>,
    /// The ids of the open invitations that are revoked.
    pub invites: Vec<String>,
    /// The names of the current members that the node admitted.
    pub members: Vec<String>,
    /// The number of commits needed. A commit holds at most 16,384 documents.
    pub commits: usize,
    /// Whether this was a dry run, so that nothing was written.
    pub dry_run: bool,
    /// How many nodes have the revert.
    pub wait: WaitOutcome,
}

/// The reverted fields of one document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "DocumentBack")]
pub struct RevertedDocument {
    /// The document's path.
    pub path: String,
    /// The fields that are reset to an earlier value.
    pub set: Vec<String>,
    /// The fields that are removed, because no other node had set them.
    pub unset: Vec<String>,
}

/// A field whose earlier value is no longer stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostField {
    /// The document.
    pub path: String,
    /// The field.
    pub field: String,
}
