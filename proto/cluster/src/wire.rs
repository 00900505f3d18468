//! The QUIC wire protocol shared by all modules: protocol negotiation, the hello exchange, stream
//! kinds, and close and reset codes.
//!
//! A connection between members starts with one exchange on the dialler's first stream: its
//! [`Hello`], and the acceptor's [`HelloResponse`]. Every later stream starts with a one-byte
//! [`StreamKind`]. All of this is parsed before the peer is trusted, so every field is bounded.
//! Unknown fields are skipped.

mod duplicate_identity;
#[cfg(test)]
mod golden;
mod relay;

use std::fmt;

pub use duplicate_identity::DuplicateIdentityProof;
use peerage_crdt::{SignedChange, sync};
use peerage_types::address::{self, Address};
use peerage_types::codec::{self, DecodeError};
use peerage_types::id::DataCenterId;
use relay::RELAY_BYTES_MAX;
pub use relay::{RELAY_PACKET_BYTES_MAX, RelayMessage};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::roster::ADDRESSES_MAX;

/// The ALPN protocol ID (RFC 7301) between members.
pub const ALPN_MEMBER: &[u8] = b"peerage/1";

/// The ALPN protocol ID of a connection between members that carries one bulk transfer.
pub const ALPN_BULK: &[u8] = b"peerage-bulk/2";

/// The ALPN protocol ID for joining, and for the connection that the contacted member makes back to
/// the joining node.
pub const ALPN_JOIN: &[u8] = b"peerage-join/1";

/// The peer protocol version. Incremented only for incompatible changes, not for fields or stream
/// kinds that older nodes can ignore.
pub const WIRE_VERSION: u16 = 1;

/// The oldest [`WIRE_VERSION`] that this node supports.
pub const WIRE_VERSION_OLDEST: u16 = 1;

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
    /// The sender's [`WIRE_VERSION`].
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
    /// Whether the sender acts as a relay ([`StreamKind::Detour`]).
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

/// Identifies one run of an agent. If two agents with the same key run at once, the later one must
/// stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BootId {
    /// The boot counter.
    pub boot: u64,
    /// A random tie-breaker between equal boot counters.
    pub instance: u64,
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

/// Declares an enum of `u32` wire codes, each with its number and its `Display` text. An unknown
/// number decodes as `Other`, so that a newer peer can add codes.
macro_rules! codes {
    (
        $(#[$doc:meta])* $name:ident;
        $($(#[$entry_doc:meta])* $entry:ident = $value:literal, $text:literal;)*
    ) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "u64", into = "u64")]
        pub enum $name {
            $($(#[$entry_doc])* $entry,)*
            /// The code is unknown to this version of peerage.
            Other(u32),
        }

        impl $name {
            /// Returns the wire value.
            pub const fn number(self) -> u32 {
                match self {
                    $(Self::$entry => $value,)*
                    Self::Other(number) => number,
                }
            }
        }

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                match number {
                    $($value => Self::$entry,)*
                    other => Self::Other(u32::try_from(other).unwrap_or(u32::MAX)),
                }
            }
        }

        impl From<$name> for u64 {
            fn from(code: $name) -> Self {
                Self::from(code.number())
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$entry => f.write_str($text),)*
                    Self::Other(number) => write!(f, "for an unknown reason (code {number})"),
                }
            }
        }
    };
}

codes! {
    /// The cause of a [`Refusal`].
    RefusalCode;
    /// The peer belongs to another cluster.
    WrongDataCenter = 1, "a member of another cluster";
    /// The peer does not know this node.
    NotMember = 2, "not a member";
    /// This node was removed.
    Removed = 3, "removed from the cluster";
    /// This node left.
    Left = 4, "left the cluster";
    /// The two nodes share no version of the protocol.
    Version = 5, "the version is incompatible";
    /// The peer is standalone.
    Standalone = 6, "connecting to a standalone node";
    /// Another live host has the same key.
    DuplicateIdentity = 7, "another host with the same identity is online";
    /// The peer is at capacity; try later.
    Busy = 8, "too busy, try later";
    /// The hello is malformed.
    Malformed = 9, "the message was not understood";
}

codes! {
    /// Why a connection was closed.
    CloseCode;
    /// No reason was given. QUIC uses this code when the agent drops its last handle to a
    /// connection, such as an abandoned dial. It implies nothing about the node.
    Dropped = 0, "connection abandoned";
    /// The hello was refused.
    Refused = 1, "refused";
    /// The two nodes have a better connection.
    Duplicate = 2, "replaced by another connection between the same nodes";
    /// The peer restarted, and has a new connection.
    Replaced = 3, "replaced by a connection from the restarted agent";
    /// The peer sent something that does not follow the protocol.
    Protocol = 4, "protocol violation";
    /// The hello or its response timed out.
    TooSlow = 5, "the response timed out";
    /// The peer read too slowly, and the send queue overflowed.
    Overrun = 6, "the peer reads too slowly";
    /// The node is leaving the cluster.
    Leaving = 7, "the node is leaving the cluster";
    /// The peer was removed from the cluster.
    Removed = 8, "the peer was removed";
    /// The connection is no longer needed.
    Done = 9, "done";
    /// The node has reached its connection limit.
    Busy = 10, "too many connections";
    /// The agent is shutting down.
    Shutdown = 11, "the agent is shutting down";
}

