//! Paths of the roster's records, and the edits that are written to them.

use std::net::SocketAddr;

use peerage_crdt::{Edit, Path};
use peerage_types::address::Address;
use peerage_types::id::{InviteId, NodeId};
use serde_json::json;

use super::fields::{edit_setting_fields, parse_field};
use super::member::SEEN_MAX;
use super::{Member, NodeName, Roster};

/// Admission fields of a member's record: `admitted` begins a membership, and `again` readmits a
/// current member.
pub(super) const ADMITTED: &str = "admitted";
pub(super) const AGAIN: &str = "again";

/// The field in which a node records its leave.
pub(super) const LEFT: &str = "left";

/// Returns the path of the cluster's own record.
pub fn datacenter_path() -> Path {
    "@datacenter".parse().expect("the path is well-formed")
}

/// Returns the path of a member's record.
pub fn member_path(id: &NodeId) -> Path {
    Path::of_member(id)
}

/// Returns the path of an invitation's record.
pub fn invite_path(id: &InviteId) -> Path {
    format!("@invite/{id}").parse().expect("an id in hex is a well-formed part of a path")
}

/// Builders for edits to the roster's records. Each method's doc names the path that its edit must
/// be written to.
impl Roster {
    /// Returns the edit that creates a cluster, for [`datacenter_path`].
    pub fn create_cluster_edit(name: &str, at_ms: u64) -> Edit {
        edit_setting_fields([("name", json!(name)), ("founded_ms", json!(at_ms))])
    }

    /// Returns the edit that renames the cluster, for [`datacenter_path`].
    pub fn rename_cluster_edit(name: &str) -> Edit {
        edit_setting_fields([("name", json!(name))])
    }

    /// Returns the edit that admits a node, for [`member_path`]. A node that left rejoins with it;
    /// a current member keeps its name and seniority.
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
            return edit_setting_fields([addresses, (AGAIN, json!(at_ms))]);
        }
        // Including the time makes a second admission with the same invitation differ from the
        // first, so it is not skipped as a no-op.
        let mut admitted = json!({"invite": invite, "at_ms": at_ms});
        let used = self.member(id).map(Member::invite_history).unwrap_or_default();
        if !used.is_empty() {
            admitted["used"] = json!(used);
        }
        edit_setting_fields([("name", json!(name)), addresses, (ADMITTED, admitted)])
    }

    /// Adds the node's observed addresses to an admission, replacing those of an earlier one.
    pub fn with_observed_addresses(
        &self,
        id: &NodeId,
        seen: &[SocketAddr],
        mut admission: Edit,
    ) -> Edit {
        let seen: Vec<String> = seen.iter().take(SEEN_MAX).map(SocketAddr::to_string).collect();
        if !seen.is_empty() {
            admission.set.insert(parse_field("seen"), json!(seen));
        } else if self.member(id).is_some_and(|member| !member.seen.is_empty()) {
            admission.unset.insert(parse_field("seen"));
        }
        admission
    }

    /// Returns the edit for a voluntary leave, for [`member_path`]. It counts only if the node
    /// itself writes it.
    pub fn leave_edit(at_ms: u64) -> Edit {
        edit_setting_fields([(LEFT, json!(at_ms))])
    }

    /// Returns the edit that renames a member, for [`member_path`].
    pub fn rename_edit(name: &NodeName) -> Edit {
        edit_setting_fields([("name", json!(name))])
    }

    /// Returns the edit that sets a member's addresses, best first, for [`member_path`].
    pub fn addresses_edit(addresses: &[Address]) -> Edit {
        edit_setting_fields([("addresses", json!(addresses))])
    }
}

/// Returns the node whose record is at `path`. Only the canonical spelling of the ID is accepted.
pub(super) fn member_id_from_path(path: &Path) -> Option<NodeId> {
    let id = path.as_str().strip_prefix("@member/")?.parse().ok()?;
    (*path == member_path(&id)).then_some(id)
}

pub(super) fn invite_id_from_path(path: &Path) -> Option<InviteId> {
    let id = path.as_str().strip_prefix("@invite/")?.parse().ok()?;
    (*path == invite_path(&id)).then_some(id)
}
