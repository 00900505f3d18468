//! One node's table of all members' metadata, and the anti-entropy exchange that keeps it current.
//!
//! This is scuttlebutt reconciliation (van Renesse et al., "Efficient Reconciliation and Flow
//! Control for Anti-Entropy Protocols", 2008) in three messages: the initiator sends a digest of
//! versions, the responder returns its newer records and requests those that it lacks, and the
//! initiator sends them. Each node's metadata is one signed record, so it cannot be forged. A
//! record that is not newer is dropped without verification.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_types::codec::{self, DecodeError};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::NodeMeta;
use super::record::{MetaVersion, SignedNodeMeta};

/// Maximum size of a message, in bytes.
pub const MESSAGE_MAX: usize = 60_000;

/// Encoding overhead allowed for each record in a message, in bytes.
const WRAP_BYTES: usize = 16;

/// Maximum number of nodes listed in one message.
const DIGEST_ENTRIES_MAX: usize = 1_024;

/// Retention time for the metadata of a silent node.
pub const RETENTION: Duration = Duration::from_secs(15 * 60);

/// The reason why a message was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidMessage {
    /// The message cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    /// The message lists too many nodes, lists one twice, or belongs to another cluster.
    #[error("it contains {0}")]
    Content(&'static str),
    /// A record is not signed by the node that it describes.
    #[error("it contains a record that its node did not sign")]
    Unsigned,
}

/// A node id prefix, which identifies the node among the members.
type NodeIdPrefix = u64;

/// A digest entry: a node and the known version of its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct MetaDigestEntry(NodeIdPrefix, MetaVersion);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ForwardedRecord {
    /// The encoded [`SignedNodeMeta`].
    #[serde(rename = "w")]
    word: ByteBuf,
    /// The record's age, in seconds.
    #[serde(rename = "a")]
    age_s: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum MetaMessage {
    /// The sender's digest.
    #[serde(rename = "ask")]
    Ask(Vec<MetaDigestEntry>),
    /// The responder's reply: the records that the initiator lacks, and the nodes for which the
    /// responder wants the initiator's newer records.
    #[serde(rename = "answer")]
    Answer(Vec<ForwardedRecord>, Vec<NodeIdPrefix>),
    /// The records that the responder requested.
    #[serde(rename = "words")]
    Words(Vec<ForwardedRecord>),
}

/// [`MetaMessage::Ask`] as it is sent: each version is an array, without field names, which saves 11 of
/// an entry's 28 bytes. Every release decodes a struct from either form.
#[derive(Serialize)]
struct CompactAsk {
    ask: Vec<(NodeIdPrefix, (u64, u64))>,
}

/// The result of handling a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct MetaExchangeOutcome {
    /// The response to send, at most [`MESSAGE_MAX`] bytes.
    pub answer: Option<Vec<u8>>,
    /// Whether any member's record was updated.
    pub news: bool,
}

struct StoredMeta {
    record: SignedNodeMeta,
    last_seen: Duration,
}

/// The metadata records of this node and the other members.
///
/// All times come from one monotonic clock, which must read at least [`RETENTION`] at startup, since the
/// first records received may be that old.
pub struct NodeMetaTable {
    key: Keypair,
    datacenter: DataCenterId,
    own: SignedNodeMeta,
    facts: BTreeMap<String, String>,
    /// The members whose records are stored, excluding this node.
    members: BTreeMap<NodeIdPrefix, NodeId>,
    stored: BTreeMap<NodeId, StoredMeta>,
    /// The last node whose record was sent in the previous message. If not all records fit, the
    /// next message continues after it.
    last_sent: Option<NodeId>,
    /// Whether a record with a change other than load or memory usage has arrived since the last
    /// [`NodeMetaTable::take_urgent`].
    has_urgent: bool,
}

fn id_prefix(node: &NodeId) -> NodeIdPrefix {
    let (start, _) = node.as_bytes().split_first_chunk().expect("an id has 32 bytes");
    u64::from_be_bytes(*start)
}

