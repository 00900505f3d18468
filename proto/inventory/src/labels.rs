//! What users assign to nodes and guests (tags, maintenance and affinity), as a view of the replica.
//!
//! `@tags/NODE` and `@tags/NODE/GUEST` have one field per tag, so tags added on both sides of a
//! partition survive the merge. `@maintenance/NODE` has the field `state`, and one field for each
//! guest that a drain has stopped.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_settings::{is_tag, system_record};
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::engine::Engine;
use super::guest::{GuestKey, sanitize_text};
use super::hash::stable_hash;
use crate::affinity::{self, AffinityRule};
use crate::imports::pve_origins::{PveOrigin, VMID_TAG_PREFIX};

/// Maximum number of tags on a node or guest.
pub const TAGS_MAX: usize = 32;

/// The path prefix of the tag records.
pub const TAGS: &str = "@tags/";
const MAINTENANCE: &str = "@maintenance/";
const STATE: &str = "state";

/// How long a node in maintenance may be offline before it is reported as down.
const OFFLINE_MS_MAX: u64 = 30 * 60_000;

/// Maximum length of a tag, in bytes.
const TAG_BYTES_MAX: usize = 64;

/// Maximum length of a maintenance reason, in bytes.
const REASON_BYTES_MAX: usize = 200;

/// The tags and maintenance states of all nodes and guests in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Labels {
    /// Keyed by node, then by the hash of the guest's key (`None` for the node itself).
    tags: BTreeMap<NodeId, BTreeMap<Option<u64>, Vec<String>>>,
    maintenances: BTreeMap<NodeId, (Maintenance, Vec<DrainedGuest>)>,
    affinity_rules: BTreeMap<String, AffinityRule>,
}

/// The maintenance state of a node. Alerts about the node are suppressed while it is in
/// maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Maintenance {
    /// Progress of stopping or restarting the node's guests.
    pub phase: Phase,
    /// Start time, in milliseconds since 1970.
    pub since_ms: u64,
    /// The user who started the maintenance.
    pub by: String,
    /// The reason that the user gave; may be empty.
    #[serde(default)]
    pub reason: String,
}

/// The phase of a node's maintenance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The node is marked as in maintenance, but its guests are left running.
    Marked,
    /// The node's guests are being stopped.
    Draining,
    /// The drain has finished stopping guests.
    Drained,
    /// The node's guests are being started again.
    Resuming,
    /// A drain or resume failed or was interrupted. Either can be retried.
    #[serde(other)]
    Incomplete,
}

impl Phase {
    /// Returns the serialized name of the phase.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Marked => "marked",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Resuming => "resuming",
            Self::Incomplete => "incomplete",
        }
    }
}

/// A guest that a drain has stopped, or was about to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainedGuest {
    /// The guest's position in the shutdown order.
    pub turn: u32,
    /// The guest's key.
    pub guest: GuestKey,
    /// The guest's name.
    pub name: String,
    /// The local user whose rootless engine runs the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
}

/// Why tags cannot be set.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TagError {
    #[error(
        "\"{tag:.80}\" is not a valid tag: use at most {TAG_BYTES_MAX} lowercase letters, digits \
         and _ - + ."
    )]
    Invalid { tag: String },
    #[error("a node or a guest has at most {TAGS_MAX} tags")]
    TooMany,
}

impl Labels {
    /// Returns whether the view depends on the document at `path`.
    pub fn reads(path: &Path) -> bool {
        path.begins_with(TAGS) || path.begins_with(MAINTENANCE) || path.begins_with(affinity::ROOT)
    }

    /// Builds the view from the replica.
    pub fn of(replica: &Replica) -> Self {
        let documents = replica.documents(TAGS).chain(replica.documents(MAINTENANCE));
        let labels = Self { affinity_rules: AffinityRule::all(replica), ..Self::default() };
        labels.after(replica, documents.map(|(path, _)| path))
    }

