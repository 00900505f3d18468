//! A node's entry in the roster.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use peerage_crdt::{Dot, Edit, SignedChange, Stamp};
use peerage_types::address::Address;
use peerage_types::id::{InviteId, NodeId};
use peerage_types::sealing::SealingId;
use peerage_types::time::Hlc;

use super::fields::edit_setting_fields;
use super::name::truncate_for_error;
use super::{HostKey, Roster};

/// Maximum number of observed addresses kept per member, besides its advertised ones.
pub const SEEN_MAX: usize = 2;

/// Maximum number of earlier invitations remembered for a node that leaves and rejoins.
pub const USED_MAX: usize = 16;

/// The requester shown when a node was removed because a joining node replaced it. The change's own
/// actor is not shown, because it only names the issuer of the invitation.
const REPLACED_BY: &str = "join --replace";

/// The value of [`Actor::via`](peerage_crdt::Actor::via) for changes caused by a join.
pub const VIA_JOIN: &str = "join";

/// Who signed a leave, removal or acceptance, and when.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MembershipStamp {
    /// The node on which it was requested, and which signed it.
    pub by: NodeId,
    /// The requesting user.
    pub who: String,
    /// The time, in milliseconds since the Unix epoch.
    pub at_ms: u64,
}

impl MembershipStamp {
    pub(super) fn from_change(change: &SignedChange) -> Self {
        let who = match &*change.actor.via {
            VIA_JOIN => REPLACED_BY,
            _ => &change.actor.who,
        };
        Self {
            by: change.dot.writer.node,
            who: truncate_for_error(who),
            at_ms: change.at.wall_ms(),
        }
    }

    /// Formats the user and node: `root on pve-1`.
    pub fn describe(&self, roster: &Roster) -> String {
        format!("{} on {}", self.who, roster.name_of(&self.by))
    }
}

/// A node's membership status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MembershipState {
    /// A current member.
    Member,
    /// Left voluntarily; may rejoin with Join Information.
    Left(MembershipStamp),
    /// Removed; its key is banned permanently.
    Removed(MembershipStamp),
}

/// One member's vote to remove a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    pub(super) dot: Dot,
    pub(super) stamp: Stamp,
    /// The writer's running number for this removal vote, starting at 1. A set, because a writer
    /// can vote several times against the same node, and each number then counts as used.
    pub(super) numbers: BTreeSet<u64>,
    /// Who requested the removal.
    pub asked: MembershipStamp,
}

/// Why a member cannot admit nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unaccepted {
    /// The member joined with an invitation whose use limit had already been reached.
    Beyond {
        /// The invitation.
        invite: InviteId,
        /// The invitation's use limit.
        uses: u32,
    },
    /// The member was admitted or invited by the given node, which itself awaits acceptance.
    Through(NodeId),
}