impl NodeMetaTable {
    /// Creates the table for the node with this key, with `own` as its metadata. `boot` is the
    /// number of times that its agent has started.
    pub fn new(key: Keypair, datacenter: DataCenterId, boot: u64, own: &NodeMeta) -> Self {
        let facts = own.facts();
        let own =
            SignedNodeMeta::sign(&key, datacenter, MetaVersion { boot, count: 1 }, facts.clone());

        Self {
            key,
            datacenter,
            own,
            facts,
            members: BTreeMap::new(),
            stored: BTreeMap::new(),
            last_sent: None,
            has_urgent: false,
        }
    }

    /// Sets the members whose records are stored, and drops all other records.
    pub fn set_members(&mut self, members: &BTreeSet<NodeId>) {
        self.stored.retain(|node, _| members.contains(node));
        self.members = members.iter().map(|node| (id_prefix(node), *node)).collect();
    }

    /// Updates this node's metadata. No new record is signed if the facts are unchanged.
    pub fn set_own_metadata(&mut self, own: &NodeMeta) {
        let facts = own.facts();
        if self.facts != facts {
            self.facts = facts;
            self.renew();
        }
    }

    /// Signs the same facts again with a new version, as a heartbeat.
    pub fn renew(&mut self) {
        self.sign_own_record(self.own.version.next());
    }

    fn sign_own_record(&mut self, version: MetaVersion) {
        self.own = SignedNodeMeta::sign(&self.key, self.datacenter, version, self.facts.clone());
    }

    /// Returns whether a record with a change other than load or memory usage has arrived since the
    /// last call.
    pub fn take_urgent(&mut self) -> bool {
        std::mem::take(&mut self.has_urgent)
    }

    /// Returns the number of nodes in this node's digest.
    pub fn entries(&self) -> usize {
        1 + self.stored.len()
    }

