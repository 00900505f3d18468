//! The wire format of the resource gossip, and the checks that stand between peers and chitchat.
//!
//! chitchat reconciles the records (Scuttlebutt), but it trusts its peers. So it never sees their
//! bytes: [`RecordTable::admit`] reduces a message to the versions of members and to records that
//! their nodes signed, and the agent builds chitchat's message from that. Each node has a single
//! key, so a relay cannot hide one update behind another.
//!
//! ```text
//! kind:u8  count:u16 (prefix:u64 version:u32)*  (length:u16 record)*
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::token_bucket::{RateLimit, TokenBucket};

use super::record::{Reader, Record, SignedRecord, node_prefix};

/// Maximum number of nodes that take part. chitchat's digest takes 41 bytes for each, and it needs
/// 16 kB of its 64 kB message for records.
pub const NODES_MAX: usize = 1_150;

/// How many messages a peer may send. Answering one costs up to a whole message.
const MESSAGE_RATE_LIMIT: RateLimit = RateLimit { per_second: 1.0, burst: 30.0 };

/// Returns how often a node signs a new record. It grows with the cluster, which bounds the traffic:
/// a second for each node, from 15 s to 60 s, and beyond 240 nodes a second for every four.
pub fn record_interval(nodes: usize) -> Duration {
    Duration::from_secs(nodes.clamp(15, 60).max(nodes / 4) as u64)
}

/// Returns how often a node starts an exchange: a second for every two nodes, from 8 s to 20 s, and
/// in a cluster of hundreds 3 s for every 50.
pub fn exchange_interval(nodes: usize) -> Duration {
    Duration::from_secs((nodes / 2).clamp(8, 20).max(nodes * 3 / 50) as u64)
}

/// The three messages of an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageKind {
    /// The versions that the initiator has.
    Syn = 1,
    /// The responder's versions, and the records that the initiator lacks.
    SynAck = 2,
    /// The records that the responder lacks.
    Ack = 3,
}

/// A gossip message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// Its step in the exchange.
    pub kind: MessageKind,
    /// The version of each node's record that the sender has, by [`node_prefix`]. 0 stands for none.
    pub versions: BTreeMap<u64, u32>,
    /// The records, by prefix.
    pub records: BTreeMap<u64, SignedRecord>,
}

impl Message {
    /// Encodes the message. Records that would exceed the size limit are left for a later exchange.
    pub fn encode(&self) -> Vec<u8> {
        let versions = Vec::from_iter(self.versions.iter().filter(|(_, version)| **version > 0));
        let mut bytes = vec![self.kind as u8];
        bytes.extend((versions.len() as u16).to_le_bytes());
        for (prefix, version) in versions {
            bytes.extend(prefix.to_le_bytes().into_iter().chain(version.to_le_bytes()));
        }
        for record in self.records.values().map(SignedRecord::as_bytes) {
            if bytes.len() + size_of::<u16>() + record.len()
                <= StreamKind::Resources.frame_bytes_max()
            {
                bytes.extend((record.len() as u16).to_le_bytes().iter().chain(record));
            }
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let kind = reader.u8()?;
        let kind = [MessageKind::Syn, MessageKind::SynAck, MessageKind::Ack]
            .into_iter()
            .find(|candidate| *candidate as u8 == kind)?;
        let versions =
            (0..reader.u16()?).map(|_| reader.u64().zip(reader.u32())).collect::<Option<_>>()?;
        let mut records = BTreeMap::new();
        while !reader.0.is_empty() {
            let length = reader.u16()?;
            let record = SignedRecord::parse(reader.take(length.into())?)?;
            records.insert(record.prefix, record);
        }
        Some(Self { kind, versions, records })
    }
}

/// Why a message was dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum GossipError {
    /// The sender is not a member.
    #[error("the sending node is not a member")]
    NotMember,
    /// The sender exceeded its rate limit.
    #[error("the sending node exceeded its rate limit")]
    RateLimited,
    /// It cannot be parsed.
    #[error("it is malformed, or from a newer version")]
    Malformed,
    /// It has a record with an invalid signature.
    #[error("the data contains a record that its node did not sign")]
    Forged,
}

#[derive(Debug)]
struct Entry {
    node: NodeId,
    record: Option<SignedRecord>,
    messages: TokenBucket,
}

