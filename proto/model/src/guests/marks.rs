//! What people have decided about nodes and guests: tags, and maintenance. It is a view of the replica.
//!
//! `@tags/NODE` and `@tags/NODE/GUEST` have one field for each tag, so tags that are given on two sides of a partition
//! both stay. `@maintenance/NODE` has the field `state`, and one field for each guest that a drain has stopped.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::engine::Engine;
use super::guest::{GuestKey, hash, tame};
use crate::settings::is_tag;

/// How many tags a node or a guest has at most.
pub const TAGS_MAX: usize = 32;

const TAGS: &str = "@tags/";
const MAINTENANCE: &str = "@maintenance/";
const STATE: &str = "state";

/// How long a tag may be, in bytes.
const TAG_BYTES_MAX: usize = 64;

/// How long the reason for a maintenance may be, in bytes.
const REASON_BYTES_MAX: usize = 200;

/// The tags and the maintenances of the Data Center.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// By node, and by the hash of a guest's key; `None` for the node itself.
    tags: BTreeMap<NodeId, BTreeMap<Option<u64>, Vec<String>>>,
    maintenances: BTreeMap<NodeId, (Maintenance, Vec<Stopped>)>,
}

/// A node is being worked on: nobody is alarmed about it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Maintenance {
    /// How far the stopping or starting of its guests has come.
    pub phase: Phase,
    /// Since when, in milliseconds since 1970.
    pub since_ms: u64,
    /// Who began it.
    pub by: String,
    /// Why, in that person's words; may be empty.
    #[serde(default)]
    pub reason: String,
}

/// How far a maintenance has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Somebody has set the mark alone.
    Marked,
    /// Its guests are being stopped.
    Draining,
    /// All guests that a drain stops are stopped.
    Drained,
    /// Its guests are being started again.
    Resuming,
    /// A drain or a resume failed, or was interrupted. Either can be asked for again.
    #[serde(other)]
    Incomplete,
}

impl Phase {
    /// Its word.
    pub const fn word(self) -> &'static str {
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
pub struct Stopped {
    /// Its place in the order of stopping.
    pub turn: u32,
    /// Which.
    pub guest: GuestKey,
    /// Its name.
    pub name: String,
    /// The user whose rootless engine runs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<u32>,
}

impl Marks {
    /// Whether the view reads the document at this path.
    pub fn reads(path: &Path) -> bool {
        path.begins_with(TAGS) || path.begins_with(MAINTENANCE)
    }

    /// Reads the view out of the replica.
    pub fn of(replica: &Replica) -> Self {
        let all = replica.documents(TAGS).chain(replica.documents(MAINTENANCE));
        Self::default().after(replica, all.map(|(path, _)| path))
    }

    /// The view after the documents at these paths have changed.
    #[must_use]
    pub fn after<'p>(&self, replica: &Replica, changed: impl Iterator<Item = &'p Path>) -> Self {
        let mut marks = self.clone();
        for path in changed {
            marks.read(path, replica.document(path).filter(|document| document.exists()));
        }
        marks
    }

    /// The tags of a node.
    pub fn tags_of_node(&self, node: &NodeId) -> &[String] {
        self.tags.get(node).and_then(|all| all.get(&None)).map_or(&[], Vec::as_slice)
    }

    /// The tags that were given to a guest here. Its engine may have more.
    pub fn tags_of_guest(&self, node: &NodeId, engine: Engine, key: &str) -> &[String] {
        let tags = self.tags.get(node).and_then(|all| all.get(&Some(mark(engine, key))));
        tags.map_or(&[], Vec::as_slice)
    }

    /// The maintenance of a node, while it lasts.
    pub fn maintenance(&self, node: &NodeId) -> Option<&Maintenance> {
        self.maintenances.get(node).map(|(maintenance, _)| maintenance)
    }

    /// The guests that a resume of a node starts, in the order in which they were stopped.
    pub fn stopped(&self, node: &NodeId) -> &[Stopped] {
        self.maintenances.get(node).map_or(&[], |(_, stopped)| stopped)
    }

    /// The edit that gives tags to a node or to a guest of it, and takes others away; `None` where nothing changes.
    ///
    /// # Errors
    /// A text is no tag, or there would be more than [`TAGS_MAX`].
    pub fn tagging(
        &self,
        node: &NodeId,
        guest: Option<&GuestKey>,
        (add, remove): (&[String], &[String]),
    ) -> Result<Option<(Path, Edit)>, String> {
        let (path, has) = match guest {
            Some(GuestKey { engine, key }) => {
                let path = format!("{TAGS}{node}/{:016x}", mark(*engine, key));
                (path, self.tags_of_guest(node, *engine, key))
            }
            None => (format!("{TAGS}{node}"), self.tags_of_node(node)),
        };
        let mut edit = Edit::default();
        for tag in add.iter().chain(remove) {
            let field = Field::named(tag).ok().filter(|_| is_well_formed(tag)).ok_or_else(|| {
                format!("\"{tag:.80}\" is no tag: use at most {TAG_BYTES_MAX} small letters, digits and _ - + .")
            })?;
            match (has.contains(tag), remove.contains(tag)) {
                (false, false) => drop(edit.set.insert(field, json!(true))),
                (true, true) => drop(edit.unset.insert(field)),
                _ => {}
            }
        }
        if has.len() + edit.set.len() - edit.unset.len() > TAGS_MAX {
            return Err(format!("a node or a guest has at most {TAGS_MAX} tags"));
        }
        Ok((edit != Edit::default()).then(|| (record(&path), edit)))
    }

