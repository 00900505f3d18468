//! The wire format of the failure detector. The first byte selects the datagram type.
//!
//! ```text
//! 1 | src 44 | incarnation 2 | dst 44 | kind 1 [| node 44] [| probe 1] [| count 2 | update 47 ...]
//! 2 | a leave message
//! 3 | boot 8 | renewal 4 | incarnation 2 | view 4 | replica hash 4      (a heartbeat)
//! ```
//!
//! All fields have a fixed size, given in bytes. Newer versions append their additions, such as
//! the [`FeedRequest`] after an announcement, and older ones skip them.

use bytes::{Buf, BufMut, TryGetError};
use peerage_types::id::NodeId;

use super::State;
use super::identity::{Generation, INCARNATION_LEFT, Incarnation, MemberUpdate};

/// The type byte of a [`Datagram`].
const DATAGRAM: u8 = 1;

/// The type byte of a leave message.
pub(super) const LEAVE: u8 = 2;

/// The type byte of a [`Heartbeat`].
pub(super) const HEARTBEAT: u8 = 3;

/// Maximum datagram size in bytes. It fits in a QUIC datagram at the minimum path MTU of 1200.
pub const DATAGRAM_MAX: usize = 1100;

/// Maximum number of member updates in a gossip datagram.
pub(super) const UPDATES_MAX: usize = (DATAGRAM_MAX - HEADER_LEN - COUNT_LEN) / UPDATE_LEN;

const GENERATION_LEN: usize = NodeId::LEN + 8 + 4;
const HEADER_LEN: usize = 1 + GENERATION_LEN + 2 + GENERATION_LEN + 1;
const UPDATE_LEN: usize = GENERATION_LEN + 2 + 1;
const COUNT_LEN: usize = 2;

/// The types of a [`FeedRequest`]. Any other type, or none, means [`FeedRequest::Some`].
const REQUEST_ALL: u8 = 1;
const REQUEST_THESE: u8 = 2;

/// The bytes are not a liveness datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the packet is not a failure detector message")]
pub(super) struct MalformedError;

impl From<TryGetError> for MalformedError {
    fn from(_: TryGetError) -> Self {
        Self
    }
}

/// A SWIM message. The probe number lets the sender match responses to requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// A direct probe.
    Ping(u8),
    /// The response to a direct probe.
    Ack(u8),
    /// Asks the receiver to probe the given member on the sender's behalf.
    PingReq(Generation, u8),
    /// A probe sent on behalf of the given member.
    IndirectPing(Generation, u8),
    /// The response to an indirect probe. The receiver forwards it to the given member, which
    /// requested the probe.
    IndirectAck(Generation, u8),
    /// Notifies the requester of an indirect probe that the given member responded.
    ForwardedAck(Generation, u8),
    /// Announces the sender and requests member states.
    Announce(FeedRequest),
    /// Carries entries of the sender's membership table in the datagram's updates. The entries can
    /// be stale.
    Feed,
    /// Carries recent member state changes in the datagram's updates.
    Gossip,
    /// Informs the receiver that the sender considers it down.
    TurnUndead,
}

/// The members whose state an announcing node requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum FeedRequest {
    /// As many members as fit in one datagram.
    Some,
    /// All members.
    All,
    /// The listed members, at most [`UPDATES_MAX`].
    These(Vec<NodeId>),
}

/// A message with piggybacked member updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Datagram {
    pub(super) src: Generation,
    pub(super) incarnation: Incarnation,
    pub(super) dst: Generation,
    pub(super) message: Message,
    pub(super) updates: Vec<MemberUpdate>,
}

