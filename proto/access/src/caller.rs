//! The caller of an API request: a local process, a cluster user or a forwarding member.

use std::fmt;

use peerage_crdt::Actor;
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{NodeId, SessionId, TokenId, UserId};
use serde::{Deserialize, Serialize};

/// The authenticated identity behind an API request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Caller {
    /// A local process, identified by the kernel.
    Process(Process),
    /// A cluster user who has authenticated to this agent.
    User(User),
    /// A member that forwards the call of a process or of a user. No call is forwarded twice, so
    /// [`OriginalCaller`] has no variant for a forwarded call.
    Forwarded(Forwarded),
}

/// A local process, identified by the kernel. It either connected to the agent's Unix socket, or
/// requested the login link that opened this web session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Process {
    /// The effective user id of the process that connected.
    pub uid: u32,
    /// The effective group ID of the process.
    pub gid: u32,
    /// The user name, if the host can resolve it.
    pub user: Option<String>,
    /// The supplementary groups, as far as they could be determined.
    pub groups: Vec<u32>,
    /// The login-link session, or `None` for a call on the socket.
    pub session: Option<SessionId>,
}

/// A cluster user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The user's id, which never changes.
    pub id: UserId,
    /// The user's name.
    pub name: String,
    /// How the user authenticated.
    pub by: AuthMethod,
}

/// The credential with which a user authenticated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthMethod {
    /// A session ticket.
    Session {
        /// The session.
        id: SessionId,
        /// The node that signed the ticket.
        signer: NodeId,
    },
    /// An API token.
    Token(TokenId),
}

/// An API call that another member authenticated and forwarded to this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forwarded {
    /// The forwarding member.
    pub by: NodeId,
    /// The original caller.
    pub asker: OriginalCaller,
}

/// The original caller of a forwarded call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OriginalCaller {
    /// A local user of the forwarding member's host.
    Local(Local),
    /// A cluster user.
    User(User),
}

/// A local user of another member's host, as reported by that member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Local {
    /// The user name on that host.
    pub name: String,
    /// The user's privilege class on that host.
    pub rank: Rank,
}

/// The first frame of a forwarded call
/// ([`StreamKind::Call`](peerage_cluster::wire::StreamKind::Call)). It needs no signature, because
/// the connection authenticates the member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallHead {
    /// The original caller.
    #[serde(rename = "a")]
    pub asker: OriginalCaller,
}

impl CallHead {
    /// Maximum encoded size, in bytes.
    pub const BYTES_MAX: usize = 4 * 1024;

    /// Encodes the frame.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a frame.
    ///
    /// # Errors
    /// [`DecodeError`] if the input is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, Self::BYTES_MAX)
    }
}

/// The privilege class of a host's local user.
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

    /// Returns the name used in grants, as in `local:group`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Root => "root",
            Self::Group => "group",
            Self::Others => "others",
        }
    }
}

impl Caller {
    /// Returns the cluster user behind a direct or forwarded call.
    pub fn user(&self) -> Option<&User> {
        match self {
            Self::User(user)
            | Self::Forwarded(Forwarded { asker: OriginalCaller::User(user), .. }) => Some(user),
            _ => None,
        }
    }

    /// Returns the caller's session, if any.
    pub fn session(&self) -> Option<SessionId> {
        match (self, self.user()) {
            (_, Some(User { by: AuthMethod::Session { id, .. }, .. })) => Some(*id),
            (Self::Process(process), _) => process.session,
            _ => None,
        }
    }

    /// Returns the actor to record in a change. Its `via` is `socket`, `session` (login link),
    /// `session NODE`, `token ID`, or `node ID` for a forwarded call.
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
            Self::Forwarded(Forwarded { by, asker }) => {
                f.write_str(&forwarded_label(asker, by.short()))
            }
        }
    }
}

impl fmt::Display for OriginalCaller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(local) => f.write_str(&local.name),
            Self::User(user) => user.fmt(f),
        }
    }
}

/// The user name, or `root` or `uid 1000` if the host cannot resolve it.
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

impl fmt::Display for AuthMethod {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session { signer, .. } => write!(f, "session {}", signer.short()),
            Self::Token(id) => write!(f, "token {}", id.short()),
        }
    }
}

/// Formats the label of a user whose request `node` has forwarded. Tasks store it as text.
pub fn forwarded_label(user: impl fmt::Display, node: impl fmt::Display) -> String {
    format!("{user} via {node}")
}

/// Splits a [`forwarded_label`] into the user and the node.
pub fn split_forwarded_label(label: &str) -> Option<(&str, &str)> {
    label.rsplit_once(&forwarded_label("", ""))
}

#[cfg(test)]
mod tests {
    use peerage_types::codec::golden::{Sample, assert_golden};

    use super::*;

    #[test]
    fn call_head_matches_golden_file() {
        let id = UserId([1; 16]);
        let name = "alice".to_owned();
        let session = AuthMethod::Session { id: SessionId([2; 16]), signer: NodeId([3; 32]) };
        let user = |by| OriginalCaller::User(User { id, name: name.clone(), by });
        let local = |rank| OriginalCaller::Local(Local { name: name.clone(), rank });
        let head =
            |name, asker| Sample::of(name, CallHead { asker }, CallHead::encode, CallHead::decode);
        assert_golden(
            include_str!("golden.txt"),
            &[
                head("session", user(session)),
                head("token", user(AuthMethod::Token(TokenId([4; 16])))),
                head("root", local(Rank::Root)),
                head("group", local(Rank::Group)),
                head("others", local(Rank::Others)),
            ],
        );
    }
}
