//! The QUIC wire protocol shared by all modules: protocol negotiation, the hello exchange, stream
//! kinds, and close and reset codes.
//!
//! A connection between members starts with one exchange on the dialler's first stream: its
//! [`Hello`], and the acceptor's [`HelloResponse`]. Every later stream starts with a one-byte
//! [`StreamKind`]. All of this is parsed before the peer is trusted, so every field is bounded.
//! Unknown fields are skipped.

mod codes;
mod duplicate_identity;
#[cfg(test)]
mod golden;
mod hello;
mod relay;
mod stream;
#[cfg(test)]
mod tests;

pub use codes::{CloseCode, RefusalCode, StreamCode};
pub use duplicate_identity::{BootId, DuplicateIdentityProof};
pub use hello::{
    DIGEST_BYTES_MAX, HELLO_BYTES_MAX, Hello, HelloResponse, MACHINE_BYTES_MAX, MESSAGE_BYTES_MAX,
    NAME_BYTES_MAX, PROOF_BYTES_MAX, Refusal, VERSION_BYTES_MAX, encode_proof, truncate_message,
};
use peerage_types::codec::DecodeError;
pub use relay::{RELAY_PACKET_BYTES_MAX, RelayMessage};
pub use stream::{ClockReading, StreamKind};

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

fn check_len(found: usize, bound: usize) -> Result<(), DecodeError> {
    if found > bound { Err(DecodeError::TooLong { found, bound }) } else { Ok(()) }
}
