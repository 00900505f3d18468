//! Grants: a role for somebody on a place, and forbids, which have the same shape and win.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use peerage_crdt::Edit;
use peerage_types::id::{GrantId, GroupId, NodeId, TokenId, UserId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::caller::Rank;
use super::place::Place;
use super::record::{Record, Touch, field};
use super::role::{BuiltIn, RoleRef};

/// The fields of the record. What a grant gives is never altered: it is made, it may rest for a while, and it
/// ends.
pub(super) const GRANT: &str = "grant";
pub(super) const RESTS: &str = "rests";
const REMOVED: &str = "removed";

/// How long a reason may be, in characters.
pub const REASON_CHARS_MAX: usize = 500;

/// Who a role is granted to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Grantee {
    /// A user.
    User(UserId),
    /// All users of a group, and of the groups in it.
    Group(GroupId),
    /// An API token: the grant adds to the token's scope.
    Token(TokenId),
    /// The users of one host that have this rank there, or of all hosts.
    Local(Rank, Option<NodeId>),
}

/// A text that names nobody to grant to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} names nobody")]
pub struct NoGrantee(String);

impl FromStr for Grantee {
    type Err = NoGrantee;

    fn from_str(text: &str) -> Result<Self, NoGrantee> {
        let wrong = || NoGrantee(text.chars().take(80).collect());
        let (kind, rest) = text.split_once(':').ok_or_else(wrong)?;
        let (name, node) = match rest.split_once('@') {
            Some((name, node)) if kind == "local" => {
                (name, Some(node.parse().map_err(|_| wrong())?))
            }
            _ => (rest, None),
        };
        let rank = || Rank::ALL.into_iter().find(|rank| rank.word() == name);
        match kind {
            "user" => name.parse().map(Self::User).map_err(|_| wrong()),
            "group" => name.parse().map(Self::Group).map_err(|_| wrong()),
            "token" => name.parse().map(Self::Token).map_err(|_| wrong()),
            "local" => rank().map(|rank| Self::Local(rank, node)).ok_or_else(wrong),
            _ => Err(wrong()),
        }
    }
}

impl TryFrom<String> for Grantee {
    type Error = NoGrantee;

    fn try_from(text: String) -> Result<Self, NoGrantee> {
        text.parse()
    }
}

impl From<Grantee> for String {
    fn from(to: Grantee) -> Self {
        to.to_string()
    }
}

/// As it is kept, with ids.
impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(id) => write!(f, "user:{id}"),
            Self::Group(id) => write!(f, "group:{id}"),
            Self::Token(id) => write!(f, "token:{id}"),
            Self::Local(rank, None) => write!(f, "local:{}", rank.word()),
            Self::Local(rank, Some(node)) => write!(f, "local:{}@{node}", rank.word()),
        }
    }
}

/// A role, granted to somebody on a place; or forbidden.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// Its id; `None` of a default.
    pub id: Option<GrantId>,
    /// Who gets the role.
    pub to: Grantee,
    /// The role.
    pub role: RoleRef,
    /// The place that it is granted on.
    pub place: Place,
    /// Whether the grant also holds below that place.
    pub propagate: bool,
    /// Whether it takes the verbs of the role away, whoever grants them.
    pub forbid: bool,
    /// When it ends by itself, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Until when it counts for nothing, in milliseconds since 1970: somebody tries how it is without it.
    pub rests_until_ms: Option<u64>,
    /// Why it was made.
    pub reason: Option<String>,
    /// Who made it.
    pub who: Option<String>,
    /// Whether somebody has ended it.
    pub ended: bool,
}

/// What holds for the users of a host until a grant is made to one of these ranks there.
static DEFAULTS: LazyLock<[Grant; 3]> = LazyLock::new(|| {
    Rank::ALL.map(|rank| {
        let role = match rank {
            Rank::Root | Rank::Group => BuiltIn::Administrator,
            Rank::Others => BuiltIn::Auditor,
        };
        Grant::new(Grantee::Local(rank, None), RoleRef::BuiltIn(role), Place::root())
    })
});