/// A node's entry in the roster.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The display name: the assigned name, with a suffix if another member has a prior claim to
    /// it.
    pub name: String,
    /// The assigned name.
    pub given_name: String,
    /// Whether the node is a member, has left or was removed.
    pub standing: MembershipState,
    /// The advertised addresses, best first; at most [`ADDRESSES_MAX`](super::ADDRESSES_MAX).
    pub addresses: Vec<Address>,
    /// Source addresses observed by the admitting member, other than the advertised ones; at most
    /// [`SEEN_MAX`]. They are tried last, because they may be NAT mappings. Only the next admission
    /// replaces them.
    pub seen: Vec<SocketAddr>,
    /// The public key used to encrypt secret keys for this member, once it has published one.
    pub sealing: Option<SealingId>,
    /// The SSH host key, once the member has published one.
    pub host_key: Option<HostKey>,
    /// The time of the latest admission.
    pub admitted: Stamp,
    /// Start of the uninterrupted membership. Readmitting a current member, such as after a crash,
    /// does not reset it. Decides which node used an invitation first.
    pub since: Hlc,
    /// The time since which the member has claimed its name. The earliest claim wins a name
    /// conflict.
    pub claim: Hlc,
    /// The start of the name claim according to the member's own record. A member that replaced
    /// another can inherit an earlier claim.
    pub(super) own_claim: Hlc,
    /// The member that this one replaced.
    pub(super) replaces: Option<NodeId>,
    /// The node that admitted this member. The cluster's founder admits itself.
    pub admitted_by: NodeId,
    /// The admitting change, or `None` if it has not arrived yet.
    pub(super) admission: Option<Dot>,
    /// The invitation that this member joined with. `None` for the cluster's founder.
    pub invite: Option<InviteId>,
    /// The invitations that the node used for earlier memberships, each with that membership's
    /// start time. They still count against the invitations' use limits. The latest [`USED_MAX`]
    /// are kept.
    pub(super) earlier_invites: Vec<(InviteId, Hlc)>,
    /// Who accepted the member after it joined beyond its invitation's use limit.
    pub accepted: Option<MembershipStamp>,
    /// Why the member cannot admit nodes until it is accepted, or `None` if it can.
    pub unaccepted: Option<Unaccepted>,
    /// Who recorded that the node left, and when. `None` if it never left or has been readmitted
    /// since.
    pub(super) left: Option<MembershipStamp>,
    /// The votes to remove the node, earliest first.
    pub removals: Vec<Removal>,
    /// Whether the node has refuted its removal.
    pub(super) has_refuted_removal: bool,
    pub(super) is_removal_final: bool,
}

/// The member record field that holds the member's public key for receiving encrypted secrets.
pub(super) const SEALING: &str = "sealing";

/// Returns the edit that publishes a member's public encryption key in its own record. Only the
/// member's own write counts. `nonce` is appended to the value, so that the write is not skipped as
/// a no-op if another member already wrote the same key there.
pub fn sealing_key_edit(key: SealingId, nonce: u32) -> Edit {
    edit_setting_fields([(SEALING, format!("{key}.{nonce}").into())])
}

impl Member {
    /// Returns the number of earlier memberships, capped at [`USED_MAX`].
    pub fn memberships_before(&self) -> usize {
        self.earlier_invites.len()
    }

    /// Returns the leave or removal that ended the membership, if any.
    pub fn ending(&self) -> Option<&MembershipStamp> {
        match &self.standing {
            MembershipState::Member => None,
            MembershipState::Left(ending) | MembershipState::Removed(ending) => Some(ending),
        }
    }

    /// Whether the node is a current member.
    pub fn is_current(&self) -> bool {
        self.standing == MembershipState::Member
    }

    /// Returns the advertised addresses, followed by the observed ones.
    pub fn all_addresses(&self) -> Vec<Address> {
        let seen = self.seen.iter().copied().map(Address::Ip);
        let seen = seen.filter(|seen| !self.addresses.contains(seen));
        self.addresses.iter().cloned().chain(seen).collect()
    }

    /// Returns the invitation and start time of each membership, oldest first.
    fn invite_uses(&self) -> impl Iterator<Item = (InviteId, Hlc)> {
        let current = self.invite.map(|invite| (invite, self.since));
        self.earlier_invites.iter().copied().chain(current)
    }

    /// Returns when the node first used `invite`, if it did.
    pub(super) fn invite_used_at(&self, invite: &InviteId) -> Option<Hlc> {
        let uses = self.invite_uses().filter(|(id, _)| id == invite);
        uses.map(|(_, since)| since).min()
    }

    /// Returns every invitation that the node has used.
    pub(super) fn invites_used(&self) -> BTreeSet<InviteId> {
        self.invite_uses().map(|(invite, _)| invite).collect()
    }

    /// Returns the used invitations to record in the node's next admission.
    pub(super) fn invite_history(&self) -> Vec<(InviteId, Hlc)> {
        let mut used: Vec<_> = self.invite_uses().collect();
        used.drain(..used.len().saturating_sub(USED_MAX));
        used
    }
}
