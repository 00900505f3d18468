//! The wire format of the failure detector. The first byte selects the datagram type.
//!
//! ```text
//! 1 | src 44 | incarnation 2 | dst 44 | kind 1 [| node 44] [| probe 1] [| count 2 | update 47 ...]
//! 2 | a leave message
//! 3 | boot 8 | renewal 4 | incarnation 2 | view 4 | mark 4      (a heartbeat)
//! ```
//!
//! All fields have a fixed size. Newer versions append their additions, such as the [`Wanted`]
//! after an announcement, and older ones skip them. The first version of the agent ignores
//! heartbeats, but still acknowledges their packets.

use bytes::{Buf, BufMut};
use peerage_types::id::NodeId;

use super::State;
use super::identity::{Claim, INCARNATION_LEFT, Incarnation, Life};

/// The type byte of a [`Datagram`].
const DATAGRAM: u8 = 1;

/// The type byte of a leave message.
pub(super) const GOODBYE: u8 = 2;

/// The type byte of a [`Beat`].
pub(super) const BEAT: u8 = 3;

/// Maximum datagram size in bytes. It fits in a QUIC datagram at the minimum path MTU of 1200.
pub const DATAGRAM_MAX: usize = 1100;

/// Maximum number of member updates in a gossip datagram.
pub(super) const CLAIMS_MAX: usize = (DATAGRAM_MAX - HEADER_LEN - COUNT_LEN) / CLAIM_LEN;

const LIFE_LEN: usize = NodeId::LEN + 8 + 4;
const HEADER_LEN: usize = 1 + LIFE_LEN + 2 + LIFE_LEN + 1;
const CLAIM_LEN: usize = LIFE_LEN + 2 + 1;
const COUNT_LEN: usize = 2;

/// The bytes are not a liveness datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a liveness datagram")]
pub(super) struct Malformed;

/// A SWIM message. The probe number lets the sender match responses to requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Message {
    /// A direct probe.
    Ping(u8),
    /// The response to a direct probe.
    Ack(u8),
    /// Asks the receiver to probe this member on the sender's behalf.
    PingReq(Life, u8),
    /// A probe on behalf of this member.
    IndirectPing(Life, u8),
    /// The response to an indirect probe, to be forwarded to this member.
    IndirectAck(Life, u8),
    /// A forwarded response from this member.
    ForwardedAck(Life, u8),
    /// Announces the sender and requests member states.
    Announce(Wanted),
    /// The updates are the sender's current table entries, which may be old.
    Feed,
    /// The updates are recent changes.
    Gossip,
    /// Informs the receiver that the sender considers it down.
    TurnUndead,
}

/// The members whose state an announcing node requests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Wanted {
    /// As many as fit in one datagram.
    Some,
    /// All of them.
    All,
    /// The listed members, at most [`CLAIMS_MAX`].
    These(Vec<NodeId>),
}

/// A message with piggybacked member updates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Datagram {
    pub(super) src: Life,
    pub(super) incarnation: Incarnation,
    pub(super) dst: Life,
    pub(super) message: Message,
    pub(super) claims: Vec<Claim>,
}

