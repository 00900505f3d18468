//! The caller: the process, user or member that asks an agent for something.

use std::fmt;

use peerage_crdt::Actor;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{NodeId, SessionId, TokenId, UserId};
use serde::{Deserialize, Serialize};

/// A process, a user or a member that asks an agent for something, as the agent knows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Caller {
    /// A process of this host, as its kernel told it.
    Process(Process),
    /// A user of the Data Center, who has proven it to this agent.
    User(User),
    /// A member that forwards the call of a process or of a user. No call is forwarded twice, so
    /// [`Asker`] has no variant for a forwarded call.
    Forwarded(Forwarded),
}

/// A process of this host, as its kernel told it: at the other end of the socket, or in the session
/// of a sign-in link that it asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The effective user id of the process that connected.
    pub uid: u32,
    /// Its effective group id.
    pub gid: u32,
    /// The name of that user, where the host knows one.
    pub user: Option<String>,
    /// Its further groups, as far as they could be found out.
    pub groups: Vec<u32>,
    /// The session through which it asks; `None` on the socket.
    pub session: Option<SessionId>,
}

/// A user of the Data Center.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's id, which never changes.
    pub id: UserId,
    /// The user's name.
    pub name: String,
    /// How the user proved who it is.
    pub by: Proof,
}

/// How a user proves to an agent who it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Proof {
    /// The ticket of a session.
    Session {
        /// The session.
        id: SessionId,
        /// The node that signed the ticket.
        signer: NodeId,
    },
    /// An API token.
    Token(TokenId),
}

/// A call that a member vouches for and forwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// The member.
    pub by: NodeId,
    /// Who asked that member.
    pub asker: Asker,
}

/// Who asked a member that forwards the call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Asker {
    /// A user of the member's host.
    Local(Local),
    /// A user of the Data Center.
    User(User),
}

/// A user of another member's host, as that member tells it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Local {
    /// The user's name there.
    pub name: String,
    /// Its rank there.
    pub rank: Rank,
}

/// What a member says first on a stream on which it forwards a call
/// ([`StreamKind::Call`](peerage_cluster::wire::StreamKind::Call)). The connection tells which member it is, so
/// this needs no signature of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallHead {
    /// Who asks.
    #[serde(rename = "a")]
    pub asker: Asker,
}

impl CallHead {
    /// How long the binary form may be, in bytes.
    pub const BYTES_MAX: usize = 4 * 1024;

    /// The binary form.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Reads the binary form.
    ///
    /// # Errors
    /// [`DecodeError`], for bytes of any content.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, Self::BYTES_MAX)
    }
}

/// What a user is on a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Rank {
    /// Root, or the user that the agent runs as.
    Root,
    /// A member of the group that the agent's configuration names.
    Group,
    /// Everyone else.
    Others,
}

impl Rank {
    /// All ranks.
    pub const ALL: [Self; 3] = [Self::Root, Self::Group, Self::Others];

    /// The word for it, as in `local:group`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Group => "group",
            Self::Others => "others",
        }
    }
}

impl Caller {
    /// The user of the Data Center that asks, here or through another member.
    pub fn user(&self) -> Option<&User> {
        match self {
            Self::User(user) | Self::Forwarded(Forwarded { asker: Asker::User(user), .. }) => {
                Some(user)
            }
            _ => None,
        }
    }

    /// The session in which the caller asks, if it asks in one.
    pub fn session(&self) -> Option<SessionId> {
        match (self, self.user()) {
            (_, Some(User { by: Proof::Session { id, .. }, .. })) => Some(*id),
            (Self::Process(process), _) => process.session,
            _ => None,
        }
    }

    /// The caller, and the way it came in, as a change records them: `socket`, `session` of a sign-in
    /// link, `session NODE`, `token ID`, or `node ID` where a member forwarded the call.
    pub fn actor(&self) -> Actor {
        let via = match self {
            Self::Process(process) if process.session.is_some() => "session".to_owned(),
            Self::Process(_) => "socket".to_owned(),
            Self::User(user) => user.by.to_string(),
            Self::Forwarded(forwarded) => format!("node {}", forwarded.by),
        };
        Actor { who: self.to_string(), via }
    }
}

/// The caller's name as history and events show it. For a forwarded call they also show the member
/// that forwarded it.
impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(process) => process.fmt(f),
            Self::User(user) => user.fmt(f),
            Self::Forwarded(Forwarded { by, asker }) => write!(f, "{asker} via {}", by.short()),
        }
    }
}

impl fmt::Display for Asker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(local) => f.write_str(&local.name),
            Self::User(user) => user.fmt(f),
        }
    }
}

/// The user's name; where the host knows none, `root` or `uid 1000`.
impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(name) => f.write_str(name),
            None if self.uid == 0 => f.write_str("root"),
            None => write!(f, "uid {}", self.uid),
        }
    }
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session { signer, .. } => write!(f, "session {}", signer.short()),
            Self::Token(id) => write!(f, "token {}", id.short()),
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::codec::golden::{Sample, holds};

    use super::*;

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let (id, name) = (UserId([1; 16]), "alice".to_owned());
        let session = Proof::Session { id: SessionId([2; 16]), signer: NodeId([3; 32]) };
        let user = |by| Asker::User(User { id, name: name.clone(), by });
        let local = |rank| Asker::Local(Local { name: name.clone(), rank });
        let head =
            |name, asker| Sample::of(name, CallHead { asker }, CallHead::encode, CallHead::decode);
        holds(
            include_str!("golden.txt"),
            &[
                head("session", user(session)),
                head("token", user(Proof::Token(TokenId([4; 16])))),
                head("root", local(Rank::Root)),
                head("group", local(Rank::Group)),
                head("others", local(Rank::Others)),
            ],
        );
    }
}