/// The latest verified record of each member. Its size depends only on the number of members.
#[derive(Debug)]
pub struct RecordTable {
    me: NodeId,
    datacenter: DataCenterId,
    entries: BTreeMap<u64, Entry>,
    /// The highest version that this node is known to have signed, also before a restart.
    own_version: u32,
}

impl RecordTable {
    /// Creates a table without members.
    pub fn new(me: NodeId, datacenter: DataCenterId) -> Self {
        Self { me, datacenter, entries: BTreeMap::new(), own_version: 0 }
    }

    /// Sets the members, including this node. Returns whether any was dropped.
    pub fn set_members(&mut self, members: &BTreeSet<NodeId>, now: Duration) -> bool {
        let members =
            BTreeSet::from_iter(members.iter().take(NODES_MAX - 1).chain([&self.me]).copied());
        let before = self.entries.len();
        self.entries.retain(|_, entry| members.contains(&entry.node));
        let has_dropped = self.entries.len() < before;
        for node in members {
            self.entries.entry(node_prefix(&node)).or_insert_with(|| Entry {
                node,
                record: None,
                messages: TokenBucket::full(MESSAGE_RATE_LIMIT, now),
            });
        }
        has_dropped
    }

    /// Signs and stores this node's next record. Its version is the time, so that it also exceeds
    /// those from before a restart.
    pub fn sign_own(&mut self, key: &Keypair, record: &Record) -> SignedRecord {
        self.own_version = self.own_version.saturating_add(1).max(record.time_s);
        let signed = SignedRecord::sign(key, self.datacenter, self.own_version, record);
        if let Some(entry) = self.entries.get_mut(&signed.prefix) {
            entry.record = Some(signed.clone());
        }
        signed
    }

    /// Returns whether a peer has a higher version of this node's record, as after a clock change.
    pub fn is_own_outdated(&self) -> bool {
        self.record_of(&self.me).is_some_and(|record| record.version < self.own_version)
    }

    /// Checks a peer's message, stores its new records, and returns what chitchat may see: a version
    /// for exactly the members, and the latest records of other members.
    ///
    /// # Errors
    /// The message is dropped. Records before a forged one are kept, since they are genuine.
    pub fn admit(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Duration,
    ) -> Result<Message, GossipError> {
        let sender = self.entries.get_mut(&node_prefix(&from)).filter(|entry| entry.node == from);
        let bucket = &mut sender.ok_or(GossipError::NotMember)?.messages;
        bucket.refill(MESSAGE_RATE_LIMIT, now);
        if !bucket.take() {
            return Err(GossipError::RateLimited);
        }

        let message = Message::decode(bytes).ok_or(GossipError::Malformed)?;
        let mut records = BTreeMap::new();
        for (prefix, record) in message.records {
            let Some(entry) = self.entries.get_mut(&prefix) else { continue };
            if entry.record.as_ref().is_none_or(|known| known.version < record.version) {
                if !record.is_signed_by(&entry.node, self.datacenter) {
                    return Err(GossipError::Forged);
                }
                if entry.node == self.me {
                    self.own_version = self.own_version.max(record.version);
                } else {
                    entry.record = Some(record);
                }
            }
            if let Some(latest) = &entry.record
                && entry.node != self.me
            {
                records.insert(prefix, latest.clone());
            }
        }
        let versions = self
            .entries
            .keys()
            .map(|prefix| (*prefix, message.versions.get(prefix).copied().unwrap_or_default()));
        Ok(Message { kind: message.kind, versions: versions.collect(), records })
    }

    /// Returns the latest record of a member.
    pub fn record_of(&self, node: &NodeId) -> Option<&SignedRecord> {
        self.entries.get(&node_prefix(node)).filter(|entry| entry.node == *node)?.record.as_ref()
    }

