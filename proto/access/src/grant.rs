//! Grants, which assign a role to a principal on a path. Deny rules (`forbid`) have the same shape
//! and take precedence.

use std::fmt;
use std::str::FromStr;
use std::sync::LazyLock;

use peerage_crdt::Edit;
use peerage_types::id::{GrantId, GroupId, NodeId, TokenId, UserId};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::caller::Rank;
use super::record::{AuditStamp, REMOVED, Record, set_field_edit};
use super::resource_path::ResourcePath;
use super::role::{BuiltInRole, RoleRef};

/// Field names in a grant's record. A grant's content is immutable: it can only be created,
/// suspended and revoked.
pub(super) const GRANT: &str = "grant";
pub(super) const SUSPENDED: &str = "rests";

/// The key by which a revocation says that the removal of a guest has caused it.
const WITH_GUEST: &str = "with_guest";

/// Maximum length of a grant's comment, in characters.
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
    /// The local users of this privilege class, on the given host or on all hosts.
    Local(Rank, Option<NodeId>),
}

/// A string that is not a valid grantee.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a user, group or token")]
pub struct ParseGranteeError(String);

impl FromStr for Grantee {
    type Err = ParseGranteeError;

    fn from_str(text: &str) -> Result<Self, ParseGranteeError> {
        parse_grantee(text).ok_or_else(|| ParseGranteeError(text.chars().take(80).collect()))
    }
}

fn parse_grantee(text: &str) -> Option<Grantee> {
    match text.split_once(':')? {
        ("user", id) => id.parse().ok().map(Grantee::User),
        ("group", id) => id.parse().ok().map(Grantee::Group),
        ("token", id) => id.parse().ok().map(Grantee::Token),
        ("local", rest) => {
            let (name, node) = match rest.split_once('@') {
                Some((name, node)) => (name, Some(node.parse().ok()?)),
                None => (rest, None),
            };
            let rank = Rank::ALL.into_iter().find(|rank| rank.as_str() == name)?;
            Some(Grantee::Local(rank, node))
        }
        _ => None,
    }
}

impl TryFrom<String> for Grantee {
    type Error = ParseGranteeError;

    fn try_from(text: String) -> Result<Self, ParseGranteeError> {
        text.parse()
    }
}

impl From<Grantee> for String {
    fn from(to: Grantee) -> Self {
        to.to_string()
    }
}

/// The stored form, with IDs.
impl fmt::Display for Grantee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(id) => write!(f, "user:{id}"),
            Self::Group(id) => write!(f, "group:{id}"),
            Self::Token(id) => write!(f, "token:{id}"),
            Self::Local(rank, None) => write!(f, "local:{}", rank.as_str()),
            Self::Local(rank, Some(node)) => write!(f, "local:{}@{node}", rank.as_str()),
        }
    }
}

/// A role granted or denied to a principal on a path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The grant ID, or `None` for a default grant.
    pub id: Option<GrantId>,
    /// Who gets the role.
    pub to: Grantee,
    /// The role.
    pub role: RoleRef,
    /// The resource path.
    pub place: ResourcePath,
    /// Whether the grant also applies below that path.
    pub propagate: bool,
    /// Whether this is a deny rule, which overrides any grant of the role's privileges.
    pub forbid: bool,
    /// Expiry time, in milliseconds since the Unix epoch.
    pub until_ms: Option<u64>,
    /// If set, the grant is suspended until this time, in milliseconds since the Unix epoch. A
    /// suspension lets an administrator test the effect of revoking the grant.
    pub rests_until_ms: Option<u64>,
    /// Why the grant was created.
    pub reason: Option<String>,
    /// Who created the grant.
    pub who: Option<String>,
    /// Whether the grant was revoked.
    pub ended: bool,
    /// Whether only the removal of its guest has revoked it, so that it returns with the guest.
    pub ended_with_guest: bool,
}

/// The default grant for each class of local users. Each applies until an explicit grant to that
/// class replaces it.
static DEFAULTS: LazyLock<[Grant; 3]> = LazyLock::new(|| {
    Rank::ALL.map(|rank| {
        let (role, path) = match rank {
            Rank::Root | Rank::Group => (BuiltInRole::Administrator, "/"),
            // On `/`, `member.audit` would also list the invitations.
            Rank::Others => (BuiltInRole::StatusViewer, "/nodes"),
        };
        let path = ResourcePath::parse_stored(path).expect("both paths exist");
        Grant::new(Grantee::Local(rank, None), role.reference(), path)
    })
});

impl Grant {
    /// Creates a grant that applies to a path and everything below it, and never expires.
    pub fn new(to: Grantee, role: RoleRef, resource_path: ResourcePath) -> Self {
        Self {
            id: None,
            to,
            role,
            place: resource_path,
            propagate: true,
            forbid: false,
            until_ms: None,
            rests_until_ms: None,
            reason: None,
            who: None,
            ended: false,
            ended_with_guest: false,
        }
    }