codes! {
    /// Why a stream was reset or stopped while its connection stays open.
    StreamCode;
    /// The node does not know the stream kind, or does not serve it.
    UnknownKind = 1, "the request type is not supported";
    /// A message or frame exceeds its size limit.
    TooLong = 2, "the size limit is exceeded";
    /// The handler for this stream kind is at capacity.
    Busy = 3, "too busy, try later";
    /// The stream took too long.
    TooSlow = 4, "too slow";
    /// The message is unknown because the peer runs a newer version.
    Unknown = 5, "a message from a newer version of peerage";
}

/// The type of a stream, given by its first byte.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StreamKind {
    /// Unidirectional: one node metadata message.
    Vitals,
    /// Unidirectional: the digest of the sender's replica, as text.
    Digest,
    /// Unidirectional: ordered frames of changes and receipts, for the lifetime of the connection.
    Push,
    /// Unidirectional: one message to or from a relay.
    Detour,
    /// Unidirectional: padding that probes the path MTU. No node serves this kind; the receiver
    /// stops the stream, which shows the sender that it arrived.
    Trial,
    /// Unidirectional: one notification message, a `peerage_monitor_proto::notify::Dispatch`.
    Notify,
    /// Bidirectional: an anti-entropy session.
    Sync,
    /// Bidirectional: a query of how often an invitation was used.
    InviteUses,
    /// Bidirectional: an exchange of clock readings. A response also shows that the peer is alive.
    Clock,
    /// Bidirectional: a request in a GC round. See [`peerage_crdt::gc::watermark`].
    Cut,
    /// Bidirectional: a forwarded API call. A frame that identifies the caller
    /// (`peerage_access_proto::CallHead`), an empty frame when the peer accepts it, then HTTP/1.1.
    Call,
    /// Bidirectional: a `peerage_certs_proto::challenge::ChallengeRequest` about ACME challenges.
    Challenge,
    /// Bidirectional: a `peerage_inventory::GuestRpcRequest` about guests.
    Guests,
    /// One message of the gossip about host resources.
    Resources,
    /// A request to keep or return the copy of a node's recent tasks.
    Tasks,
}

impl StreamKind {
    /// All kinds that this version knows.
    pub const ALL: [Self; 15] = [
        Self::Vitals,
        Self::Push,
        Self::Detour,
        Self::Digest,
        Self::Trial,
        Self::Notify,
        Self::Sync,
        Self::InviteUses,
        Self::Clock,
        Self::Call,
        Self::Cut,
        Self::Challenge,
        Self::Guests,
        Self::Resources,
        Self::Tasks,
    ];

    /// Returns the wire value.
    pub const fn byte(self) -> u8 {
        match self {
            Self::Vitals => 1,
            Self::Push => 2,
            Self::Detour => 3,
            Self::Digest => 4,
            Self::Trial => 5,
            Self::Notify => 6,
            Self::Resources => 7,
            Self::Sync => 16,
            Self::InviteUses => 17,
            Self::Clock => 18,
            Self::Call => 19,
            Self::Cut => 20,
            Self::Challenge => 21,
            Self::Guests => 22,
            Self::Tasks => 23,
        }
    }

    /// Parses a wire value. Returns `None` for an unknown kind.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.byte() == byte)
    }

    /// Returns the maximum size of one message or frame of this kind, in bytes.
    pub const fn frame_bytes_max(self) -> usize {
        match self {
            Self::Vitals | Self::Resources | Self::Tasks => 64 * 1024,
            Self::Notify | Self::Challenge => 128 * 1024,
            Self::Digest => DIGEST_BYTES_MAX,
            Self::Push | Self::Sync | Self::Cut | Self::Guests => sync::FRAME_BYTES_MAX,
            Self::Detour => RELAY_BYTES_MAX,
            Self::Trial | Self::InviteUses | Self::Call => 4 * 1024,
            Self::Clock => 256,
        }
    }
}

/// The message in both directions of a [`StreamKind::Clock`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    /// The sender's wall clock in milliseconds since 1970-01-01 UTC, read just before it was sent.
    #[serde(rename = "w")]
    pub wall_ms: u64,
}