    /// Returns the other members' metadata, each with its last-seen time.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &Arc<NodeMeta>, Duration)> {
        self.stored.iter().map(|(node, stored)| (*node, &stored.record.meta, stored.last_seen))
    }

    /// Returns when a node was last heard from.
    pub fn last_seen(&self, node: &NodeId) -> Option<Duration> {
        self.stored.get(node).map(|stored| stored.last_seen)
    }

    /// Evicts the records of nodes that have been silent for [`RETENTION`].
    pub fn evict_stale(&mut self, now: Duration) {
        self.stored.retain(|_, stored| now.saturating_sub(stored.last_seen) < RETENTION);
    }

    /// Returns the digest message that starts an exchange.
    pub fn digest_message(&self) -> Vec<u8> {
        let digest = self.records().map(|(record, _)| {
            (id_prefix(&record.node), (record.version.boot, record.version.count))
        });
        codec::encode(&CompactAsk { ask: digest.take(DIGEST_ENTRIES_MAX).collect() })
    }

    /// Returns all records in node order, each with its last-seen time (`None` for this node's
    /// own).
    fn records(&self) -> impl Iterator<Item = (&SignedNodeMeta, Option<Duration>)> {
        let me = self.own.node;
        let before =
            self.stored.range(..me).map(|(_, stored)| (&stored.record, Some(stored.last_seen)));
        let after =
            self.stored.range(me..).map(|(_, stored)| (&stored.record, Some(stored.last_seen)));
        before.chain([(&self.own, None)]).chain(after)
    }

    /// Returns the records that a peer lacks, in node order, as many as fit in one message. If not
    /// all fit, this node's record has priority and the others are sent round-robin.
    fn select_records_to_send(
        &mut self,
        now: Duration,
        lacks: impl Fn(&SignedNodeMeta) -> bool,
    ) -> Vec<ForwardedRecord> {
        let mut lacking: Vec<_> = self.records().filter(|(record, _)| lacks(record)).collect();
        // Continue after the last record of the previous message, with this node's own record first.
        let resume_index =
            lacking.partition_point(|(record, _)| Some(record.node) <= self.last_sent);
        lacking.rotate_left(resume_index);
        lacking.sort_by_key(|(_, last_seen)| last_seen.is_some());

        // Leave room for the list of wanted nodes, which an `Answer` also carries.
        let mut budget = MESSAGE_MAX - DIGEST_ENTRIES_MAX * size_of::<NodeIdPrefix>() * 2;
        let mut selected = Vec::new();
        for (record, last_seen) in lacking {
            let Some(left) = budget.checked_sub(record.bytes.len() + WRAP_BYTES) else { break };
            budget = left;
            selected.push((record, last_seen));
        }
        let last = selected.last().map(|(record, _)| record.node);
        selected.sort_by_key(|(record, _)| record.node);
        let selected = selected.into_iter().map(|(record, last_seen)| ForwardedRecord {
            word: record.bytes.clone(),
            age_s: last_seen.map_or(0, |last_seen| now.saturating_sub(last_seen).as_secs()),
        });
        let selected = selected.collect();
        self.last_sent = last;
        selected
    }

    /// Handles a message from the authenticated peer `from`. Safe on arbitrary input.
    ///
    /// # Errors
    /// [`InvalidMessage`] if the message is invalid. Records that precede the invalid one are kept.
    pub fn handle_message(
        &mut self,
        now: Duration,
        from: NodeId,
        message: &[u8],
    ) -> Result<MetaExchangeOutcome, InvalidMessage> {
        match codec::decode(message, MESSAGE_MAX)? {
            MetaMessage::Ask(digest) => Ok(MetaExchangeOutcome {
                answer: Some(self.handle_digest(now, from, &digest)?),
                news: false,
            }),
            MetaMessage::Answer(records, wanted) => {
                let news = self.merge_records(now, records)?;
                let wanted: BTreeSet<NodeIdPrefix> =
                    wanted.into_iter().take(DIGEST_ENTRIES_MAX).collect();
                let records = self.select_records_to_send(now, |record| {
                    wanted.contains(&id_prefix(&record.node))
                });
                let answer =
                    (!records.is_empty()).then(|| codec::encode(&MetaMessage::Words(records)));
                Ok(MetaExchangeOutcome { answer, news })
            }
            MetaMessage::Words(records) => {
                Ok(MetaExchangeOutcome { answer: None, news: self.merge_records(now, records)? })
            }
        }
    }

    fn handle_digest(
        &mut self,
        now: Duration,
        from: NodeId,
        digest: &[MetaDigestEntry],
    ) -> Result<Vec<u8>, InvalidMessage> {
        if digest.len() > DIGEST_ENTRIES_MAX {
            return Err(InvalidMessage::Content("too many nodes"));
        }
        let peer_versions: BTreeMap<NodeIdPrefix, MetaVersion> =
            digest.iter().map(|MetaDigestEntry(node, at)| (*node, *at)).collect();
        if let Some(stored) = self.stored.get_mut(&from)
            && peer_versions.get(&id_prefix(&from)) == Some(&stored.record.version)
        {
            // The node itself confirms that its record is current.
            stored.last_seen = now;
        }
        let records = self.select_records_to_send(now, |record| {
            peer_versions.get(&id_prefix(&record.node)).is_none_or(|at| *at < record.version)
        });

        let mut wanted = Vec::new();
        for (node, version) in peer_versions {
            let stored_version = match self.members.get(&node) {
                Some(member) => self.stored.get(member).map(|stored| stored.record.version),
                // Request our own record too if the peer has a newer version. That happens when
                // this node's start counter was rolled back.
                None if node == id_prefix(&self.own.node) => Some(self.own.version),
                None => continue,
            };
            if stored_version < Some(version) {
                wanted.push(node);
            }
        }
        Ok(codec::encode(&MetaMessage::Answer(records, wanted)))
    }

    /// Merges the records that are newer than the stored ones. Returns whether there were any.
    fn merge_records(
        &mut self,
        now: Duration,
        records: Vec<ForwardedRecord>,
    ) -> Result<bool, InvalidMessage> {
        let mut news = false;
        // The records must be in ascending order of their nodes, which rules out duplicates.
        let mut previous_node = None;
        for ForwardedRecord { word: record, age_s } in records {
            let record = SignedNodeMeta::decode(record)?;
            let node = record.node;
            if previous_node >= Some(node) || record.datacenter != self.datacenter {
                return Err(InvalidMessage::Content(
                    "two records of one node, or a record from another cluster",
                ));
            }
            previous_node = Some(node);
            let is_own = node == self.own.node;
            let stored_version = if is_own {
                Some(self.own.version)
            } else {
                self.stored.get(&node).map(|stored| stored.record.version)
            };
            let last_seen = now.saturating_sub(Duration::from_secs(age_s));
            let is_member = self.members.get(&id_prefix(&node)) == Some(&node);
            let is_newer = stored_version < Some(record.version);
            let is_tracked = is_own || is_member;
            let has_expired = age_s >= RETENTION.as_secs();
            if !is_newer || !is_tracked || has_expired {
                continue;
            }
            if !record.has_valid_signature() {
                return Err(InvalidMessage::Unsigned);
            }
            if is_own {
                // A peer has a newer version of this node's own record, so the disk and its start
                // counter were rolled back. Sign a version above it.
                self.sign_own_record(record.version.next());
                continue;
            }
            let stored = self.stored.get(&node).map(|stored| &stored.record.meta);
            self.has_urgent =
                self.has_urgent || stored.is_none_or(|stored| record.meta.is_urgent_after(stored));
            self.stored.insert(node, StoredMeta { record, last_seen });
            news = true;
        }
        Ok(news)
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::codec::golden::{Sample, assert_golden};
    use peerage_types::identity::Domain;
    use peerage_types::notice::SharedNotice;
    use proptest::prelude::*;

    use super::*;

    const NOW: Duration = RETENTION;

    fn key(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn id(n: u8) -> NodeId {
        key(n).node_id()
    }

    fn meta_with_load(load: f64) -> NodeMeta {
        NodeMeta { load1: Some(load), ..NodeMeta::default() }
    }

    /// Returns the table of node `n` in a five-node cluster.
    fn table_of_node(n: u8, boot: u64) -> NodeMetaTable {
        let mut meta_table =
            NodeMetaTable::new(key(n), DataCenterId([1; 16]), boot, &meta_with_load(f64::from(n)));
        meta_table.set_members(&(1..=5).filter(|other| *other != n).map(id).collect());
        meta_table
    }

    /// Runs one exchange initiated by `a`.
    fn run_exchange(a: &mut NodeMetaTable, b: &mut NodeMetaTable, now: Duration) {
        let of_a = a.own.node;
        let of_b = b.own.node;
        let answer =
            b.handle_message(now, of_a, &a.digest_message()).expect("it is well-formed").answer;
        let last =
            a.handle_message(now, of_b, &answer.expect("a question is answered")).unwrap().answer;
        last.into_iter().for_each(|last| drop(b.handle_message(now, of_a, &last).unwrap()));
    }

    fn stored_load_of(meta_table: &NodeMetaTable, of: u8) -> Option<f64> {
        meta_table.stored.get(&id(of)).and_then(|stored| stored.record.meta.load1)
    }

    #[test]
    fn one_exchange_updates_both_nodes() {
        let [mut a, mut b, mut c] = [1, 2, 3].map(|n| table_of_node(n, 1));
        run_exchange(&mut a, &mut b, NOW);
        assert_eq!((stored_load_of(&a, 2), stored_load_of(&b, 1)), (Some(2.0), Some(1.0)));
        b.set_own_metadata(&meta_with_load(9.0));
        run_exchange(&mut c, &mut b, NOW);
        run_exchange(&mut a, &mut c, NOW);
        assert_eq!(
            (stored_load_of(&a, 2), stored_load_of(&a, 3), stored_load_of(&c, 1)),
            (Some(9.0), Some(3.0), Some(1.0))
        );
    }

    #[test]
    fn compact_digest_decodes_as_the_released_message() {
        let sent = table_of_node(1, 7).digest_message();
        let released = MetaMessage::Ask(vec![MetaDigestEntry(
            id_prefix(&id(1)),
            MetaVersion { boot: 7, count: 1 },
        )]);
        let prefix = codec::encode(&id_prefix(&id(1)));
        assert_eq!(sent, [b"\x81\xa3ask\x91\x92", &prefix[..], b"\x92\x07\x01"].concat());
        assert_eq!(codec::decode(&sent, MESSAGE_MAX), Ok(released));
    }

    #[test]
    fn wire_format_matches_golden_file() {
        let vitals = NodeMeta {
            features: None,
            topics: Vec::new(),
            guests: None,
            version: Some("1.0.0".into()),
            name: Some("pve-1".into()),
            boot: Some(7),
            started_ms: Some(1_800_000_000_000),
            load1: Some(0.4),
            cpus: Some(8),
            mem_total_bytes: Some(16 << 30),
            mem_used_bytes: Some(3 << 30),
            digest: Some(vec![1, 0xff]),
            held: None,
            addresses: vec!["192.0.2.1:4747".into(), "[2001:db8::1]:4747".into()],
            clock_ahead_ms: Some(-1_200),
            notices: vec![SharedNotice { kind: "disk".into(), message: "the disk is full".into() }],
            objectors: vec![NodeId([7; 32])],
            web_port: Some(4748),
        };
        let at = MetaVersion { boot: 7, count: 2 };
        let record = SignedNodeMeta::sign(&key(1), DataCenterId([1; 16]), at, vitals.facts());
        assert_eq!(*record.meta, vitals);
        let selected = vec![ForwardedRecord { word: record.bytes, age_s: 3 }];
        let talk = |name, talk: MetaMessage| {
            Sample::of(name, talk, codec::encode, |bytes| codec::decode(bytes, MESSAGE_MAX))
        };
        assert_golden(
            include_str!("golden.txt"),
            &[
                talk("ask", MetaMessage::Ask(vec![MetaDigestEntry(5, at)])),
                talk("answer", MetaMessage::Answer(selected.clone(), vec![6])),
                talk("words", MetaMessage::Words(selected)),
            ],
        );
    }

    /// A newer version's record must be forwarded byte for byte, although it has fields that the
    /// forwarding node cannot parse.
    #[test]
    fn record_from_newer_version_is_forwarded_unchanged() {
        #[derive(Serialize)]
        struct Newer {
            dc: DataCenterId,
            n: NodeId,
            m: MetaVersion,
            f: BTreeMap<String, String>,
            colours: Vec<&'static str>,
        }
        let mut facts = meta_with_load(7.0).facts();
        facts.insert("colour".into(), "blue".into());
        let body = codec::encode(&Newer {
            dc: DataCenterId([1; 16]),
            n: id(1),
            m: MetaVersion { boot: 1, count: 1 },
            f: facts,
            colours: vec!["red"],
        });
        let record = [&key(1).sign(Domain::Vitals, &body)[..], &body].concat();
        let [mut b, mut c] = [2, 3].map(|n| table_of_node(n, 1));
        b.merge_records(NOW, vec![ForwardedRecord { word: record.clone().into(), age_s: 0 }])
            .expect("it is signed");

        run_exchange(&mut c, &mut b, NOW);

        assert_eq!(stored_load_of(&c, 1), Some(7.0));
        assert_eq!(c.stored[&id(1)].record.bytes, record);
    }

    /// When the updates exceed one message, nodes with high ids must not starve.
    #[test]
    fn oversized_backlog_is_sent_round_robin() {
        let nodes = 3..200_u8;
        let facts = BTreeMap::from([("x".to_owned(), "x".repeat(600))]);
        let [mut a, mut b] = [1, 2].map(|n| table_of_node(n, 1));
        for meta_table in [&mut a, &mut b] {
            meta_table.set_members(&nodes.clone().map(id).collect());
        }
        for second in 1..=15 {
            for node in nodes.clone() {
                let at = MetaVersion { boot: 1, count: second };
                let record =
                    SignedNodeMeta::sign(&key(node), DataCenterId([1; 16]), at, facts.clone())
                        .bytes;
                a.merge_records(NOW, vec![ForwardedRecord { word: record, age_s: 0 }])
                    .expect("it is signed");
            }
            run_exchange(&mut b, &mut a, NOW);
        }
        let latest = b.stored.values().map(|stored| stored.record.version.count);
        assert_eq!((b.stored.len(), latest.min() > Some(8)), (nodes.len(), true));
    }

    /// A member must not be able to forge another member's record.
    #[test]
    fn forged_record_is_rejected() {
        let mut b = table_of_node(2, 1);
        let at = MetaVersion { boot: u64::MAX, count: u64::MAX };
        let mut lie =
            SignedNodeMeta::sign(&key(3), DataCenterId([1; 16]), at, meta_with_load(9.0).facts());
        let mut forged = lie.bytes.to_vec();
        let body =
            forged.windows(32).position(|bytes| bytes == id(3).as_bytes()).expect("its writer");
        forged[body..body + 32].copy_from_slice(id(1).as_bytes());
        lie.bytes = ByteBuf::from(forged);
        let lie =
            codec::encode(&MetaMessage::Words(vec![ForwardedRecord { word: lie.bytes, age_s: 0 }]));
        assert_eq!(b.handle_message(NOW, id(3), &lie), Err(InvalidMessage::Unsigned));
        run_exchange(&mut table_of_node(1, 1), &mut b, NOW);
        assert_eq!(stored_load_of(&b, 1), Some(1.0), "the lie does not keep the truth out");
    }

    /// Each member can store only one bounded record. Without that limit, 40 messages of 2.6 KB can
    /// grow an agent's memory by 158 MB.
    #[test]
    fn each_member_stores_at_most_one_record() {
        let mut b = table_of_node(2, 1);
        let record = |count, node: u8| {
            let facts = (0..64).map(|n| (format!("{n}"), "x".repeat(1_000))).collect();
            let record = SignedNodeMeta::sign(
                &key(node),
                DataCenterId([1; 16]),
                MetaVersion { boot: 1, count },
                facts,
            );
            ForwardedRecord { word: record.bytes, age_s: 0 }
        };
        let twice = codec::encode(&MetaMessage::Words(vec![record(1, 3), record(2, 3)]));
        assert!(matches!(b.handle_message(NOW, id(3), &twice), Err(InvalidMessage::Content(_))));
        let non_member = codec::encode(&MetaMessage::Words(vec![record(1, 77)]));
        assert_eq!(b.handle_message(NOW, id(3), &non_member), Ok(MetaExchangeOutcome::default()));
        assert_eq!(b.stored.len(), 1);
        assert!(
            b.records().all(|(record, _)| record.bytes.len() <= super::super::RECORD_BYTES_MAX)
        );
    }

    #[test]
    fn forwarding_preserves_age_and_direct_contact_resets_it() {
        let [mut a, mut b, mut c] = [1, 2, 3].map(|n| table_of_node(n, 1));
        run_exchange(&mut a, &mut b, NOW);
        let later = NOW + Duration::from_secs(600);
        run_exchange(&mut b, &mut c, later);
        assert_eq!(c.last_seen(&id(1)), Some(NOW));
        run_exchange(&mut a, &mut b, later);
        assert_eq!(b.last_seen(&id(1)), Some(later));
        c.evict_stale(NOW + RETENTION);
        assert_eq!((c.last_seen(&id(1)), c.last_seen(&id(2))), (None, Some(later)));
    }

    #[test]
    fn record_propagates_after_start_counter_rollback() {
        let mut before = table_of_node(1, 9);
        let mut b = table_of_node(2, 1);
        run_exchange(&mut before, &mut b, NOW);
        let mut again = table_of_node(1, 3);
        again.set_own_metadata(&meta_with_load(7.0));
        run_exchange(&mut again, &mut b, NOW);
        run_exchange(&mut again, &mut b, NOW);
        assert_eq!(stored_load_of(&b, 1), Some(7.0));
    }

    proptest! {
        #[test]
        fn arbitrary_messages_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = table_of_node(2, 1).handle_message(NOW, id(1), &bytes);
            let _ = SignedNodeMeta::decode(ByteBuf::from(bytes));
        }
    }
}
