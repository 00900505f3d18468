//! Settings operations. Settings are documents at paths, each a map of fields, with history and
//! conflicts.

pub mod apply;
pub mod apply_parts;
pub mod apply_status;
pub mod approvals;
pub mod audit;
pub mod commit_confirm;
pub mod formats;
pub mod impact;
pub mod rollback;
pub mod schema;
pub mod secrets;
pub mod section_status;

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{
    JsonResponse, Large, Listed, Method, Operation, Recording, Restricted, Since, Span,
    WAIT_DEFAULT, WRITE_TIMEOUT, Wait, WaitOutcome, deserialize_flag,
};

/// The fields of a document, as JSON values by name.
pub type Fields = BTreeMap<String, Value>;

/// Lists documents, sorted by path.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListDocuments {
    /// Includes only documents whose path starts with this string: `g` matches `g1` and
    /// `gateway/lan`, and `storage/` everything under storage.
    pub prefix: String,
    /// Whether to include who wrote each field and when.
    #[serde(deserialize_with = "deserialize_flag")]
    pub full: bool,
    /// Lists the documents as of this time, or this long ago, as far as history is kept. `None` is
    /// now.
    #[schemars(with = "Option<String>")]
    pub at: Option<Since>,
}

impl Operation for ListDocuments {
    type Answer = Listed<Document>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "settings";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A document in a list.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Document {
    /// The document's path.
    pub path: String,
    /// The document's fields.
    pub fields: Fields,
    /// Who wrote each field and when, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<BTreeMap<String, FieldMeta>>,
    /// The document's schema violations. A field written by a newer version can also appear here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<String>,
    /// The fields whose values at the requested time are no longer stored.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
}

impl Restricted for Document {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

/// Who wrote a field, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldMeta {
    /// The stamp (timestamp and id) of the change that wrote the field.
    pub stamp: String,
    /// The name of the node where the field was written.
    pub writer: String,
    /// The user or program that requested the change.
    pub actor: String,
}

/// Reads one document.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetDocument {
    /// The document's path.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// Reads the document as of the change with this stamp; `None` is now.
    pub at: Option<String>,
    /// Whether to include who wrote each field and when.
    #[serde(deserialize_with = "deserialize_flag")]
    pub full: bool,
    /// Whether to decrypt the secrets. Requires the privilege `secrets.audit`, and is logged as an
    /// event.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub reveal: bool,
}

impl Operation for GetDocument {
    type Answer = Large<StampedDocument>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "settings/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const STAMP: Option<fn(&StampedDocument) -> &str> = Some(|document| &document.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// A document, with the stamp of its newest change and its `etag`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StampedDocument {
    /// The document's path.
    pub path: String,
    /// The stamp (timestamp and id) of the document's newest change.
    pub stamp: String,
    /// An opaque string that changes with every change of the document. Pass it as `if_match` for a
    /// conditional write.
    #[serde(default)]
    pub etag: String,
    /// The document's fields.
    pub fields: Fields,
    /// Who wrote each field and when, if requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub meta: Option<BTreeMap<String, FieldMeta>>,
    /// The document's schema violations. A field written by a newer version can also appear here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub faults: Vec<String>,
    /// If the document is invalid: its latest valid state, or empty if none is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_force: Option<Fields>,
    /// The trial changes that await confirmation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tried: Vec<UnconfirmedChange>,
    /// For each requested secret that this node cannot decrypt: the reason, by field name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub unopened: BTreeMap<String, String>,
}

/// A trial change. Unless it is confirmed in time, each node restores the previous values, by its
/// own clock.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tried")]
pub struct UnconfirmedChange {
    /// When the trial ends, as RFC 3339.
    pub until: String,
    /// The fields whose current values come from this trial change.
    pub fields: Vec<String>,
    /// The values that will be restored. Fields missing here will be removed.
    pub before: Fields,
    /// The name of the node where the change was written.
    pub writer: String,
    /// The user or program that requested the change.
    pub actor: String,
}