impl ClockReading {
    /// Encodes the reading.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a reading.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, StreamKind::Clock.frame_bytes_max())
    }
}

fn check_len(found: usize, bound: usize) -> Result<(), DecodeError> {
    if found > bound { Err(DecodeError::TooLong { found, bound }) } else { Ok(()) }
}

/// Truncates a message to [`MESSAGE_BYTES_MAX`] at a character boundary.
pub fn truncate_message(message: &str) -> &str {
    &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use peerage_crdt::{Actor, Edit, Limits, Replica};
    use peerage_types::identity::Keypair;
    use peerage_types::time::Now;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::strategies::address;

    fn arbitrary_hello() -> impl Strategy<Value = Hello> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..64).prop_map(ByteBuf::from);
        (
            any::<(u16, [u8; 16], u64, u64)>(),
            "[a-z0-9é-]{0,40}",
            prop::collection::vec(address(), 0..=ADDRESSES_MAX),
            prop::collection::vec(bytes(), 0..4),
            any::<(Option<u64>, Option<[u8; 16]>, bool)>(),
        )
            .prop_map(
                |((wire_version, dc, boot, wall_ms), name, addresses, proof, who)| {
                    let (instance, machine, only_looks) = who;
                    Hello {
                        wire_version,
                        datacenter: DataCenterId(dc),
                        name,
                        boot,
                        wall_ms,
                        addresses,
                        proof,
                        supersedes: boot.is_multiple_of(2).then_some(wall_ms),
                        carries: boot.is_multiple_of(3),
                        instance,
                        machine: machine.map(|m| ByteBuf::from(m.to_vec())),
                        only_looks,
                        beside: instance.map(|instance| BootId { boot, instance }),
                        word: instance.map(|instance| {
                            let key = Keypair::from_seed([7; 32]);
                            let own = BootId { boot, instance };
                            DuplicateIdentityProof::sign(&key, own, own)
                        }),
                        digest: boot.is_multiple_of(5).then(|| format!("{wall_ms:016x}")),
                        version: boot.is_multiple_of(7).then(|| format!("0.{wall_ms}.0")),
                    }
                },
            )
    }

    proptest! {
        #[test]
        fn hello_and_responses_round_trip(hello in arbitrary_hello(), code in any::<u32>()) {
            prop_assert_eq!(&Hello::decode(&hello.encode()).unwrap(), &hello);
            let refusal = HelloResponse::Refusal(Refusal {
                code: RefusalCode::from(u64::from(code % 16)),
                message: "no".into(),
                evidence: hello.proof.clone(),
            });
            for answer in [HelloResponse::Hello(hello), refusal] {
                prop_assert_eq!(&HelloResponse::decode(&answer.encode()).unwrap(), &answer);
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2048)) {
            let _ = Hello::decode(&bytes);
            let _ = HelloResponse::decode(&bytes);
            let _ = ClockReading::decode(&bytes);
        }

        #[test]
        fn corrupted_hello_does_not_panic(hello in arbitrary_hello(), at in any::<usize>(), byte in any::<u8>()) {
            let mut bytes = hello.encode();
            let at = at % bytes.len();
            bytes[at] = byte;
            let _ = Hello::decode(&bytes);
        }

        #[test]
        fn codes_round_trip(number in any::<u32>()) {
            let wide = u64::from(number);
            prop_assert_eq!(RefusalCode::from(wide).number(), number);
            prop_assert_eq!(CloseCode::from(wide).number(), number);
            prop_assert_eq!(StreamCode::from(wide).number(), number);
        }
    }

    #[test]
    fn unknown_fields_are_skipped_and_missing_ones_default() {
        let newer = json!({"v": 2, "dc": [], "b": 7, "w": 9, "zz": {"new": [1, 2]}});
        let mut newer = newer.as_object().unwrap().clone();
        newer.remove("dc");
        #[derive(Serialize)]
        struct Newer {
            dc: DataCenterId,
            #[serde(flatten)]
            rest: serde_json::Map<String, serde_json::Value>,
        }
        let bytes = codec::encode(&Newer { dc: DataCenterId([5; 16]), rest: newer });
        let hello = Hello::decode(&bytes).unwrap();
        assert_eq!((hello.wire_version, hello.boot, hello.wall_ms), (2, 7, 9));
        assert_eq!(hello.datacenter, DataCenterId([5; 16]));
        assert!(
            !hello.carries
                && hello.addresses.is_empty()
                && hello.proof.is_empty()
                && hello.name.is_empty()
        );
        assert_eq!((hello.boot_id(), hello.machine, hello.only_looks), (None, None, false));
        assert_eq!((hello.digest, hello.version), (None, None));
    }

    fn minimal_hello() -> Hello {
        Hello {
            wire_version: 1,
            datacenter: DataCenterId([1; 16]),
            name: String::new(),
            boot: 1,
            wall_ms: 1,
            addresses: Vec::new(),
            proof: Vec::new(),
            supersedes: None,
            carries: false,
            instance: None,
            machine: None,
            only_looks: false,
            beside: None,
            word: None,
            digest: None,
            version: None,
        }
    }

    #[test]
    fn oversized_fields_are_rejected_or_truncated() {
        let addresses = vec!["127.0.0.1:1".parse().unwrap(); ADDRESSES_MAX + 1];
        for hello in [
            Hello { machine: Some(vec![0; MACHINE_BYTES_MAX + 1].into()), ..minimal_hello() },
            Hello { name: "n".repeat(NAME_BYTES_MAX + 1), ..minimal_hello() },
            Hello { addresses, ..minimal_hello() },
            Hello { digest: Some("0".repeat(DIGEST_BYTES_MAX + 1)), ..minimal_hello() },
            Hello { version: Some("1".repeat(VERSION_BYTES_MAX + 1)), ..minimal_hello() },
            Hello { proof: vec![vec![0; HELLO_BYTES_MAX].into()], ..minimal_hello() },
        ] {
            assert!(matches!(Hello::decode(&hello.encode()), Err(DecodeError::TooLong { .. })));
        }
        // 'é' has two bytes, so the bound falls inside a character.
        let long = Refusal::new(RefusalCode::Removed, format!("x{}", "é".repeat(400)));
        assert_eq!(long.message.len(), MESSAGE_BYTES_MAX - 1);
    }

    /// A compromised member must not be able to lock out a node by bloating its admission until its
    /// hellos exceed the size limit.
    #[test]
    fn hello_fits_despite_oversized_proof_changes() {
        let key = Keypair::from_seed([1; 32]);
        let mut replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
        let mut write = |path: &str, length: usize| {
            let set = [("x".parse().unwrap(), "x".repeat(length).into())].into();
            let actor = Actor { who: "root".into(), via: "test".into() };
            let edit = Edit { set, ..Edit::default() };
            let now = Now { mono: Duration::ZERO, wall_ms: 1 };
            let written = replica.write(&path.parse().unwrap(), edit, actor, 1, now);
            written.unwrap().0.change.unwrap()
        };
        let small = PROOF_BYTES_MAX / 4;
        let lengths =
            [HELLO_BYTES_MAX, small, PROOF_BYTES_MAX, small, small, HELLO_BYTES_MAX, 9, 99];
        let changes: Vec<_> = lengths
            .iter()
            .enumerate()
            .map(|(n, length)| write(&format!("a/{n}"), *length))
            .collect();
        let longest = format!(
            "{}:65535",
            ["a".repeat(63), "b".repeat(63), "c".repeat(63), "d".repeat(61)].join(".")
        );
        let hello = Hello {
            wire_version: u16::MAX,
            datacenter: DataCenterId([255; 16]),
            name: "n".repeat(NAME_BYTES_MAX),
            boot: u64::MAX,
            wall_ms: u64::MAX,
            addresses: vec![longest.parse().unwrap(); ADDRESSES_MAX],
            proof: encode_proof(&changes),
            supersedes: Some(u64::MAX),
            carries: true,
            instance: Some(u64::MAX),
            machine: Some(ByteBuf::from(vec![0; MACHINE_BYTES_MAX])),
            only_looks: true,
            beside: Some(BootId { boot: u64::MAX, instance: u64::MAX }),
            word: Some({
                let most = BootId { boot: u64::MAX, instance: u64::MAX };
                DuplicateIdentityProof::sign(&Keypair::from_seed([7; 32]), most, most)
            }),
            digest: Some("0".repeat(DIGEST_BYTES_MAX)),
            version: Some("1".repeat(VERSION_BYTES_MAX)),
        };
        assert_eq!(Hello::decode(&hello.encode()).unwrap(), hello);
        let shown = [1, 3, 4, 6, 7].map(|n| ByteBuf::from(changes[n].bytes().to_vec()));
        assert_eq!(hello.proof, shown);
        let refusal = Refusal {
            evidence: hello.proof,
            ..Refusal::new(RefusalCode::Removed, "x".repeat(9999))
        };
        let answer = HelloResponse::Refusal(refusal);
        assert_eq!(HelloResponse::decode(&answer.encode()).unwrap(), answer);
    }

    #[test]
    fn stream_kind_bytes_are_unique() {
        for kind in StreamKind::ALL {
            assert_eq!(StreamKind::from_byte(kind.byte()), Some(kind));
            assert!(kind.frame_bytes_max() <= sync::FRAME_BYTES_MAX);
        }
        assert_eq!(StreamKind::from_byte(0), None);
    }
}