impl Datagram {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * HEADER_LEN + self.updates.len() * UPDATE_LEN);
        bytes.put_u8(DATAGRAM);
        put_generation(&self.src, &mut bytes);
        bytes.put_u16(self.incarnation);
        put_generation(&self.dst, &mut bytes);
        let (kind, about, number) = match &self.message {
            Message::Ping(number) => (0, None, Some(number)),
            Message::Ack(number) => (1, None, Some(number)),
            Message::PingReq(generation, number) => (2, Some(generation), Some(number)),
            Message::IndirectPing(generation, number) => (3, Some(generation), Some(number)),
            Message::IndirectAck(generation, number) => (4, Some(generation), Some(number)),
            Message::ForwardedAck(generation, number) => (5, Some(generation), Some(number)),
            Message::Announce(_) => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::TurnUndead => (9, None, None),
        };
        bytes.put_u8(kind);
        if let Some(generation) = about {
            put_generation(generation, &mut bytes);
        }
        bytes.extend(number);
        // An announcement has an update count of zero, followed by the type of its request.
        match &self.message {
            Message::Announce(FeedRequest::All) => bytes.put_slice(&[0, 0, REQUEST_ALL]),
            Message::Announce(FeedRequest::These(nodes)) => {
                bytes.put_slice(&[0, 0, REQUEST_THESE]);
                nodes.iter().for_each(|node| bytes.put_slice(node.as_bytes()));
            }
            _ if self.updates.is_empty() => {}
            _ => {
                bytes.put_u16(self.updates.len() as u16);
                self.updates.iter().for_each(|update| put_update(update, &mut bytes));
            }
        }
        bytes
    }

    /// Parses a datagram. Fails if it is truncated.
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, MalformedError> {
        let mut rest = datagram;
        if rest.try_get_u8()? != DATAGRAM || datagram.len() > DATAGRAM_MAX {
            return Err(MalformedError);
        }
        let src = take_generation(&mut rest)?;
        let incarnation = rest.try_get_u16()?;
        let dst = take_generation(&mut rest)?;
        let mut message = match rest.try_get_u8()? {
            0 => Message::Ping(rest.try_get_u8()?),
            1 => Message::Ack(rest.try_get_u8()?),
            2 => Message::PingReq(take_generation(&mut rest)?, rest.try_get_u8()?),
            3 => Message::IndirectPing(take_generation(&mut rest)?, rest.try_get_u8()?),
            4 => Message::IndirectAck(take_generation(&mut rest)?, rest.try_get_u8()?),
            5 => Message::ForwardedAck(take_generation(&mut rest)?, rest.try_get_u8()?),
            6 => Message::Announce(FeedRequest::Some),
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::TurnUndead,
            _ => return Err(MalformedError),
        };
        let count = if rest.is_empty() { 0 } else { usize::from(rest.try_get_u16()?) };
        let mut updates = Vec::with_capacity(count.min(UPDATES_MAX));
        for _ in 0..count {
            updates.push(take_update(&mut rest)?);
        }
        if let Message::Announce(request) = &mut message {
            *request = match rest {
                [REQUEST_ALL, ..] => FeedRequest::All,
                [REQUEST_THESE, ids @ ..] => {
                    let ids = ids.as_chunks().0.iter().take(UPDATES_MAX);
                    FeedRequest::These(ids.copied().map(NodeId).collect())
                }
                _ => FeedRequest::Some,
            };
        }
        Ok(Self { src, incarnation, dst, message, updates })
    }
}

/// A heartbeat, which needs no response. The connection identifies the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub(super) generation: Generation,
    pub(super) incarnation: Incarnation,
    /// A hash of the members that the sender considers alive.
    pub(super) view: u32,
    /// A hash of the sender's replica state.
    pub(super) replica_hash: u32,
}

impl Heartbeat {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![HEARTBEAT];
        bytes.put_u64(self.generation.boot);
        bytes.put_u32(self.generation.renewal);
        bytes.put_u16(self.incarnation);
        bytes.put_u32(self.view);
        bytes.put_u32(self.replica_hash);
        bytes
    }

    pub(super) fn parse(node: NodeId, datagram: &[u8]) -> Result<Self, MalformedError> {
        let mut rest = datagram.strip_prefix(&[HEARTBEAT]).ok_or(MalformedError)?;
        Ok(Self {
            generation: Generation {
                node,
                boot: rest.try_get_u64()?,
                renewal: rest.try_get_u32()?,
            },
            incarnation: rest.try_get_u16()?,
            view: rest.try_get_u32()?,
            replica_hash: rest.try_get_u32()?,
        })
    }
}

/// Writes an update. The wire has three states: `Left` is sent as `Down` with a reserved incarnation.
fn put_update(update: &MemberUpdate, buf: &mut impl BufMut) {
    put_generation(&update.generation, buf);
    let (incarnation, state) = match update.state {
        State::Alive => (update.incarnation, 0),
        State::Suspect | State::Unknown => (update.incarnation, 1),
        State::Down => (update.incarnation, 2),
        State::Left => (INCARNATION_LEFT, 2),
    };
    buf.put_u16(incarnation);
    buf.put_u8(state);
}