/// Sets and removes fields of a document, in one change.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetFields {
    /// The document's path. The document is created if it does not exist.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// The fields to set.
    #[schemars(example = json!({"size": 3}))]
    pub set: Fields,
    /// The fields to remove.
    pub unset: Vec<String>,
    /// Writes only if the document still has this `etag`.
    pub if_match: Option<String>,
    /// How many nodes must have the change before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    pub timeout: Option<Span>,
    /// The trial period, at most one day. Each node then restores the previous values, unless the
    /// change is confirmed or the fields are overwritten. `None` makes the change permanent.
    pub try_for: Option<Span>,
    /// Whether to store the values as secrets. Not needed for fields that the schema declares
    /// secret, or that were secret before.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub secret: bool,
}

impl Operation for SetFields {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "settings/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.set");
    const QUERY: &'static [&'static str] = &["wait", "timeout", "try_for"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}

/// Removes a document. Its history is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RemoveDocument {
    /// The document's path.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// Whether to also remove the documents that refer to this one. Otherwise the removal is
    /// refused if there are any.
    #[serde(deserialize_with = "deserialize_flag")]
    pub force: bool,
    /// Removes only if the document still has this `etag`.
    pub if_match: Option<String>,
    /// How many nodes must have the change before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for RemoveDocument {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "settings/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.remove");
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}

/// Reverts a document to its state right after an earlier change. The revert is a new change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Revert {
    /// The document's path.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// The stamp of the earlier change, as shown in the history.
    pub stamp: String,
    /// Writes only if the document still has this `etag`.
    #[serde(default)]
    pub if_match: Option<String>,
    /// How many nodes must have the change before the response is sent.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for Revert {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "revert/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.revert");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}

/// The result of a write. The write is durable on this node, even if no other node has it yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WriteOutcome {
    /// The document.
    pub path: String,
    /// The stamp of the document's latest change.
    pub stamp: String,
    /// The document's current `etag`.
    #[serde(default)]
    pub etag: String,
    /// Whether anything was written. A write that would change nothing is skipped.
    pub changed: bool,
    /// How many nodes have the change.
    pub wait: WaitOutcome,
}

/// Returns the total timeout of a write, including the wait for other nodes.
pub(super) fn write_timeout(wait: Wait, timeout: Option<Span>) -> Duration {
    let for_others = timeout.map_or(WAIT_DEFAULT, Span::duration);
    WRITE_TIMEOUT + if wait == Wait::Local { Duration::ZERO } else { for_others }
}

/// Lists the changes of a document, newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct GetHistory {
    /// The document's path.
    #[schemars(example = "storage/nas1")]
    pub path: String,
}

impl Operation for GetHistory {
    type Answer = Listed<HistoryEntry>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "history/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// One change of a document.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryEntry {
    /// The change's stamp: a timestamp that also serves as its id.
    pub stamp: String,
    /// When the change was written, by the writing node's clock, as RFC 3339.
    pub at: String,
    /// The name of the node where the change was written.
    pub writer: String,
    /// The user or program that requested the change.
    pub actor: String,
    /// The fields that the change set.
    #[serde(default)]
    pub set: Fields,
    /// The fields that the change removed.
    #[serde(default)]
    pub unset: Vec<String>,
    /// The fields that the change set, but whose values have since been dropped from the history.
    #[serde(default)]
    pub left_out: Vec<String>,
    /// Whether the change removed the whole document.
    pub removed: bool,
    /// Whether any part of the change is still in effect.
    pub current: bool,
    /// For a trial change, its confirmation deadline, as RFC 3339; `None` if the change is
    /// permanent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tried_until: Option<String>,
    /// Whether all fields that the change wrote were previously unset.
    #[serde(default)]
    pub new: bool,
}

impl Restricted for HistoryEntry {
    fn requirement(&self) -> Option<Requirement<'_>> {
        // The operation has already checked the same privilege on this entry's document.
        None
    }
}

/// Lists the unresolved conflicts, sorted by path and field.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListConflicts {}

