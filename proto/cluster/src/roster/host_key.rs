//! The SSH host key that a member publishes in its own record.

use std::fmt;

use data_encoding::BASE64;
use peerage_crdt::{Document, Edit};
use peerage_types::id::NodeId;

/// The field of the record.
const FIELD: &str = "ssh";

/// The name of the algorithm, and what its keys begin with on the wire (RFC 8709, section 4).
const ALGORITHM: &str = "ssh-ed25519";
const PREFIX: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

/// The public Ed25519 key of a host's SSH server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostKey([u8; 32]);

impl HostKey {
    /// Reads a key as OpenSSH writes it: the algorithm, the key, and any comment.
    pub fn read(line: &str) -> Option<Self> {
        let key = line.strip_prefix(ALGORITHM)?.split_whitespace().next()?;
        Some(Self(BASE64.decode(key.as_bytes()).ok()?.strip_prefix(PREFIX)?.try_into().ok()?))
    }

    /// The edit by which a member publishes it. The number makes the edit new also where another member wrote the
    /// same key there.
    pub fn publishing(self, number: u32) -> Edit {
        let field = FIELD.parse().expect("a word is the name of a field");
        Edit { set: [(field, format!("{self} {number}").into())].into(), ..Edit::default() }
    }

    /// The key in the record of a member. Only its own word counts.
    pub(super) fn of(id: NodeId, record: &Document) -> Option<Self> {
        let own = record.siblings(FIELD).filter(|change| change.dot.writer.node == id);
        own.filter_map(|change| Self::read(change.set.get(FIELD)?.as_str()?)).last()
    }
}

impl fmt::Display for HostKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ALGORITHM} {}", BASE64.encode(&[PREFIX, &self.0].concat()))
    }
}