    /// Returns a copy of the view, updated for the documents at the `changed` paths.
    #[must_use]
    pub fn after<'p>(&self, replica: &Replica, changed: impl Iterator<Item = &'p Path>) -> Self {
        let mut labels = self.clone();
        let mut have_rules_changed = false;
        for path in changed {
            let document = replica.document(path).filter(|document| document.exists());
            if let Some(node) = path.as_str().strip_prefix(MAINTENANCE).and_then(parse_node) {
                labels.update_maintenance(node, document);
            } else if let Some((node, guest)) = parse_tags_path(path) {
                labels.update_tags(node, guest, document);
            } else {
                have_rules_changed |= path.begins_with(affinity::ROOT);
            }
        }
        if have_rules_changed {
            labels.affinity_rules = AffinityRule::all(replica);
        }
        labels
    }

    /// Returns the affinity rules, by name.
    pub fn affinity_rules(&self) -> &BTreeMap<String, AffinityRule> {
        &self.affinity_rules
    }

    /// Returns the tags of a node.
    pub fn tags_of_node(&self, node: &NodeId) -> &[String] {
        self.tags.get(node).and_then(|by_guest| by_guest.get(&None)).map_or(&[], Vec::as_slice)
    }

    /// Returns the tags assigned to a guest in peerage. Its engine may report more.
    pub fn tags_of_guest(&self, node: &NodeId, engine: Engine, key: &str) -> &[String] {
        let tags =
            self.tags.get(node).and_then(|by_guest| by_guest.get(&Some(guest_hash(engine, key))));
        tags.map_or(&[], Vec::as_slice)
    }

    /// Returns the tags of a guest that has run on each of `hosts`, sorted.
    pub fn tags_across(&self, hosts: &[NodeId], engine: Engine, key: &str) -> Vec<String> {
        let tags = hosts.iter().flat_map(|host| self.tags_of_guest(host, engine, key));
        tags.collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    /// Returns the maintenance state of a node, if it is in maintenance.
    pub fn maintenance(&self, node: &NodeId) -> Option<&Maintenance> {
        self.maintenances.get(node).map(|(maintenance, _)| maintenance)
    }

    /// Returns the guests to start when the node resumes, in the order in which they were stopped.
    pub fn stopped(&self, node: &NodeId) -> &[DrainedGuest] {
        self.maintenances.get(node).map_or(&[], |(_, stopped)| stopped)
    }

    /// Returns the edit that adds and removes tags on a node or one of its guests, or `None` if
    /// nothing would change.
    ///
    /// # Errors
    /// A tag is malformed, or there would be more than [`TAGS_MAX`].
    pub fn tag_edit(
        &self,
        node: &NodeId,
        guest: Option<&GuestKey>,
        (add, remove): (&[String], &[String]),
    ) -> Result<Option<(Path, Edit)>, TagError> {
        let (path, current) = match guest {
            Some(GuestKey { engine, key }) => {
                let path = format!("{TAGS}{node}/{:016x}", guest_hash(*engine, key));
                (path, self.tags_of_guest(node, *engine, key))
            }
            None => (format!("{TAGS}{node}"), self.tags_of_node(node)),
        };
        let mut edit = Edit::default();
        for tag in add.iter().chain(remove) {
            let field = match Field::named(tag) {
                Ok(field) if is_valid_tag(tag) => field,
                _ => return Err(TagError::Invalid { tag: tag.clone() }),
            };
            // A tag in both lists is removed.
            if current.contains(tag) && remove.contains(tag) {
                edit.unset.insert(field);
            } else if !current.contains(tag) && !remove.contains(tag) {
                edit.set.insert(field, json!(true));
            }
        }
        if current.len() + edit.set.len() - edit.unset.len() > TAGS_MAX {
            return Err(TagError::TooMany);
        }
        if edit == Edit::default() {
            return Ok(None);
        }
        Ok(Some((system_record::path(&path), edit)))
    }

    fn update_maintenance(&mut self, node: NodeId, document: Option<&Document>) {
        match document.and_then(Maintenance::from_document) {
            Some(maintenance) => self.maintenances.insert(node, maintenance),
            None => self.maintenances.remove(&node),
        };
    }

    fn update_tags(&mut self, node: NodeId, guest: Option<u64>, document: Option<&Document>) {
        let fields = document.into_iter().flat_map(Document::fields);
        let tags = fields.map(|(field, ..)| field.as_str()).filter(|tag| is_valid_tag(tag));
        // Tags added on both sides of a partition can merge into more than `TAGS_MAX`.
        let tags: Vec<String> = tags.take(2 * TAGS_MAX).map(str::to_owned).collect();
        let by_guest = self.tags.entry(node).or_default();
        if tags.is_empty() {
            by_guest.remove(&guest);
        } else {
            by_guest.insert(guest, tags);
        }
        if by_guest.is_empty() {
            self.tags.remove(&node);
        }
    }
}

