//! The roster: cluster membership, derived from the replica's member records.
//!
//! Each member is the document `@member/<node id>`. Its `removed` field is terminal (see
//! [`peerage_crdt::document`]): every removal vote is kept forever, and `removal` decides when
//! votes take effect. Author and time always come from the signed change, never from a field value.
//!
//! Names are only labels. If two members took the same name during a partition, every node gives it
//! to the earlier claimant and adds a suffix to the other's (`precedence`). If an invitation was
//! used beyond its limit during a partition, the excess nodes cannot admit others until they are
//! accepted (`acceptance`).

mod acceptance;
mod decode;
mod events;
mod fields;
mod host_key;
#[cfg(test)]
mod hostile;
mod invites;
mod member;
mod membership_proof;
mod name;
mod precedence;
mod records;
mod removal;
#[cfg(test)]
mod tests;
mod unadmitted;

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_crdt::{Document, Path, Replica};
use peerage_types::id::{InviteId, NodeId};
pub use peerage_types::links::ADDRESSES_MAX;

pub use self::events::RosterEvent;
pub use self::host_key::HostKey;
pub use self::invites::InviteRecord;
pub use self::member::{
    Member, MembershipStamp, MembershipState, Removal, SEEN_MAX, USED_MAX, Unaccepted, VIA_JOIN,
    sealing_key_edit,
};
pub use self::membership_proof::{
    admission_chain, admissions_by, departure_proof, filter_departure_proof, is_admission,
};
use self::name::truncate_for_error;
pub use self::name::{
    DATACENTER_NAME_CHARS_MAX, NODE_NAME_BYTES_MAX, NameError, NodeName, datacenter_name,
    is_same_name,
};
pub use self::records::{datacenter_path, invite_path, member_path};
use self::records::{invite_id_from_path, member_id_from_path};
pub use self::removal::{ALONE_MAX, is_refutation, refutation_of};
pub use self::unadmitted::unadmitted_signers;

/// Minimum number of hex digits that select a member by its ID.
const ID_PREFIX_MIN: usize = 4;

/// A name or ID does not identify exactly one member.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// No node has that name or ID.
    #[error("no node has the name or ID prefix {0:?}")]
    Nobody(String),
    /// The prefix matches several IDs.
    #[error("the ID prefix {text:?} matches several nodes: {}", .candidates.join(", "))]
    Ambiguous {
        /// The input.
        text: String,
        /// The names of the nodes whose IDs match.
        candidates: Vec<String>,
    },
}

/// Returns the latest valid name in the cluster's record. Invalid names are skipped because they
/// would break the data that embeds the name, such as the Join Information given to new nodes.
fn read_cluster_name(document: &Document) -> String {
    let names = document.siblings("name").filter_map(|change| change.set.get("name")?.as_str());
    names.filter_map(|name| datacenter_name(name).ok()).last().unwrap_or_default()
}

/// The cluster's members, as known to one replica.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Roster {
    /// The cluster name. Empty if not known yet.
    pub datacenter_name: String,
    /// Entries are shared between roster versions, because most members do not change.
    members: BTreeMap<NodeId, Arc<Member>>,
    /// The sorted IDs of the current members, cached because many callers need nothing else.
    current: Vec<NodeId>,
    invites: BTreeMap<InviteId, InviteRecord>,
}

impl Roster {
    /// Builds the roster from a replica.
    pub fn of(replica: &Replica) -> Self {
        let records = ["@member/", "@invite/"].map(|kind| replica.documents(kind));
        let paths = records.into_iter().flatten().map(|(path, _)| path);
        Self::default().with_changes(replica, paths.chain([&datacenter_path()]))
    }

