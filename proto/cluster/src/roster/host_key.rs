//! The SSH host key that a member publishes in its own record.

use std::fmt;

use data_encoding::BASE64;
use peerage_crdt::{Document, Edit};
use peerage_types::id::NodeId;

use super::fields::edit_setting_fields;

/// The member record field that holds the key.
const FIELD: &str = "ssh";

/// The algorithm name, and the wire-format prefix of its keys (RFC 8709, section 4).
const ALGORITHM: &str = "ssh-ed25519";
const PREFIX: &[u8] = b"\0\0\0\x0bssh-ed25519\0\0\0\x20";

/// The public Ed25519 key of a host's SSH server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostKey([u8; 32]);

impl HostKey {
    /// Parses a key in OpenSSH format: algorithm, key and optional comment.
    pub fn read(line: &str) -> Option<Self> {
        let key = line.strip_prefix(ALGORITHM)?.split_whitespace().next()?;
        Some(Self(BASE64.decode(key.as_bytes()).ok()?.strip_prefix(PREFIX)?.try_into().ok()?))
    }

    /// Returns the edit that publishes this key. `nonce` is appended to the value, so that the
    /// write is not skipped as a no-op if another member already wrote the same key to this field.
    pub fn publish_edit(self, nonce: u32) -> Edit {
        edit_setting_fields([(FIELD, format!("{self} {nonce}").into())])
    }

    /// Returns the key in a member's record. Only values written by the member itself count.
    pub(super) fn from_member_record(id: NodeId, record: &Document) -> Option<Self> {
        let own = record.siblings(FIELD).filter(|change| change.dot.writer.node == id);
        own.filter_map(|change| Self::read(change.set.get(FIELD)?.as_str()?)).last()
    }
}

impl fmt::Display for HostKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ALGORITHM} {}", BASE64.encode(&[PREFIX, &self.0].concat()))
    }
}