/// Parses a node's ID in its canonical spelling only, so that no node has two records.
fn parse_node(text: &str) -> Option<NodeId> {
    text.parse().ok().filter(|node: &NodeId| node.to_string() == text)
}

/// Returns the node of a tag record, and the hash of its guest if it has one.
fn parse_tags_path(path: &Path) -> Option<(NodeId, Option<u64>)> {
    let rest = path.as_str().strip_prefix(TAGS)?;
    let Some((node, guest)) = rest.split_once('/') else { return Some((parse_node(rest)?, None)) };
    let number = u64::from_str_radix(guest, 16).ok()?;
    let is_canonical = format!("{number:016x}") == guest;
    is_canonical.then_some((parse_node(node)?, Some(number)))
}

impl Maintenance {
    /// The stored reason of a node that was shut down through peerage.
    pub const SHUT_DOWN: &str = "shut down through peerage";

    /// The stored reason of a node during a rollout that does not shut it down.
    pub const IN_ROLLOUT: &str = "rollout in progress";

    /// Returns whether a rollout, and not a user, has given this reason.
    pub fn is_rollout_reason(reason: &str) -> bool {
        [Self::IN_ROLLOUT, Self::SHUT_DOWN].contains(&reason)
    }

    /// Returns whether a node that has been offline for this long should have been back.
    pub fn is_overdue(&self, offline_ms: u64) -> bool {
        offline_ms >= OFFLINE_MS_MAX && self.reason != Self::SHUT_DOWN
    }

    /// Returns the maintenance state after a transition to `phase`. An ongoing maintenance keeps
    /// its start time and user, and also its reason if `reason` is empty.
    pub fn in_phase(
        before: Option<Self>,
        phase: Phase,
        (by, reason): (&str, &str),
        now_ms: u64,
    ) -> Self {
        let fresh = Self { phase, since_ms: now_ms, by: by.to_owned(), reason: String::new() };
        let mut maintenance = Self { phase, ..before.unwrap_or(fresh) };
        if !reason.is_empty() {
            maintenance.reason = reason.to_owned();
        }
        maintenance
    }

    /// Returns the edit that stores this maintenance state for `node`.
    pub fn edit(&self, node: &NodeId) -> (Path, Edit) {
        let mut sanitized = self.clone();
        sanitize_text(&mut sanitized.reason, REASON_BYTES_MAX);
        (Self::record_path_for_node(node), set_field_edit(STATE, json!(sanitized)))
    }

    /// Returns the edit that ends the maintenance of `node`.
    pub fn end(node: &NodeId) -> (Path, Edit) {
        (Self::record_path_for_node(node), Edit { remove: true, ..Edit::default() })
    }

    pub(super) fn record_path_for_node(node: &NodeId) -> Path {
        system_record::path(&format!("{MAINTENANCE}{node}"))
    }

