//! The handshake between members: the dialler's [`Hello`], answered by the acceptor's own or by a
//! [`Refusal`].

use std::fmt;

use peerage_crdt::SignedChange;
use peerage_types::address::{self, Address};
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::DataCenterId;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::duplicate_identity::BootId;
use super::{DuplicateIdentityProof, RefusalCode, check_len};
use crate::roster::ADDRESSES_MAX;

/// Maximum size of an encoded [`Hello`] or [`HelloResponse`], in bytes.
pub const HELLO_BYTES_MAX: usize = 64 * 1024;

/// Maximum total size of the changes in a hello or refusal, in bytes.
pub const PROOF_BYTES_MAX: usize = HELLO_BYTES_MAX - 8 * 1024;

/// Maximum length of the node name in a hello, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// Maximum length of [`Hello::machine`], in bytes.
pub const MACHINE_BYTES_MAX: usize = 64;

/// Maximum length of a replica digest, in bytes.
pub const DIGEST_BYTES_MAX: usize = 64;

/// Maximum length of an agent version, in bytes.
pub const VERSION_BYTES_MAX: usize = 64;

/// Maximum length of a refusal or close message, in bytes. Longer ones are truncated.
pub const MESSAGE_BYTES_MAX: usize = 512;

/// Encodes membership-proof changes for a hello or refusal. If they exceed [`PROOF_BYTES_MAX`], the
/// last ones have priority and those that do not fit are omitted. An oversized hello would be
/// rejected entirely, and most peers need no proof.
pub fn encode_proof(changes: &[SignedChange]) -> Vec<ByteBuf> {
    let mut budget = PROOF_BYTES_MAX;
    let mut proof = Vec::new();
    for change in changes.iter().rev() {
        let bytes = change.bytes();
        if bytes.len() <= budget {
            budget -= bytes.len();
            proof.push(ByteBuf::from(bytes.to_vec()));
        }
    }
    proof.reverse();
    proof
}

/// The first message from each side of a connection between members. The sender's ID is not
/// included; it is the connection's TLS key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender's [`WIRE_VERSION`](super::WIRE_VERSION).
    #[serde(rename = "v")]
    pub wire_version: u16,
    /// The sender's cluster.
    #[serde(rename = "dc")]
    pub datacenter: DataCenterId,
    /// The sender's name, for display. At most [`NAME_BYTES_MAX`].
    #[serde(rename = "n", default)]
    pub name: String,
    /// The sender's boot counter. A higher value means that its agent restarted.
    #[serde(rename = "b")]
    pub boot: u64,
    /// The sender's wall clock in milliseconds since 1970-01-01 UTC.
    #[serde(rename = "w")]
    pub wall_ms: u64,
    /// Where the sender can be reached, at most [`ADDRESSES_MAX`].
    #[serde(rename = "a", default, deserialize_with = "address::deserialize_known_addresses")]
    pub addresses: Vec<Address>,
    /// Signed changes that prove the sender's membership to a node that does not know it yet.
    #[serde(rename = "p", default)]
    pub proof: Vec<ByteBuf>,
    /// The ID of an older connection that the dialler replaces with this one. Both ends derive it
    /// from that connection's secrets. Only set by the dialler.
    #[serde(rename = "s", default, skip_serializing_if = "Option::is_none")]
    pub supersedes: Option<u64>,
    /// Whether the sender acts as a relay ([`StreamKind::Relay`](super::StreamKind::Relay)).
    #[serde(rename = "d", default)]
    pub carries: bool,
    /// A random number chosen at agent start, which distinguishes two hosts with the same key.
    #[serde(rename = "i", default)]
    pub instance: Option<u64>,
    /// Identifies the sender's machine: a keyed hash of its machine ID, different in each cluster.
    /// At most [`MACHINE_BYTES_MAX`].
    #[serde(rename = "m", default)]
    pub machine: Option<ByteBuf>,
    /// Whether this is only an identity probe. The sender closes the connection after the response.
    #[serde(rename = "l", default)]
    pub only_looks: bool,
    /// Set if the sender has seen a second running agent that uses the receiver's key; identifies
    /// that agent. The receiver responds with a [`DuplicateIdentityProof`] addressed to that agent.
    #[serde(rename = "t", default, skip_serializing_if = "Option::is_none")]
    pub beside: Option<BootId>,
    /// Proof that the sender is running, addressed to a second agent that uses the same key. Sent
    /// after the peer reported that agent.
    #[serde(rename = "u", default, skip_serializing_if = "Option::is_none")]
    pub word: Option<DuplicateIdentityProof>,
    /// The digest of the sender's replica, at most [`DIGEST_BYTES_MAX`]. Nodes with equal digests
    /// need not sync.
    #[serde(rename = "h", default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
    /// The sender's agent version, for display. At most [`VERSION_BYTES_MAX`].
    #[serde(rename = "r", default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
}