fn take_update(buf: &mut impl Buf) -> Result<MemberUpdate, MalformedError> {
    let generation = take_generation(buf)?;
    let incarnation = buf.try_get_u16()?;
    let state = match (buf.try_get_u8()?, incarnation) {
        (0, _) => State::Alive,
        (1, _) => State::Suspect,
        (2, INCARNATION_LEFT) => State::Left,
        (2, _) => State::Down,
        _ => return Err(MalformedError),
    };
    Ok(MemberUpdate { generation, incarnation, state })
}

pub(super) fn put_generation(generation: &Generation, buf: &mut impl BufMut) {
    buf.put_slice(generation.node.as_bytes());
    buf.put_u64(generation.boot);
    buf.put_u32(generation.renewal);
}

pub(super) fn take_generation(buf: &mut impl Buf) -> Result<Generation, MalformedError> {
    let mut node = [0; NodeId::LEN];
    buf.try_copy_to_slice(&mut node)?;
    Ok(Generation { node: NodeId(node), boot: buf.try_get_u64()?, renewal: buf.try_get_u32()? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample_generation(byte: u8) -> Generation {
        Generation { node: NodeId([byte; 32]), boot: 7, renewal: 1 }
    }

    fn sample_datagram(message: Message, updates: usize) -> Datagram {
        let update = MemberUpdate {
            generation: sample_generation(4),
            incarnation: 5,
            state: State::Suspect,
        };
        Datagram {
            src: sample_generation(1),
            incarnation: 3,
            dst: sample_generation(2),
            message,
            updates: vec![update; updates],
        }
    }

    #[test]
    fn parse_rejects_truncation_and_skips_extensions() {
        let whole = sample_datagram(Message::Ping(1), 1);
        let bytes = whole.encode();
        // A datagram that ends after the header is valid too.
        let bare = bytes.len() - COUNT_LEN - UPDATE_LEN;
        for len in (0..bytes.len()).filter(|len| *len != bare) {
            assert!(Datagram::parse(&bytes[..len]).is_err(), "{len} bytes");
        }
        assert_eq!(Datagram::parse(&[&bytes[..], b"colours"].concat()), Ok(whole));
        assert!(sample_datagram(Message::Gossip, UPDATES_MAX).encode().len() <= DATAGRAM_MAX);
    }

    #[test]
    fn wire_format_is_stable() {
        let bytes_of = |byte: u8| [&[byte; 32][..], &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1]].concat();
        let header = [&[1][..], &bytes_of(1), &[0, 3], &bytes_of(2)].concat();
        let update = [&[0, 1][..], &bytes_of(4), &[0, 5, 1]].concat();
        let about_third = |kind: u8| [&[kind][..], &bytes_of(3), &[9]].concat();
        let these = FeedRequest::These(vec![sample_generation(3).node]);
        for (message, updates, middle) in [
            (Message::Ping(9), 1, vec![0, 9]),
            (Message::Ack(9), 1, vec![1, 9]),
            (Message::PingReq(sample_generation(3), 9), 1, about_third(2)),
            (Message::IndirectPing(sample_generation(3), 9), 1, about_third(3)),
            (Message::IndirectAck(sample_generation(3), 9), 1, about_third(4)),
            (Message::ForwardedAck(sample_generation(3), 9), 1, about_third(5)),
            (Message::Announce(FeedRequest::Some), 0, vec![6]),
            (Message::Announce(FeedRequest::All), 0, vec![6, 0, 0, 1]),
            (Message::Announce(these), 0, [&[6, 0, 0, 2][..], &[3; 32]].concat()),
            (Message::Feed, 1, vec![7]),
            (Message::Gossip, 1, vec![8]),
            (Message::TurnUndead, 0, vec![9]),
        ] {
            let datagram = sample_datagram(message, updates);
            let bytes = [&header[..], &middle, &update.repeat(updates)].concat();
            assert_eq!(datagram.encode(), bytes);
            assert_eq!(Datagram::parse(&bytes), Ok(datagram));
        }
        let heartbeat = Heartbeat {
            generation: sample_generation(1),
            incarnation: 3,
            view: 5,
            replica_hash: 6,
        };
        let bytes = [&[3][..], &bytes_of(1)[32..], &[0, 3, 0, 0, 0, 5, 0, 0, 0, 6]].concat();
        assert_eq!(
            (Heartbeat::parse(sample_generation(1).node, &bytes), heartbeat.encode()),
            (Ok(heartbeat), bytes)
        );
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_bytes_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..1400)) {
            let _ = Datagram::parse(&[&[DATAGRAM][..], &bytes].concat());
            let _ = Heartbeat::parse(sample_generation(1).node, &[&[HEARTBEAT][..], &bytes].concat());
        }
    }
}