impl Datagram {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(2 * HEADER_LEN + self.claims.len() * CLAIM_LEN);
        bytes.put_u8(DATAGRAM);
        put_life(&self.src, &mut bytes);
        bytes.put_u16(self.incarnation);
        put_life(&self.dst, &mut bytes);
        let (kind, about, number) = match &self.message {
            Message::Ping(number) => (0, None, Some(number)),
            Message::Ack(number) => (1, None, Some(number)),
            Message::PingReq(life, number) => (2, Some(life), Some(number)),
            Message::IndirectPing(life, number) => (3, Some(life), Some(number)),
            Message::IndirectAck(life, number) => (4, Some(life), Some(number)),
            Message::ForwardedAck(life, number) => (5, Some(life), Some(number)),
            Message::Announce(_) => (6, None, None),
            Message::Feed => (7, None, None),
            Message::Gossip => (8, None, None),
            Message::TurnUndead => (9, None, None),
        };
        bytes.put_u8(kind);
        about.into_iter().for_each(|life| put_life(life, &mut bytes));
        bytes.extend(number);
        match &self.message {
            Message::Announce(Wanted::All) => bytes.put_slice(&[0, 0, 1]),
            Message::Announce(Wanted::These(nodes)) => {
                bytes.put_slice(&[0, 0, 2]);
                nodes.iter().for_each(|node| bytes.put_slice(node.as_bytes()));
            }
            _ if self.claims.is_empty() => {}
            _ => {
                bytes.put_u16(self.claims.len() as u16);
                self.claims.iter().for_each(|claim| put_claim(claim, &mut bytes));
            }
        }
        bytes
    }

    /// Parses a datagram. Fails if it is truncated.
    pub(super) fn parse(datagram: &[u8]) -> Result<Self, Malformed> {
        let mut rest = datagram;
        if take_u8(&mut rest)? != DATAGRAM || datagram.len() > DATAGRAM_MAX {
            return Err(Malformed);
        }
        let (src, incarnation) = (take_life(&mut rest)?, take_u16(&mut rest)?);
        let dst = take_life(&mut rest)?;
        let mut message = match take_u8(&mut rest)? {
            0 => Message::Ping(take_u8(&mut rest)?),
            1 => Message::Ack(take_u8(&mut rest)?),
            2 => Message::PingReq(take_life(&mut rest)?, take_u8(&mut rest)?),
            3 => Message::IndirectPing(take_life(&mut rest)?, take_u8(&mut rest)?),
            4 => Message::IndirectAck(take_life(&mut rest)?, take_u8(&mut rest)?),
            5 => Message::ForwardedAck(take_life(&mut rest)?, take_u8(&mut rest)?),
            6 => Message::Announce(Wanted::Some),
            7 => Message::Feed,
            8 => Message::Gossip,
            9 => Message::TurnUndead,
            _ => return Err(Malformed),
        };
        let count = if rest.is_empty() { 0 } else { usize::from(take_u16(&mut rest)?) };
        let mut claims = Vec::with_capacity(count.min(CLAIMS_MAX));
        for _ in 0..count {
            claims.push(take_claim(&mut rest)?);
        }
        if let Message::Announce(wanted) = &mut message {
            *wanted = match rest {
                [1, ..] => Wanted::All,
                [2, ids @ ..] => {
                    let ids = ids.as_chunks().0.iter().take(CLAIMS_MAX);
                    Wanted::These(ids.copied().map(NodeId).collect())
                }
                _ => Wanted::Some,
            };
        }
        Ok(Self { src, incarnation, dst, message, claims })
    }
}

/// A heartbeat, which needs no response. The connection identifies the sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Beat {
    pub(super) life: Life,
    pub(super) incarnation: Incarnation,
    /// A hash of the members that the sender considers alive.
    pub(super) view: u32,
    /// A hash of the sender's replica state.
    pub(super) mark: u32,
}

impl Beat {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![BEAT];
        bytes.put_u64(self.life.boot);
        bytes.put_u32(self.life.renewal);
        bytes.put_u16(self.incarnation);
        bytes.put_u32(self.view);
        bytes.put_u32(self.mark);
        bytes
    }

    pub(super) fn parse(node: NodeId, datagram: &[u8]) -> Result<Self, Malformed> {
        let mut rest = datagram.strip_prefix(&[BEAT]).ok_or(Malformed)?;
        let boot = rest.try_get_u64().map_err(|_| Malformed)?;
        let life = Life { node, boot, renewal: take_u32(&mut rest)? };
        let incarnation = take_u16(&mut rest)?;
        Ok(Self { life, incarnation, view: take_u32(&mut rest)?, mark: take_u32(&mut rest)? })
    }
}

fn put_claim(claim: &Claim, buf: &mut impl BufMut) {
    put_life(&claim.life, buf);
    let (incarnation, state) = match claim.state {
        State::Alive => (claim.incarnation, 0),
        State::Suspect | State::Unknown => (claim.incarnation, 1),
        State::Down => (claim.incarnation, 2),
        State::Left => (INCARNATION_LEFT, 2),
    };
    buf.put_u16(incarnation);
    buf.put_u8(state);
}

fn take_claim(buf: &mut impl Buf) -> Result<Claim, Malformed> {
    let (life, incarnation) = (take_life(buf)?, take_u16(buf)?);
    let state = match (take_u8(buf)?, incarnation) {
        (0, _) => State::Alive,
        (1, _) => State::Suspect,
        (2, INCARNATION_LEFT) => State::Left,
        (2, _) => State::Down,
        _ => return Err(Malformed),
    };
    Ok(Claim { life, incarnation, state })
}

