//! The records that the roster is made of: the path of each, and what is written to it.

use std::net::SocketAddr;

use peerage_crdt::{Edit, Field, Path};
use peerage_types::address::Address;
use peerage_types::id::{InviteId, NodeId};
use serde_json::{Value, json};

use super::member::SEEN_MAX;
use super::{Member, NodeName, Roster};

/// The fields of a member's record by which it is let in: the first begins a membership, the second
/// says that a node which belonged was let in again.
pub(super) const ADMITTED: &str = "admitted";
pub(super) const AGAIN: &str = "again";

/// The field in which a node says that it leaves.
pub(super) const LEFT: &str = "left";

/// The record of the Data Center itself.
pub fn datacenter_path() -> Path {
    "@datacenter".parse().expect("the path is well-formed")
}

/// The record of a member.
pub fn member_path(id: &NodeId) -> Path {
    Path::of_member(id)
}

/// The record of an invitation.
pub fn invite_path(id: &InviteId) -> Path {
    format!("@invite/{id}").parse().expect("an id in hex is a well-formed part of a path")
}

/// The writes that the roster is made of, each for the path that its comment names.
impl Roster {
    /// The founding of a Data Center: for [`datacenter_path`].
    pub fn founding(name: &str, at_ms: u64) -> Edit {
        edit([("name", json!(name)), ("founded_ms", json!(at_ms))])
    }

    /// Another name for the Data Center: for [`datacenter_path`].
    pub fn calling(name: &str) -> Edit {
        edit([("name", json!(name))])
    }

    /// The admission of a node: for [`member_path`]. A node that left before comes back by it. A node
    /// that belongs already keeps its name and its place.
    pub fn admission(
        &self,
        id: &NodeId,
        name: &NodeName,
        addresses: &[Address],
        invite: Option<InviteId>,
        at_ms: u64,
    ) -> Edit {
        let addresses = ("addresses", json!(addresses));
        if self.is_current(id) {
            return edit([addresses, (AGAIN, json!(at_ms))]);
        }
        // The time makes two admissions by one invitation differ, so that both are written.
        let mut admitted = json!({"invite": invite, "at_ms": at_ms});
        let used = self.member(id).map(Member::used).unwrap_or_default();
        if !used.is_empty() {
            admitted["used"] = json!(used);
        }
        edit([("name", json!(name)), addresses, (ADMITTED, admitted)])
    }

    /// Adds to an admission the addresses at which the node answered, beside those that it told.
    /// They replace those of an earlier admission.
    pub fn seen_at(&self, id: &NodeId, seen: &[SocketAddr], mut admission: Edit) -> Edit {
        let seen: Vec<String> = seen.iter().take(SEEN_MAX).map(SocketAddr::to_string).collect();
        if !seen.is_empty() {
            admission.set.insert(field("seen"), json!(seen));
        } else if self.member(id).is_some_and(|member| !member.seen.is_empty()) {
            admission.unset.insert(field("seen"));
        }
        admission
    }

    /// The leaving of a node by its own will, which only the node itself can say: for
    /// [`member_path`].
    pub fn leaving(at_ms: u64) -> Edit {
        edit([(LEFT, json!(at_ms))])
    }

    /// Another name: for [`member_path`].
    pub fn renaming(name: &NodeName) -> Edit {
        edit([("name", json!(name))])
    }

    /// Other addresses, the best first: for [`member_path`].
    pub fn addressing(addresses: &[Address]) -> Edit {
        edit([("addresses", json!(addresses))])
    }
}

pub(super) fn edit<const N: usize>(fields: [(&'static str, Value); N]) -> Edit {
    let set = fields.into_iter().map(|(name, value)| (field(name), value)).collect();
    Edit { set, ..Edit::default() }
}

pub(super) fn field(name: &'static str) -> Field {
    name.parse().expect("the roster's own field names are well-formed")
}

/// The node whose record is at a path; an id can be written in several ways, and only one of them
/// counts.
pub(super) fn member_at(path: &Path) -> Option<NodeId> {
    let id = path.as_str().strip_prefix("@member/")?.parse().ok()?;
    (*path == member_path(&id)).then_some(id)
}

pub(super) fn invite_at(path: &Path) -> Option<InviteId> {
    let id = path.as_str().strip_prefix("@invite/")?.parse().ok()?;
    (*path == invite_path(&id)).then_some(id)
}