    /// Returns the roster updated for changes at these paths. Equivalent to [`Roster::of`], but
    /// only reads the changed documents and makes one pass over the other members.
    pub fn with_changes<'p>(
        &self,
        replica: &Replica,
        changed: impl IntoIterator<Item = &'p Path>,
    ) -> Self {
        let mut roster = self.clone();
        for path in changed {
            let document = replica.document(path).filter(|document| document.exists());
            if let Some(id) = member_id_from_path(path) {
                match document.and_then(|document| Member::from_document(id, document)) {
                    Some(member) => roster.members.insert(id, Arc::new(member)),
                    None => roster.members.remove(&id),
                };
            } else if let Some(id) = invite_id_from_path(path) {
                match document.map(|document| InviteRecord::from_document(id, document)) {
                    Some(invite) => roster.invites.insert(id, invite),
                    None => roster.invites.remove(&id),
                };
            } else if *path == datacenter_path() {
                roster.datacenter_name = document.map(read_cluster_name).unwrap_or_default();
            }
        }
        roster.update_removals();
        roster.current = roster.current().map(|member| member.id).collect();
        roster.update_claims();
        roster.resolve_name_conflicts();
        roster.update_acceptance();
        roster
    }

    fn update_member(&mut self, id: &NodeId, alter: impl FnOnce(&mut Member)) {
        if let Some(member) = self.members.get_mut(id) {
            alter(Arc::make_mut(member));
        }
    }

    /// Returns all nodes ever admitted, ordered by ID.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.members.values().map(|member| &**member)
    }

    /// Returns the current members.
    pub fn current(&self) -> impl Iterator<Item = &Member> {
        self.all().filter(|member| member.is_current())
    }

    /// Returns the number of current members.
    pub fn count(&self) -> usize {
        self.current.len()
    }

    /// Returns the current members other than `me`.
    pub fn others(&self, me: NodeId) -> impl Iterator<Item = NodeId> {
        self.current.iter().copied().filter(move |id| *id != me)
    }

    /// Returns a node's entry, or `None` if it is unknown.
    pub fn member(&self, id: &NodeId) -> Option<&Member> {
        self.members.get(id).map(|member| &**member)
    }

    /// Whether a node is a current member.
    pub fn is_current(&self, id: &NodeId) -> bool {
        self.current.binary_search(id).is_ok()
    }

    /// Returns a node's display name, or its short ID if it is unknown.
    pub fn name_of(&self, id: &NodeId) -> String {
        self.members.get(id).map_or_else(|| id.short(), |member| member.name.clone())
    }

    /// Returns the current member whose display name is `name`. Falls back to a member that was
    /// assigned `name` but displays it with a conflict suffix.
    pub fn holder_of(&self, name: &str) -> Option<&Member> {
        let by_display_name = self.current().find(|member| is_same_name(&member.name, name));
        by_display_name
            .or_else(|| self.current().find(|member| is_same_name(&member.given_name, name)))
    }

    /// Returns the member that won the conflict over `member`'s assigned name. `None` if `member`
    /// has the name itself or is not a current member.
    pub fn name_conflict_winner(&self, member: &Member) -> Option<&Member> {
        if !member.is_current() || member.name == member.given_name {
            return None;
        }
        self.current().find(|other| is_same_name(&other.name, &member.given_name))
    }

    /// Looks up a member by name, ID or ID prefix. If several share a name, the current member
    /// wins.
    pub fn resolve(&self, text: &str) -> Result<&Member, ResolveError> {
        let by_name = self
            .current()
            .find(|member| is_same_name(&member.name, text))
            .or_else(|| self.all().filter(|member| is_same_name(&member.name, text)).last());
        if let Some(member) = by_name {
            return Ok(member);
        }
        let prefix = text.to_ascii_lowercase();
        let by_id: Vec<_> = self
            .all()
            .filter(|member| {
                text.len() >= ID_PREFIX_MIN && member.id.to_string().starts_with(&prefix)
            })
            .collect();
        match by_id[..] {
            [member] => Ok(member),
            [] => Err(ResolveError::Nobody(truncate_for_error(text))),
            _ => Err(ResolveError::Ambiguous {
                text: truncate_for_error(text),
                candidates: by_id.iter().map(|member| member.name.clone()).collect(),
            }),
        }
    }

    /// Returns the recorded invitations, ordered by ID.
    pub fn invites(&self) -> impl Iterator<Item = &InviteRecord> {
        self.invites.values()
    }

    /// Returns the record of an invitation.
    pub fn invite(&self, id: &InviteId) -> Option<&InviteRecord> {
        self.invites.get(id)
    }

    /// Returns the nodes admitted with an invitation.
    pub fn admitted_with(&self, id: &InviteId) -> impl Iterator<Item = NodeId> {
        self.all().filter(move |member| member.invite_used_at(id).is_some()).map(|member| member.id)
    }
}
