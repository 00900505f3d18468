//! What the roster holds of one node.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use peerage_crdt::{Dot, Edit, SignedChange, Stamp};
use peerage_types::address::Address;
use peerage_types::id::{InviteId, NodeId};
use peerage_types::sealing::SealingId;
use peerage_types::time::Hlc;

use super::HostKey;
use super::Roster;
use super::name::cut;

/// How many addresses are kept at which a member was seen, beside those that it told.
pub const SEEN_MAX: usize = 2;

/// How many invitations of earlier memberships are kept of a node that leaves and comes back.
pub const USED_MAX: usize = 16;

/// The word for whoever removes a member by taking its place: the change that says so names whose
/// invitation was used.
const REPLACED_BY: &str = "join --replace";

/// By which door a joiner asks ([`Actor::via`](peerage_crdt::Actor::via)).
pub const JOIN_DOOR: &str = "join";

/// Who said on record how a node stands, as the signature of the change tells it: how a membership
/// ended, or that a member is accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ending {
    /// The node that signed it, on which it was asked.
    pub by: NodeId,
    /// Who asked there.
    pub who: String,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
}

impl Ending {
    pub(super) fn of(change: &SignedChange) -> Self {
        let who = match &*change.actor.via {
            JOIN_DOOR => REPLACED_BY,
            _ => &change.actor.who,
        };
        Self { by: change.dot.writer.node, who: cut(who), at_ms: change.at.wall_ms() }
    }
}

impl Ending {
    /// Who said so, and on which node: `root on pve-1`.
    pub fn in_words(&self, roster: &Roster) -> String {
        format!("{} on {}", self.who, roster.name_of(&self.by))
    }
}

/// Where a node stands with the Data Center.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// It belongs.
    Member,
    /// It went by itself; it may come back with Join Information.
    Left(Ending),
    /// It was removed, and its key stays out.
    Removed(Ending),
}

/// The word of one member that a node is to be out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    pub(super) dot: Dot,
    pub(super) stamp: Stamp,
    /// Which of its writer's removals it is, from 1, as the writer says. A writer that has said so several times
    /// has used up each number.
    pub(super) numbers: BTreeSet<u64>,
    /// Who asked for it.
    pub asked: Ending,
}

/// Why a member may let nobody in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unaccepted {
    /// Before it, as many nodes had come by its invitation as that admits.
    Beyond {
        /// The invitation.
        invite: InviteId,
        /// How many it admits.
        uses: u32,
    },
    /// This member let it in, or made its invitation, and is unaccepted itself.
    Through(NodeId),
}

/// What the roster holds of one node.
#[derive(Debug, Clone, PartialEq)]
pub struct Member {
    /// The node.
    pub id: NodeId,
    /// The name that it shows: its given one, with a suffix where another member shows that.
    pub name: String,
    /// The name that it was given.
    pub given_name: String,
    /// Whether it belongs, left or was removed.
    pub standing: Standing,
    /// Where it says that it is reached, the best address first; at most [`ADDRESSES_MAX`](super::ADDRESSES_MAX).
    pub addresses: Vec<Address>,
    /// The addresses from which its packets came to the member that admitted it, beside those that
    /// it told. They are tried after all others, since a router may have translated the node's
    /// address. Only the next admission replaces them; at most [`SEEN_MAX`].
    pub seen: Vec<SocketAddr>,
    /// The key for which secrets are wrapped that it may read, as it says itself; none where it has not said
    /// so yet.
    pub sealing: Option<SealingId>,
    /// The key of its SSH server, as it says itself; none where it has not said so.
    pub host_key: Option<HostKey>,
    /// When it was admitted; the latest time, if several members admitted it.
    pub admitted: Stamp,
    /// Since when it has belonged without a break: a node that is admitted again while it belongs,
    /// such as after a crash, keeps its place. This time decides which node used an invitation
    /// first.
    pub since: Hlc,
    /// Since when it claims its name, which decides between members that were given the same name.
    pub claim: Hlc,
    /// The claim that its own record gives it, which may be later than that of a member whose place it
    /// took.
    pub(super) own_claim: Hlc,
    /// The member whose place it took.
    pub(super) replaces: Option<NodeId>,
    /// The node that admitted it; itself for the founder.
    pub admitted_by: NodeId,
    /// The change by which it was admitted; none where that is still on its way.
    pub(super) admission: Option<Dot>,
    /// The invitation that admitted it; none for the founder.
    pub invite: Option<InviteId>,
    /// The invitations by which it came before it left, with the time at which that membership
    /// began: they stay used. The latest [`USED_MAX`] are kept.
    pub(super) used: Vec<(InviteId, Hlc)>,
    /// Who accepted it, though it came in beyond the uses of that invitation.
    pub accepted: Option<Ending>,
    /// Why it may let nobody in until it is accepted; none where it may.
    pub unaccepted: Option<Unaccepted>,
    /// How it left; none where it was admitted since.
    pub(super) left: Option<Ending>,
    /// The members' words that it is to be out, earliest first.
    pub removals: Vec<Removal>,
    /// Whether it objects to that.
    pub(super) objects: bool,
    pub(super) is_final: bool,
}

/// The field in which a member publishes its sealing key.
pub(super) const SEALING: &str = "sealing";

/// The edit by which a member publishes its sealing key in its own record. The number makes it say something
/// new also where another member wrote the same there, whose word does not count.
pub fn publishing(key: SealingId, number: u32) -> Edit {
    let field = SEALING.parse().expect("a word is the name of a field");
    Edit { set: [(field, format!("{key}.{number}").into())].into(), ..Edit::default() }
}

impl Member {
    /// How many times it has belonged before and left; at most [`USED_MAX`] count.
    pub fn memberships_before(&self) -> usize {
        self.used.len()
    }

    /// How its membership ended, if it did.
    pub fn ending(&self) -> Option<&Ending> {
        match &self.standing {
            Standing::Member => None,
            Standing::Left(ending) | Standing::Removed(ending) => Some(ending),
        }
    }

    /// Whether it belongs now.
    pub fn is_current(&self) -> bool {
        self.standing == Standing::Member
    }

    /// All places where it may be found: what it said itself first, then where it was seen.
    pub fn places(&self) -> Vec<Address> {
        let seen = self.seen.iter().copied().map(Address::Ip);
        let seen = seen.filter(|seen| !self.addresses.contains(seen));
        self.addresses.iter().cloned().chain(seen).collect()
    }

    /// When it used an invitation, if ever it did.
    pub(super) fn came_by(&self, invite: &InviteId) -> Option<Hlc> {
        let now = self.invite.iter().map(|by| (*by, self.since));
        let uses = now.chain(self.used.iter().copied());
        uses.filter(|(by, _)| by == invite).map(|(_, since)| since).min()
    }

    /// Each invitation that it used.
    pub(super) fn came_by_each(&self) -> BTreeSet<InviteId> {
        self.invite.into_iter().chain(self.used.iter().map(|(by, _)| *by)).collect()
    }

    /// What its next admission says of the invitations that it used.
    pub(super) fn used(&self) -> Vec<(InviteId, Hlc)> {
        let now = self.invite.map(|by| (by, self.since));
        let mut used: Vec<_> = self.used.iter().copied().chain(now).collect();
        used.drain(..used.len().saturating_sub(USED_MAX));
        used
    }
}