impl Hello {
    /// Returns the sender's boot ID, or `None` if its version does not send one.
    pub fn boot_id(&self) -> Option<BootId> {
        self.instance.map(|instance| BootId { boot: self.boot, instance })
    }

    /// Encodes the hello.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a hello. Fails if a field exceeds its limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let hello: Self = codec::decode(bytes, HELLO_BYTES_MAX)?;
        hello.check_field_lengths()?;
        Ok(hello)
    }

    fn check_field_lengths(&self) -> Result<(), DecodeError> {
        check_len(self.name.len(), NAME_BYTES_MAX)?;
        check_len(self.machine.as_ref().map_or(0, |machine| machine.len()), MACHINE_BYTES_MAX)?;
        check_len(self.addresses.len(), ADDRESSES_MAX)?;
        check_len(self.digest.as_ref().map_or(0, String::len), DIGEST_BYTES_MAX)?;
        check_len(self.version.as_ref().map_or(0, String::len), VERSION_BYTES_MAX)
    }
}

/// The acceptor's response to a [`Hello`].
#[expect(clippy::large_enum_variant, reason = "one is read for each connection, and not kept")]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HelloResponse {
    /// The connection is accepted, with the acceptor's own hello.
    #[serde(rename = "hello")]
    Hello(Hello),
    /// The connection is refused and will be closed.
    #[serde(rename = "refusal")]
    Refusal(Refusal),
}

impl HelloResponse {
    /// Encodes the response.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a response. Truncates an overlong refusal message, and fails if any other field
    /// exceeds its limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut response: Self = codec::decode(bytes, HELLO_BYTES_MAX)?;
        match &mut response {
            Self::Hello(hello) => hello.check_field_lengths()?,
            Self::Refusal(refusal) => {
                refusal.message.truncate(truncate_message(&refusal.message).len())
            }
        }
        Ok(response)
    }
}

/// A handshake rejection: a message for the refused node's operator, and evidence for its agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// The cause.
    #[serde(rename = "c")]
    pub code: RefusalCode,
    /// What happened and what to do, for display. At most [`MESSAGE_BYTES_MAX`].
    #[serde(rename = "m", default)]
    pub message: String,
    /// Proof of the refusal's cause. Either signed changes, such as the refused node's removal, or
    /// a [`DuplicateIdentityProof`] from another host that uses the refused node's key.
    #[serde(rename = "e", default)]
    pub evidence: Vec<ByteBuf>,
}

impl Refusal {
    /// Creates a refusal without evidence. The message is truncated to [`MESSAGE_BYTES_MAX`].
    pub fn new(code: RefusalCode, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(truncate_message(&message).len());
        Self { code, message, evidence: Vec::new() }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.message.is_empty() {
            write!(f, "{}", self.code)
        } else {
            f.write_str(&self.message)
        }
    }
}

/// Truncates a message to [`MESSAGE_BYTES_MAX`] at a character boundary.
pub fn truncate_message(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}