    /// Returns the members that have a record, including this node.
    pub fn records(&self) -> impl Iterator<Item = (NodeId, &SignedRecord)> {
        self.entries.values().filter_map(|entry| Some((entry.node, entry.record.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;
    use crate::resources::{Figure, Figures, FileSystem, StorageUsage};

    const DATACENTER: DataCenterId = DataCenterId([9; 16]);

    fn key(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn record(time_s: u64) -> Record {
        let mut figures = Figures::default();
        (figures[Figure::Cpu], figures[Figure::MemoryTotal]) = (Some(0.25), Some(1024.0));
        let root = FileSystem {
            mount: "/".into(),
            used: 1,
            total: 4,
            available: 2,
            ..FileSystem::default()
        };
        let storages = [("nas", true), ("local", false)].map(|(id, is_shared)| StorageUsage {
            id: id.into(),
            is_shared,
            used: 8,
            total: 16,
        });
        Record::new(time_s, Some(7), figures, &[root], &storages)
    }

    /// Returns the table of node 1, whose peers are 2 and 3.
    fn table() -> RecordTable {
        let mut table = RecordTable::new(key(1).node_id(), DATACENTER);
        table.set_members(&[1, 2, 3].map(|n| key(n).node_id()).into(), Duration::ZERO);
        table
    }

    fn ack(record: SignedRecord) -> Vec<u8> {
        Message {
            kind: MessageKind::Ack,
            versions: [(record.prefix, record.version)].into(),
            records: [(record.prefix, record)].into(),
        }
        .encode()
    }

    fn relay(table: &mut RecordTable, bytes: &[u8]) -> Result<Message, GossipError> {
        table.admit(key(3).node_id(), bytes, Duration::ZERO)
    }

    #[test]
    fn message_matches_its_golden_bytes() {
        let bytes = ack(SignedRecord::sign(&key(2), DATACENTER, 5, &record(100)));
        assert_eq!(HEXLOWER.encode(&bytes), include_str!("gossip.golden").trim());
        let mut table = table();
        relay(&mut table, &bytes).unwrap();
        assert_eq!(table.record_of(&key(2).node_id()).unwrap().to_record(), record(100));
        assert_eq!(Record::total_storage([record(1), record(2)].iter()), (24, 48));
    }

    #[test]
    fn relay_cannot_forge_freeze_or_revert_a_record() {
        let mut table = table();
        let victim = key(2).node_id();
        let genuine =
            |version| SignedRecord::sign(&key(2), DATACENTER, version, &record(version.into()));
        let mut raised = genuine(5).as_bytes().to_vec();
        raised[72..76].copy_from_slice(&u32::MAX.to_le_bytes());
        let of_other_cluster = SignedRecord::sign(&key(2), DataCenterId([1; 16]), 9, &record(9));
        for forged in [SignedRecord::parse(&raised).unwrap(), of_other_cluster] {
            assert_eq!(relay(&mut table, &ack(forged)), Err(GossipError::Forged));
        }
        for (sent, kept) in [(5, 5), (6, 6), (5, 6)] {
            let admitted = relay(&mut table, &ack(genuine(sent))).unwrap();
            assert_eq!(Vec::from_iter(admitted.records.into_values()), [genuine(kept)]);
            assert_eq!(table.record_of(&victim), Some(&genuine(kept)));
        }
    }

    #[test]
    fn strangers_and_floods_add_nothing() {
        let mut table = table();
        let stranger = ack(SignedRecord::sign(&key(4), DATACENTER, 1, &record(1)));
        assert_eq!(
            table.admit(key(4).node_id(), &stranger, Duration::ZERO),
            Err(GossipError::NotMember)
        );
        let admitted = relay(&mut table, &stranger).unwrap();
        assert_eq!(
            (admitted.versions.len(), admitted.records.len(), table.records().count()),
            (3, 0, 0)
        );
        assert_eq!(relay(&mut table, &stranger[..stranger.len() - 1]), Err(GossipError::Malformed));
        assert_eq!((0..100).filter(|_| relay(&mut table, &stranger).is_ok()).count(), 28);
    }

    #[test]
    fn node_passes_its_own_version_from_before_a_clock_change() {
        let mut table = table();
        table.sign_own(&key(1), &record(100));
        let admitted =
            relay(&mut table, &ack(SignedRecord::sign(&key(1), DATACENTER, 900, &record(900))))
                .unwrap();
        assert!(admitted.records.is_empty() && table.is_own_outdated());
        assert_eq!(table.sign_own(&key(1), &record(101)).version, 901);
        assert!(!table.is_own_outdated());
    }

    #[test]
    fn absurd_figures_are_bounded() {
        let mut absurd = record(1);
        (
            absurd.figures[Figure::Cpu],
            absurd.figures[Figure::Load],
            absurd.figures[Figure::NetIn],
        ) = (Some(7.0), Some(-1.0), Some(f64::INFINITY));
        let read = SignedRecord::sign(&key(2), DATACENTER, 1, &absurd).to_record().figures;
        assert_eq!(
            [Figure::Cpu, Figure::Load, Figure::NetIn].map(|figure| read[figure]),
            [Some(1.0), None, Some(1e18)]
        );
    }
}
