//! The simulated network. It drops, delays, duplicates and reorders messages, and supports one-way
//! partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use peerage_crdt::sync::{GcRequest, GcResponse, ProvenVector, SyncSummary};
use peerage_crdt::{GcCertificate, GcWatermark, SignedChange};

use super::rng::SimRng;

/// Maximum normal delay of a message, in milliseconds.
const NORMAL_DELAY_MS_MAX: u64 = 3;

/// Maximum delay of a message that is held back for reordering, in milliseconds.
const REORDER_DELAY_MS_MAX: u64 = 400;

/// The index of a host in the simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostId(pub usize);

impl fmt::Display for HostId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "h{}", self.0)
    }
}

/// A message in flight between two hosts.
#[derive(Debug, Clone)]
pub struct Message {
    /// The sender.
    pub from: HostId,
    /// The receiver.
    pub to: HostId,
    /// The chain of admission records that proves the sender's membership, in case the receiver
    /// does not know the sender yet.
    pub vouched: Vec<SignedChange>,
    /// The payload.
    pub body: Body,
}

/// The payload of a message.
#[derive(Debug, Clone)]
pub enum Body {
    /// A change that the sender has just stored, with the ID of the sender's GC watermark.
    Push(SignedChange, u64),
    /// A request in a GC round.
    GcRequest(GcRequest),
    /// A response in a GC round, preceded by the ID of that round.
    GcResponse(u64, GcResponse),
    /// One part of an anti-entropy session. Parts are ordered as on a stream, and a session ends
    /// when either process does.
    Part {
        /// The session ID.
        session: u64,
        /// Identifies the sending process among the successive agent processes on its host.
        from_run: u64,
        /// Identifies the receiving process among the successive agent processes on its host.
        /// `None` in the first part of a session, which is addressed to whichever process is
        /// running.
        to_run: Option<u64>,
        /// The sequence number of this part in its direction, from 0.
        index: usize,
        /// The contents.
        part: Part,
    },
    /// Notifies the receiver that it was removed from the cluster, by sending the change that
    /// removed it.
    Refusal(SignedChange),
}

/// One message of an anti-entropy session. Each side sends `Open`, then `Changes`, then `End`. If
/// the GC watermarks differ, each side first sends its latest GC certificates and another `Open`.
#[derive(Debug, Clone)]
pub enum Part {
    /// A summary of the sender's state.
    Open(SyncSummary),
    /// The sender's latest GC certificates.
    GcCertificates(Vec<GcCertificate>),
    /// The sender's GC watermark. It is sent to a peer that has to replace its state with the
    /// sender's snapshot.
    Watermark(GcWatermark),
    /// Changes that the receiver lacks.
    Changes(Vec<SignedChange>),
    /// The version vector that the receiver has reached once it has stored the changes.
    End(ProvenVector),
}

impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}->{} ", self.from, self.to)?;
        match &self.body {
            Body::Push(change, _) => write!(f, "push {:?}", change.dot),
            Body::GcRequest(GcRequest::Agree(cut)) => write!(f, "asks about {:016x}", cut.id()),
            Body::GcRequest(GcRequest::Add(agreed)) => {
                write!(f, "all agreed to {:016x}", agreed.cut.id())
            }
            Body::GcRequest(GcRequest::Stand(floor)) => {
                write!(f, "asks about the floor {floor:016x}")
            }
            Body::GcResponse(cut, answer) => write!(f, "about {cut:016x}: {answer:?}"),
            Body::Refusal(_) => write!(f, "refusal"),
            Body::Part { session, index, part, .. } => match part {
                Part::Open(_) => write!(f, "session {session} part {index}: open"),
                Part::GcCertificates(cuts) => {
                    write!(f, "session {session} part {index}: {} cuts", cuts.len())
                }
                Part::Watermark(_) => write!(f, "session {session} part {index}: floor"),
                Part::Changes(c) => {
                    write!(f, "session {session} part {index}: {} changes", c.len())
                }
                Part::End(_) => write!(f, "session {session} part {index}: end"),
            },
        }
    }
}

/// The state of the simulated network.
#[derive(Debug, Clone, Default)]
pub struct Network {
    cut: BTreeSet<(HostId, HostId)>,
    /// Probabilities of loss, duplication and reordering, in percent.
    loss: u64,
    duplication: u64,
    reordering: u64,
    /// Arrival time of the latest sync message, by session and sender. It is used to keep each
    /// session's messages in order.
    last_parts: BTreeMap<(u64, HostId), u64>,
}

impl Network {
    /// Creates a network with randomly chosen fault rates.
    pub fn random_faulty(rng: &mut SimRng) -> Self {
        Self {
            loss: *rng.pick(&[0, 2, 10, 25]).expect("there are four"),
            duplication: *rng.pick(&[0, 5, 20]).expect("there are three"),
            reordering: *rng.pick(&[0, 5, 20]).expect("there are three"),
            ..Self::default()
        }
    }

    /// Cuts the link from one host to another, in that direction only.
    pub fn cut_link(&mut self, from: HostId, to: HostId) {
        self.cut.insert((from, to));
    }

    /// Restores all cut links.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Returns whether the link from one host to another is cut.
    pub fn is_cut(&self, from: HostId, to: HostId) -> bool {
        self.cut.contains(&(from, to))
    }

    /// Returns the arrival time of each copy of a message sent now, or nothing if it is lost.
    /// Session parts stay in order, as on a stream; a lost part leaves a gap that ends the session.
    pub fn arrival_times(&mut self, rng: &mut SimRng, now_ms: u64, message: &Message) -> Vec<u64> {
        if self.is_cut(message.from, message.to) || rng.chance(self.loss) {
            return Vec::new();
        }
        let copies = if rng.chance(self.duplication) { 2 } else { 1 };
        let mut arrival = || match rng.chance(self.reordering) {
            true => now_ms + rng.between(1, REORDER_DELAY_MS_MAX),
            false => now_ms + rng.between(1, NORMAL_DELAY_MS_MAX),
        };
        let mut arrivals: Vec<u64> = (0..copies).map(|_| arrival()).collect();
        if let Body::Part { session, .. } = message.body {
            let last = self.last_parts.entry((session, message.from)).or_default();
            for arrival in &mut arrivals {
                *arrival = (*arrival).max(*last);
                *last = *arrival;
            }
        }
        arrivals
    }
}