    fn read(&mut self, path: &Path, document: Option<&Document>) -> Option<()> {
        if let Some(node) = path.as_str().strip_prefix(MAINTENANCE) {
            let node = node.parse().ok().filter(|node| *path == Maintenance::path(node))?;
            self.maintenances.remove(&node);
            self.maintenances.insert(node, Maintenance::read(document?)?);
            return Some(());
        }
        let rest = path.as_str().strip_prefix(TAGS)?;
        let (node, guest) =
            rest.split_once('/').map_or((rest, None), |(node, it)| (node, Some(it)));
        let node = node.parse().ok().filter(|id: &NodeId| id.to_string() == node)?;
        let guest = match guest {
            Some(text) => {
                Some(u64::from_str_radix(text, 16).ok().filter(|it| format!("{it:016x}") == text)?)
            }
            None => None,
        };
        let fields = document.into_iter().flat_map(Document::fields);
        let tags = fields.map(|(field, ..)| field.as_str()).filter(|tag| is_well_formed(tag));
        let tags: Vec<String> = tags.take(2 * TAGS_MAX).map(str::to_owned).collect();
        let all = self.tags.entry(node).or_default();
        if tags.is_empty() {
            all.remove(&guest)
        } else {
            all.insert(guest, tags)
        };
        if all.is_empty() {
            self.tags.remove(&node);
        }
        Some(())
    }
}

impl Maintenance {
    /// The maintenance in its next phase, as somebody asks for it with a reason that may be empty. One that has begun
    /// keeps its time and who began it.
    pub fn in_phase(
        before: Option<Self>,
        phase: Phase,
        (by, reason): (&str, &str),
        now_ms: u64,
    ) -> Self {
        let begun = before.unwrap_or(Self {
            phase,
            since_ms: now_ms,
            by: by.to_owned(),
            reason: String::new(),
        });
        Self {
            phase,
            reason: if reason.is_empty() { begun.reason } else { reason.to_owned() },
            ..begun
        }
    }

    /// The edit that says that a node is in this maintenance.
    pub fn edit(&self, node: &NodeId) -> (Path, Edit) {
        let mut kept = self.clone();
        tame(&mut kept.reason, REASON_BYTES_MAX);
        (Self::path(node), setting(STATE, json!(kept)))
    }

    /// The edit that ends the maintenance of a node.
    pub fn end(node: &NodeId) -> (Path, Edit) {
        (Self::path(node), Edit { remove: true, ..Edit::default() })
    }

    fn path(node: &NodeId) -> Path {
        record(&format!("{MAINTENANCE}{node}"))
    }

    fn read(document: &Document) -> Option<(Self, Vec<Stopped>)> {
        let mut maintenance = Self::deserialize(document.value(STATE)?).ok()?;
        tame(&mut maintenance.reason, REASON_BYTES_MAX);
        tame(&mut maintenance.by, REASON_BYTES_MAX);
        let stopped =
            document.fields().filter_map(|(_, value, _)| Stopped::deserialize(value).ok());
        let mut stopped: Vec<Stopped> = stopped.collect();
        stopped.sort_by_key(|one| one.turn);
        Some((maintenance, stopped))
    }
}

impl Stopped {
    /// The edit that notes this guest. It is written before the guest is stopped, so that no crash can lose it.
    pub fn edit(&self, node: &NodeId) -> (Path, Edit) {
        (Maintenance::path(node), setting(&self.field(), json!(self)))
    }

    /// The edit that notes that the guest runs again.
    pub fn end(&self, node: &NodeId) -> (Path, Edit) {
        let unset = Field::named(&self.field()).into_iter().collect();
        (Maintenance::path(node), Edit { unset, ..Edit::default() })
    }

    fn field(&self) -> String {
        format!("guest-{:016x}", mark(self.guest.engine, &self.guest.key))
    }
}

/// Which tags are for administrators alone: `registered-tags` and `user-tag-access` of the setting `options`.
#[derive(Debug)]
pub struct TagRules {
    registered: BTreeSet<String>,
    /// The tags that others may give and take; `None` for all.
    allowed: Option<BTreeSet<String>>,
}

impl TagRules {
    /// The rules as they are set.
    pub fn of(replica: &Replica, marks: &Marks) -> Self {
        let options = replica.document(&record("options"));
        let field = |name| options.and_then(|it| it.value(name)).cloned().unwrap_or_default();
        let list = |value: &Value| BTreeSet::<String>::deserialize(value).unwrap_or_default();
        let access = field("user-tag-access");
        let (mut listed, existing) =
            (list(&access["user-allow-list"]), marks.tags.values().flat_map(BTreeMap::values));
        let allowed = match access["user-allow"].as_str() {
            Some("none") => Some(BTreeSet::new()),
            Some("list") => Some(listed),
            Some("existing") => {
                listed.extend(existing.flatten().cloned());
                Some(listed)
            }
            _ => None,
        };
        Self { registered: list(&field("registered-tags")), allowed }
    }

    /// Whether only an administrator may give or take this tag.
    pub fn reserve(&self, tag: &str) -> bool {
        self.registered.contains(tag) || self.allowed.as_ref().is_some_and(|all| !all.contains(tag))
    }
}

fn is_well_formed(tag: &str) -> bool {
    tag.len() <= TAG_BYTES_MAX && is_tag(tag)
}

/// A key may be long, and have characters that no path has.
fn mark(engine: Engine, key: &str) -> u64 {
    hash(format!("{engine}:{key}").as_bytes())
}

fn record(path: &str) -> Path {
    path.parse().expect("ids and hashes in hex are well-formed parts of a path")
}

fn setting(field: &str, value: Value) -> Edit {
    Edit {
        set: Field::named(field).map(|field| (field, value)).into_iter().collect(),
        ..Edit::default()
    }
}