pub(super) fn put_life(life: &Life, buf: &mut impl BufMut) {
    buf.put_slice(life.node.as_bytes());
    buf.put_u64(life.boot);
    buf.put_u32(life.renewal);
}

pub(super) fn take_life(buf: &mut impl Buf) -> Result<Life, Malformed> {
    let mut node = [0; NodeId::LEN];
    buf.try_copy_to_slice(&mut node).map_err(|_| Malformed)?;
    Ok(Life {
        node: NodeId(node),
        boot: buf.try_get_u64().map_err(|_| Malformed)?,
        renewal: take_u32(buf)?,
    })
}

fn take_u8(buf: &mut impl Buf) -> Result<u8, Malformed> {
    buf.try_get_u8().map_err(|_| Malformed)
}

fn take_u16(buf: &mut impl Buf) -> Result<u16, Malformed> {
    buf.try_get_u16().map_err(|_| Malformed)
}

fn take_u32(buf: &mut impl Buf) -> Result<u32, Malformed> {
    buf.try_get_u32().map_err(|_| Malformed)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn life(byte: u8) -> Life {
        Life { node: NodeId([byte; 32]), boot: 7, renewal: 1 }
    }

    fn datagram(message: Message, claims: usize) -> Datagram {
        let claim = Claim { life: life(4), incarnation: 5, state: State::Suspect };
        Datagram {
            src: life(1),
            incarnation: 3,
            dst: life(2),
            message,
            claims: vec![claim; claims],
        }
    }

    #[test]
    fn a_datagram_that_was_cut_is_refused_and_what_a_newer_version_adds_is_skipped() {
        let whole = datagram(Message::Ping(1), 1);
        let bytes = whole.encode();
        // A datagram that ends after the header is valid too.
        let bare = bytes.len() - COUNT_LEN - CLAIM_LEN;
        for len in (0..bytes.len()).filter(|len| *len != bare) {
            assert!(Datagram::parse(&bytes[..len]).is_err(), "{len} bytes");
        }
        assert_eq!(Datagram::parse(&[&bytes[..], b"colours"].concat()), Ok(whole));
        assert!(datagram(Message::Gossip, CLAIMS_MAX).encode().len() <= DATAGRAM_MAX);
    }

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let bytes_of = |byte: u8| [&[byte; 32][..], &[0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1]].concat();
        let header = [&[1][..], &bytes_of(1), &[0, 3], &bytes_of(2)].concat();
        let claim = [&[0, 1][..], &bytes_of(4), &[0, 5, 1]].concat();
        let about_third = |kind: u8| [&[kind][..], &bytes_of(3), &[9]].concat();
        let these = Wanted::These(vec![life(3).node]);
        for (message, claims, middle) in [
            (Message::Ping(9), 1, vec![0, 9]),
            (Message::Ack(9), 1, vec![1, 9]),
            (Message::PingReq(life(3), 9), 1, about_third(2)),
            (Message::IndirectPing(life(3), 9), 1, about_third(3)),
            (Message::IndirectAck(life(3), 9), 1, about_third(4)),
            (Message::ForwardedAck(life(3), 9), 1, about_third(5)),
            (Message::Announce(Wanted::Some), 0, vec![6]),
            (Message::Announce(Wanted::All), 0, vec![6, 0, 0, 1]),
            (Message::Announce(these), 0, [&[6, 0, 0, 2][..], &[3; 32]].concat()),
            (Message::Feed, 1, vec![7]),
            (Message::Gossip, 1, vec![8]),
            (Message::TurnUndead, 0, vec![9]),
        ] {
            let (datagram, bytes) =
                (datagram(message, claims), [&header[..], &middle, &claim.repeat(claims)].concat());
            assert_eq!(datagram.encode(), bytes);
            assert_eq!(Datagram::parse(&bytes), Ok(datagram));
        }
        let beat = Beat { life: life(1), incarnation: 3, view: 5, mark: 6 };
        let bytes = [&[3][..], &bytes_of(1)[32..], &[0, 3, 0, 0, 0, 5, 0, 0, 0, 6]].concat();
        assert_eq!((Beat::parse(life(1).node, &bytes), beat.encode()), (Ok(beat), bytes));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..1400)) {
            let _ = Datagram::parse(&[&[DATAGRAM][..], &bytes].concat());
            let _ = Beat::parse(life(1).node, &[&[BEAT][..], &bytes].concat());
        }
    }
}
