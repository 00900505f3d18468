//! What one node did: listed by the node that signed it, and taken back.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::settings::{WrittenChange, waiting};
use super::{Item, Listed, Method, Named, Operation, Since, Span, Wait, WaitOutcome, Whole, flag};

/// Lists what a node has signed, the newest first: the settings that it wrote, the members that it
/// let in or removed, its invitations, and what it changed of the rights. It does not matter who
/// the node says had asked for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListDeeds {
    /// The node: its name, its id, or the beginning of its id. It may have been removed.
    pub node: String,
    /// From when on.
    pub since: Since,
    /// Only the settings at or below this path.
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
}

impl Operation for ListDeeds {
    type Answer = Listed<Deed>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "deeds/{node}";
    const VERB: Verb = Verb::audit(Area::Settings);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// What a deed is about.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeedKind {
    /// A document of the settings.
    Settings,
    /// A member, an invitation, or the Data Center itself.
    Members,
    /// Who may do what; or something that this version does not know.
    #[default]
    #[serde(other)]
    Access,
}

/// One change that a node has signed.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Deed {
    /// What it is about.
    pub kind: DeedKind,
    /// When it was written by the clock of that node, as RFC 3339.
    pub at: String,
    /// Who had asked for it, as that node says; `made-up key ID` where a key signed it that no member let in.
    pub actor: String,
    /// The document that it changed; empty where it changed no settings.
    pub path: String,
    /// Its stamp.
    pub stamp: String,
    /// What it wrote there.
    pub change: WrittenChange,
    /// What it did, in words, where it changed no settings.
    pub message: String,
    /// Whether any part of it still holds.
    pub current: bool,
    /// The command that takes it back, where there is one for it alone.
    pub command: Option<String>,
}

impl Item for Deed {
    fn right(&self) -> Option<Right<'_>> {
        Some(match self.kind {
            DeedKind::Settings => Verb::audit(Area::Settings).on(Resource::Setting(&self.path)),
            DeedKind::Members => Verb::audit(Area::Member).on(Resource::Root),
            DeedKind::Access => Verb::audit(Area::Access).on(Resource::Access),
        })
    }
}

/// Takes back what a node wrote to the settings, and revokes the invitations that it made.
///
/// Each field that still shows what the node wrote gets the value that it had before. What others
/// wrote since then stays. Members that the node let in also stay, and are named.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevertDeeds {
    /// The node: its name, its id, or the beginning of its id. It may have been removed.
    pub node: String,
    /// From when on.
    pub since: Since,
    /// Only the settings at or below this path, and no invitations.
    #[serde(default)]
    #[schemars(example = "storage/nas1")]
    pub path: Option<String>,
    /// Whether to write nothing, and only tell what would be done.
    #[serde(default, deserialize_with = "flag")]
    pub dry_run: bool,
    /// On how many nodes it must be before the answer.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for that; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for RevertDeeds {
    type Answer = Whole<TakenBack>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "deeds/{node}";
    const VERB: Verb = Verb::modify(Area::Settings);
    const QUERY: &'static [&'static str] = &["wait", "timeout"];
    const IS_ON_ITS_WAY: Option<fn(&TakenBack) -> bool> =
        Some(|taken| !taken.wait.met && !taken.dry_run);

    /// The right is checked on each document that is written.
    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn parts(&self) -> Vec<Resource<'_>> {
        self.path.as_deref().map(Resource::Setting).into_iter().collect()
    }

    fn patience(&self) -> Duration {
        waiting(self.wait, self.timeout)
    }
}

/// What was taken back, or would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TakenBack {
    /// The node that had written it.
    pub node: Named,
    /// The documents that are changed.
    pub documents: Vec<DocumentBack>,
    /// The fields that still show what the node wrote, since their earlier values are not kept any
    /// more.
    pub lost: Vec<LostField>,
    /// The ids of the open invitations that are revoked.
    pub invites: Vec<String>,
    /// The names of the members that the node let in, and that still belong.
    pub members: Vec<String>,
    /// How many commits it took. A commit holds 16,384 documents at most.
    pub commits: usize,
    /// Whether nothing was written, since the request asked only what would be done.
    pub dry_run: bool,
    /// On how many nodes it is.
    pub wait: WaitOutcome,
}

/// A document of which something is taken back.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DocumentBack {
    /// Where it is.
    pub path: String,
    /// The fields that get an earlier value back.
    pub set: Vec<String>,
    /// The fields that go, since nobody else had set them.
    pub unset: Vec<String>,
}

/// A field whose earlier value is not kept any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LostField {
    /// The document.
    pub path: String,
    /// The field.
    pub field: String,
}