impl Grant {
    /// A grant that holds at a place and below it, without an end.
    pub fn new(to: Grantee, role: RoleRef, place: Place) -> Self {
        Self {
            id: None,
            to,
            role,
            place,
            propagate: true,
            forbid: false,
            until_ms: None,
            rests_until_ms: None,
            reason: None,
            who: None,
            ended: false,
        }
    }

    /// What root, the group and everyone else of a host may where no grant was ever made to them:
    /// root may do everything through every node, the group too, and all others may look.
    pub fn defaults() -> &'static [Self; 3] {
        &DEFAULTS
    }

    /// Whether it holds at this time, in milliseconds since 1970.
    pub fn holds_at(&self, now_ms: u64) -> bool {
        !self.is_over_at(now_ms) && !self.rests_at(now_ms)
    }

    /// Whether it has ended by this time, and does not hold again.
    pub fn is_over_at(&self, now_ms: u64) -> bool {
        self.ended || self.until_ms.is_some_and(|until| until <= now_ms)
    }

    /// Whether somebody tries at this time how it is without it.
    pub fn rests_at(&self, now_ms: u64) -> bool {
        !self.is_over_at(now_ms) && self.rests_until_ms.is_some_and(|until| now_ms < until)
    }

    /// Reads a grant; `None` where a newer version wrote what this one cannot read.
    pub(super) fn read(id: GrantId, record: &Record) -> Option<Self> {
        let said = record.value(GRANT)?;
        let text = |name: &str| said.get(name).and_then(Value::as_str);
        let flag = |name: &str| said.get(name).and_then(Value::as_bool).unwrap_or(false);
        Some(Self {
            id: Some(id),
            to: text("to")?.parse().ok()?,
            role: text("role")?.parse().ok()?,
            place: Place::read(text("path")?)?,
            propagate: flag("propagate"),
            forbid: flag("forbid"),
            until_ms: match said.get("until_ms") {
                // An end that this version cannot read is over for a grant, and not yet for a forbid.
                Some(until) => until.as_u64().or((!flag("forbid")).then_some(0)),
                None => None,
            },
            // A rest that this version cannot read goes on for a grant, and is over for a forbid.
            rests_until_ms: {
                let rests = record.numbers(RESTS, "until_ms");
                match flag("forbid") {
                    true => rests.map(|until| until.unwrap_or(0)).min(),
                    false => rests.map(|until| until.unwrap_or(u64::MAX)).max(),
                }
            },
            reason: text("reason").map(str::to_owned),
            who: text("who").map(str::to_owned),
            ended: record.maybe(REMOVED),
        })
    }

    /// The edit that makes it: for [`Subject::Grant`](super::Subject::Grant).
    pub fn making(&self, touch: &Touch) -> Edit {
        let mut said = touch.value();
        let more = json!({
            "to": self.to, "role": self.role, "path": self.place.as_str(),
            "propagate": self.propagate, "forbid": self.forbid,
            "until_ms": self.until_ms, "reason": self.reason,
        });
        let more = more.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        more.for_each(|(name, value)| said[name] = value.clone());
        Edit { set: [(field(GRANT), said)].into(), ..Edit::default() }
    }

    /// The edit that lets it rest until this time, in milliseconds since 1970.
    pub fn resting(touch: &Touch, until_ms: u64) -> Edit {
        let mut said = touch.value();
        said["until_ms"] = until_ms.into();
        Edit { set: [(field(RESTS), said)].into(), ..Edit::default() }
    }

    /// The edit that ends it.
    pub fn ending(touch: &Touch) -> Edit {
        Edit { set: [(field(REMOVED), touch.value())].into(), ..Edit::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whom_a_grant_is_for_reads_back() {
        for to in [
            Grantee::User(UserId([1; 16])),
            Grantee::Group(GroupId([2; 16])),
            Grantee::Token(TokenId([3; 16])),
            Grantee::Local(Rank::Group, None),
            Grantee::Local(Rank::Others, Some(NodeId([4; 32]))),
        ] {
            assert_eq!(to.to_string().parse::<Grantee>(), Ok(to));
        }
        for wrong in ["alice", "user:alice", "local:guests", "local:group@pve-1", "host:x"] {
            assert!(wrong.parse::<Grantee>().is_err(), "{wrong}");
        }
    }
}
