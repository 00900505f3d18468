//! Relay messages: two nodes that cannot reach each other send packets through a third that reaches
//! both.
//!
//! The relay forwards packets of their end-to-end QUIC connection, so it can neither read nor
//! modify the data. It forwards only between directly connected peers, which prevents loops. Each
//! message is a kind byte, a node ID and the unmodified packet.

use peerage_types::codec::DecodeError;
use peerage_types::id::NodeId;

/// Maximum size of a relayed packet, in bytes: the minimum that QUIC requires of every path.
pub const RELAY_PACKET_BYTES_MAX: usize = 1200;

/// Maximum size of a relay message, in bytes.
pub(super) const RELAY_BYTES_MAX: usize = HEADER_BYTES + RELAY_PACKET_BYTES_MAX;

const HEADER_BYTES: usize = 1 + size_of::<NodeId>();

const CARRY: u8 = 1;
const CARRIED: u8 = 2;
const CANNOT: u8 = 3;

/// A message to or from a relay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RelayMessage<'a> {
    /// Asks the relay to forward a packet.
    Carry {
        /// The destination node.
        to: NodeId,
        /// The packet; at most [`RELAY_PACKET_BYTES_MAX`].
        packet: &'a [u8],
    },
    /// A packet delivered by the relay.
    Carried {
        /// The source node, as authenticated by the relay's connection to it.
        from: NodeId,
        /// The packet; at most [`RELAY_PACKET_BYTES_MAX`].
        packet: &'a [u8],
    },
    /// The relay has no direct connection to the destination.
    Cannot {
        /// The destination node.
        to: NodeId,
    },
}

impl<'a> RelayMessage<'a> {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        let (kind, node, packet): (u8, &NodeId, &[u8]) = match self {
            Self::Carry { to, packet } => (CARRY, to, packet),
            Self::Carried { from, packet } => (CARRIED, from, packet),
            Self::Cannot { to } => (CANNOT, to, &[]),
        };
        let mut bytes = Vec::with_capacity(HEADER_BYTES + packet.len());
        bytes.push(kind);
        bytes.extend_from_slice(&node.0);
        bytes.extend_from_slice(packet);
        bytes
    }

    /// Decodes a message. Fails if it is too long or of an unknown kind.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        super::check_len(bytes.len(), RELAY_BYTES_MAX)?;
        let (kind, rest) =
            bytes.split_first().ok_or_else(|| DecodeError::Malformed("empty".into()))?;
        let (node, packet) =
            rest.split_first_chunk().ok_or_else(|| DecodeError::Malformed("cut short".into()))?;
        let node = NodeId(*node);
        match *kind {
            CARRY => Ok(Self::Carry { to: node, packet }),
            CARRIED => Ok(Self::Carried { from: node, packet }),
            // Trailing bytes are ignored, so that a newer version can extend this message.
            CANNOT => Ok(Self::Cannot { to: node }),
            newer => Err(DecodeError::Unknown(format!("relay message {newer}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn unknown_message_kind_has_its_own_error() {
        let newer = [[9].as_slice(), &[7; 32], b"ab"].concat();
        assert!(matches!(RelayMessage::decode(&newer), Err(DecodeError::Unknown(_))));
    }

    #[test]
    fn wire_encoding_is_stable() {
        let node = NodeId([7; 32]);
        let carry = RelayMessage::Carry { to: node, packet: b"ab" }.encode();
        assert_eq!(carry, [[1].as_slice(), &[7; 32], b"ab"].concat());
        let carried = RelayMessage::Carried { from: node, packet: b"" }.encode();
        assert_eq!(carried, [[2].as_slice(), &[7; 32]].concat());
        assert_eq!(RelayMessage::Cannot { to: node }.encode(), [[3].as_slice(), &[7; 32]].concat());
    }

    proptest! {
        #[test]
        fn messages_round_trip(
            node in any::<[u8; 32]>(),
            packet in prop::collection::vec(any::<u8>(), 0..=RELAY_PACKET_BYTES_MAX),
        ) {
            let node = NodeId(node);
            let packet = &packet[..];
            for message in [
                RelayMessage::Carry { to: node, packet },
                RelayMessage::Carried { from: node, packet },
                RelayMessage::Cannot { to: node },
            ] {
                let bytes = message.encode();
                prop_assert_eq!(RelayMessage::decode(&bytes), Ok(message));
            }
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..2000)) {
            if let Ok(message) = RelayMessage::decode(&bytes) {
                prop_assert!(bytes.len() <= RELAY_BYTES_MAX);
                prop_assert!(message.encode().len() <= bytes.len());
            }
        }
    }
}