    fn from_document(document: &Document) -> Option<(Self, Vec<DrainedGuest>)> {
        let mut maintenance = Self::deserialize(document.value(STATE)?).ok()?;
        sanitize_text(&mut maintenance.reason, REASON_BYTES_MAX);
        sanitize_text(&mut maintenance.by, REASON_BYTES_MAX);
        let stopped =
            document.fields().filter_map(|(_, value, _)| DrainedGuest::deserialize(value).ok());
        let mut stopped: Vec<DrainedGuest> = stopped.collect();
        stopped.sort_by_key(|guest| guest.turn);
        Some((maintenance, stopped))
    }
}

impl DrainedGuest {
    /// Returns the edit that records this guest as stopped. It is written before the guest is
    /// stopped, so that a crash cannot lose the record.
    pub fn edit(&self, node: &NodeId) -> (Path, Edit) {
        (Maintenance::record_path_for_node(node), set_field_edit(&self.field_name(), json!(self)))
    }

    /// Returns the edit that removes this guest from the list of stopped guests, once it is running
    /// again.
    pub fn end(&self, node: &NodeId) -> (Path, Edit) {
        let unset = Field::named(&self.field_name()).into_iter().collect();
        (Maintenance::record_path_for_node(node), Edit { unset, ..Edit::default() })
    }

    fn field_name(&self) -> String {
        format!("guest-{:016x}", guest_hash(self.guest.engine, &self.guest.key))
    }
}

/// Rules that reserve tags for administrators: `registered-tags` and `user-tag-access` in the
/// `options` document, the VMIDs that `import proxmox` has recorded, and the tags that firewall or
/// affinity rules name.
#[derive(Debug)]
pub struct TagRules {
    registered: BTreeSet<String>,
    /// The tags that non-administrators may add and remove; `None` allows all.
    allowed: Option<BTreeSet<String>>,
}

impl TagRules {
    /// Reads the rules from the current settings.
    pub fn of(replica: &Replica, labels: &Labels) -> Self {
        let options = replica.document(&system_record::path("options"));
        let access =
            options.and_then(|options| options.value("user-tag-access")).unwrap_or(&Value::Null);
        let mut listed = parse_tags(&access["user-allow-list"]);
        let existing = labels.tags.values().flat_map(BTreeMap::values);
        let allowed = match access["user-allow"].as_str() {
            Some("none") => Some(BTreeSet::new()),
            Some("list") => Some(listed),
            Some("existing") => {
                listed.extend(existing.flatten().cloned());
                Some(listed)
            }
            _ => None,
        };

        let registered = options.and_then(|options| options.value("registered-tags"));
        let mut registered = registered.map(parse_tags).unwrap_or_default();
        registered.extend(
            PveOrigin::all(replica).map(|origin| format!("{VMID_TAG_PREFIX}{}", origin.vmid)),
        );
        registered.extend(peerage_firewall::Settings::read(replica).named_tags());
        for rule in labels.affinity_rules.values() {
            registered.extend(rule.values_of("tag").map(str::to_owned));
        }
        Self { registered, allowed }
    }

    /// Returns whether only an administrator may add or remove this tag.
    pub fn is_reserved(&self, tag: &str) -> bool {
        self.registered.contains(tag)
            || self.allowed.as_ref().is_some_and(|allowed| !allowed.contains(tag))
    }
}

fn parse_tags(value: &Value) -> BTreeSet<String> {
    BTreeSet::<String>::deserialize(value).unwrap_or_default()
}

fn is_valid_tag(tag: &str) -> bool {
    tag.len() <= TAG_BYTES_MAX && is_tag(tag)
}

/// Hashes a guest key, which may be long or contain characters that are invalid in a path.
pub fn guest_hash(engine: Engine, key: &str) -> u64 {
    stable_hash(format!("{engine}:{key}").as_bytes())
}

pub(super) fn set_field_edit(field: &str, value: Value) -> Edit {
    Edit {
        set: Field::named(field).map(|field| (field, value)).into_iter().collect(),
        ..Edit::default()
    }
}