    /// Returns the default grants for local users. Root and members of the agent's configured Unix
    /// group are administrators through any node; all other users see the members and their health.
    pub fn defaults() -> &'static [Self; 3] {
        &DEFAULTS
    }

    /// Whether the grant is in effect at `now_ms`.
    pub fn is_active_at(&self, now_ms: u64) -> bool {
        !self.is_over_at(now_ms) && !self.is_suspended_at(now_ms)
    }

    /// Whether the grant is revoked or expired at `now_ms`.
    pub fn is_over_at(&self, now_ms: u64) -> bool {
        self.ended || self.until_ms.is_some_and(|until| until <= now_ms)
    }

    /// Whether the grant is suspended at `now_ms`.
    pub fn is_suspended_at(&self, now_ms: u64) -> bool {
        !self.is_over_at(now_ms) && self.rests_until_ms.is_some_and(|until| now_ms < until)
    }

    /// Decodes a grant. Returns `None` if a newer version wrote something that this one cannot
    /// parse.
    pub(super) fn from_record(id: GrantId, record: &Record) -> Option<Self> {
        let stored = record.value(GRANT)?;
        let forbid = stored["forbid"] == true;
        // Fail closed: if the end of a suspension cannot be parsed, a grant stays suspended, and a
        // deny rule stays in effect.
        let suspension_ends =
            record.concurrent_values(SUSPENDED).map(|value| value["until_ms"].as_u64());
        let rests_until_ms = if forbid {
            suspension_ends.map(|until| until.unwrap_or(0)).min()
        } else {
            suspension_ends.map(|until| until.unwrap_or(u64::MAX)).max()
        };
        Some(Self {
            id: Some(id),
            to: stored["to"].as_str()?.parse().ok()?,
            role: stored["role"].as_str()?.parse().ok()?,
            place: ResourcePath::parse_stored(stored["path"].as_str()?)?,
            propagate: stored["propagate"] == true,
            forbid,
            until_ms: match stored.get("until_ms") {
                // Fail closed: an unreadable expiry ends a grant, but not a deny rule.
                Some(until) if forbid => until.as_u64(),
                Some(until) => Some(until.as_u64().unwrap_or(0)),
                None => None,
            },
            rests_until_ms,
            reason: stored["reason"].as_str().map(str::to_owned),
            who: stored["who"].as_str().map(str::to_owned),
            ended: record.is_set_by_any(REMOVED),
            ended_with_guest: record.is_set_by_any(REMOVED)
                && record.concurrent_values(REMOVED).all(|stamp| stamp[WITH_GUEST] == true),
        })
    }

    /// Returns the edit that creates the grant, for [`Subject::Grant`](super::Subject::Grant).
    pub fn create_edit(&self, stamp: &AuditStamp) -> Edit {
        let mut stored = stamp.to_json();
        let fields = json!({
            "to": self.to, "role": self.role, "path": self.place.as_str(),
            "propagate": self.propagate, "forbid": self.forbid,
            "until_ms": self.until_ms, "reason": self.reason,
        });
        for (name, value) in fields.as_object().into_iter().flatten() {
            if !value.is_null() {
                stored[name] = value.clone();
            }
        }
        set_field_edit(GRANT, stored)
    }

    /// Returns the edit that suspends a grant until `until_ms` (milliseconds since the Unix epoch).
    pub fn suspend_edit(stamp: &AuditStamp, until_ms: u64) -> Edit {
        let mut stored = stamp.to_json();
        stored["until_ms"] = until_ms.into();
        set_field_edit(SUSPENDED, stored)
    }

    /// Returns the edit that revokes a grant.
    pub fn revoke_edit(stamp: &AuditStamp) -> Edit {
        set_field_edit(REMOVED, stamp.to_json())
    }

    /// Returns the edit that revokes a grant because its guest was removed. Unlike any other revoked
    /// grant, it returns when the guest is restored.
    pub fn revoke_with_guest_edit(stamp: &AuditStamp) -> Edit {
        let mut stored = stamp.to_json();
        stored[WITH_GUEST] = true.into();
        set_field_edit(REMOVED, stored)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grantee_round_trips() {
        for to in [
            Grantee::User(UserId([1; 16])),
            Grantee::Group(GroupId([2; 16])),
            Grantee::Token(TokenId([3; 16])),
            Grantee::Local(Rank::Group, None),
            Grantee::Local(Rank::Others, Some(NodeId([4; 32]))),
        ] {
            assert_eq!(to.to_string().parse::<Grantee>(), Ok(to));
        }
        for invalid in ["alice", "user:alice", "local:guests", "local:group@pve-1", "host:x"] {
            assert!(invalid.parse::<Grantee>().is_err(), "{invalid}");
        }
    }
}