impl Operation for ListConflicts {
    type Answer = Listed<Conflict>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "conflicts";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Resolves a conflict with a write that supersedes all concurrent edits of the field. Either
/// `take` or `value` gives the new value.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SettleConflict {
    /// The document.
    #[schemars(example = "storage/nas1")]
    pub path: String,
    /// The field.
    pub field: String,
    /// The edit to keep: `mine` (written on this node), `theirs` (written on another), or an edit's
    /// stamp.
    pub take: Option<String>,
    /// A new value to use instead.
    pub value: Option<Value>,
    /// How many nodes must have the change before the response is sent.
    pub wait: Wait,
    /// How long to wait for the nodes that `wait` requires; `None` is ten seconds.
    pub timeout: Option<Span>,
}

impl Operation for SettleConflict {
    type Answer = JsonResponse<WriteOutcome>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "settle/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const TASK: Recording = Recording::As("settings.resolve");
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&WriteOutcome) -> bool> = Some(|written| !written.wait.met);
    const STAMP: Option<fn(&WriteOutcome) -> &str> = Some(|written| &written.etag);

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        write_timeout(self.wait, self.timeout)
    }
}

/// Concurrent edits of one field. [`SettleConflict`], or any later write of the field, resolves the
/// conflict.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Conflict {
    /// The document.
    pub path: String,
    /// The field.
    pub field: String,
    /// The edit that is in effect.
    pub winner: Edit,
    /// The concurrent edits that are not in effect.
    pub losers: Vec<LosingEdit>,
}

impl Restricted for Conflict {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

/// One edit of one field.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Edit {
    /// The stamp (timestamp and id) of the change that contains the edit.
    pub stamp: String,
    /// The value; `None` if the edit removed the field.
    pub value: Option<Value>,
    /// The name of the node where the edit was written.
    pub writer: String,
    /// The user or program that requested the edit.
    pub actor: String,
    /// When the edit was written, by the writing node's clock, as RFC 3339.
    pub at: String,
}

/// An edit that lost a conflict, with the whole change that contains it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LosingEdit {
    /// The edit.
    #[serde(flatten)]
    pub edit: Edit,
    /// The change that contains the edit.
    pub change: WrittenChange,
}

/// What one change wrote.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct WrittenChange {
    /// The fields that the change set.
    pub set: Fields,
    /// The fields that the change removed.
    pub unset: Vec<String>,
    /// Whether the change removed the whole document.
    pub removed: bool,
}

/// The storage usage of a node's settings, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Room")]
pub struct SettingsUsage {
    /// The size of the changes whose values are current or part of a conflict. `limit_bytes`
    /// applies to this size.
    pub live_bytes: u64,
    /// The limit for `live_bytes`; a write that would exceed it is refused.
    pub limit_bytes: u64,
    /// The size of the superseded changes. The oldest are dropped when `live_bytes` needs the
    /// space.
    pub history_bytes: u64,
    /// Tombstones of removed documents and fields, which keep a late, older edit from resurrecting
    /// them. They are garbage-collected once every member has them.
    pub marker_bytes: u64,
    /// The cluster's internal records: members and invitations.
    pub record_bytes: u64,
    /// Space reserved for the cluster's internal records, and for repairs when the quota is
    /// exhausted.
    pub reserve_bytes: u64,
    /// The journal on this node's disk.
    pub journal_bytes: u64,
    /// The number of writers that are still tracked individually. Each run of an agent that wrote a
    /// change is one writer.
    pub writers: u64,
    /// The number of completed garbage-collection rounds.
    pub agreements: u64,
}

/// Discards the settings history on this node and compacts its journal. Then starts garbage
/// collection of tombstones on all members, as soon as each is reachable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CompactSettings {}

impl Operation for CompactSettings {
    type Answer = JsonResponse<Compacted>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "settings-compact";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("settings.compact");

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }
}

/// The result of a compaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Compacted {
    /// The number of changes discarded, wholly or in part.
    pub forgotten: u64,
    /// The usage before compaction.
    pub before: SettingsUsage,
    /// The usage after compaction.
    pub after: SettingsUsage,
}
