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

use super::Vitals;
use super::word::{Moment, Word};

/// Maximum size of a message, in bytes.
pub const MESSAGE_MAX: usize = 60_000;

/// Encoding overhead allowed for each record in a message, in bytes.
const WRAP_BYTES: usize = 16;

/// Maximum number of nodes listed in one message.
const NAMED_MAX: usize = 1_024;

/// Retention time for the metadata of a silent node.
pub const KEPT: Duration = Duration::from_secs(15 * 60);

/// The reason why a message was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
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
type Short = u64;

/// A digest entry: a node and the known version of its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Mark(Short, Moment);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Passed {
    #[serde(rename = "w")]
    word: ByteBuf,
    /// The record's age, in seconds.
    #[serde(rename = "a")]
    age_s: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Talk {
    /// The sender's digest.
    #[serde(rename = "ask")]
    Ask(Vec<Mark>),
    /// The records that the initiator lacks, and the nodes for which it has newer ones.
    #[serde(rename = "answer")]
    Answer(Vec<Passed>, Vec<Short>),
    /// The records that the responder requested.
    #[serde(rename = "words")]
    Words(Vec<Passed>),
}

/// The result of handling a message.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Heard {
    /// The response to send, at most [`MESSAGE_MAX`] bytes.
    pub answer: Option<Vec<u8>>,
    /// Whether any member's record was updated.
    pub news: bool,
}

struct Known {
    word: Word,
    heard: Duration,
}

/// The metadata records of this node and the other members.
///
/// All times come from one monotonic clock, which must read at least [`KEPT`] at startup, since the
/// first records received may be that old.
pub struct Book {
    key: Keypair,
    datacenter: DataCenterId,
    own: Word,
    facts: BTreeMap<String, String>,
    /// The members whose records are stored, excluding this node.
    members: BTreeMap<Short, NodeId>,
    known: BTreeMap<NodeId, Known>,
    /// The node whose record came last in the previous message; the round-robin cursor.
    passed_last: Option<NodeId>,
    /// Whether an urgent record has arrived since the last [`Book::take_urgent`].
    has_urgent: bool,
}

fn short(node: &NodeId) -> Short {
    let (start, _) = node.as_bytes().split_first_chunk().expect("an id has 32 bytes");
    u64::from_be_bytes(*start)
}

impl Book {
    /// Creates the table of the node with this key and boot number, with `own` as its metadata.
    pub fn new(key: Keypair, datacenter: DataCenterId, boot: u64, own: &Vitals) -> Self {
        let facts = own.facts();
        let own = Word::sign(&key, datacenter, Moment { boot, count: 1 }, facts.clone());
        let (members, known) = (BTreeMap::new(), BTreeMap::new());
        Self { key, datacenter, own, facts, members, known, passed_last: None, has_urgent: false }
    }

    /// Sets the members whose records are stored, and drops all other records.
    pub fn keep(&mut self, members: &BTreeSet<NodeId>) {
        self.known.retain(|node, _| members.contains(node));
        self.members = members.iter().map(|node| (short(node), *node)).collect();
    }

    /// Updates this node's metadata. No new record is signed if the facts are unchanged.
    pub fn tell(&mut self, own: &Vitals) {
        let facts = own.facts();
        if self.facts != facts {
            self.facts = facts;
            self.renew();
        }
    }

    /// Signs the same facts again with a new version, as a heartbeat.
    pub fn renew(&mut self) {
        self.speak(self.own.moment.next());
    }

    fn speak(&mut self, moment: Moment) {
        self.own = Word::sign(&self.key, self.datacenter, moment, self.facts.clone());
    }

    /// Returns whether an urgent update has arrived since the last call; see
    /// [`Vitals::is_urgent_after`].
    pub fn take_urgent(&mut self) -> bool {
        std::mem::take(&mut self.has_urgent)
    }

    /// Returns the number of nodes in this node's digest.
    pub fn entries(&self) -> usize {
        1 + self.known.len()
    }

    /// Returns the other members' metadata, each with its last-seen time.
    pub fn all(&self) -> impl Iterator<Item = (NodeId, &Arc<Vitals>, Duration)> {
        self.known.iter().map(|(node, known)| (*node, &known.word.vitals, known.heard))
    }

    /// Returns when a node was last heard from.
    pub fn heard(&self, node: &NodeId) -> Option<Duration> {
        self.known.get(node).map(|known| known.heard)
    }

    /// Evicts the records of nodes that have been silent for [`KEPT`].
    pub fn forget(&mut self, now: Duration) {
        self.known.retain(|_, known| now.saturating_sub(known.heard) < KEPT);
    }

    /// Returns the digest message that starts an exchange.
    pub fn ask(&self) -> Vec<u8> {
        let marks = self.words().map(|(word, _)| Mark(short(&word.node), word.moment));
        codec::encode(&Talk::Ask(marks.take(NAMED_MAX).collect()))
    }

    /// Returns all records in node order, each with its last-seen time (`None` for this node's
    /// own).
    fn words(&self) -> impl Iterator<Item = (&Word, Option<Duration>)> {
        let me = self.own.node;
        let before = self.known.range(..me).map(|(_, known)| (&known.word, Some(known.heard)));
        let after = self.known.range(me..).map(|(_, known)| (&known.word, Some(known.heard)));
        before.chain([(&self.own, None)]).chain(after)
    }

    /// Returns the records that a peer lacks, in node order, as many as fit in one message. If not
    /// all fit, this node's record has priority and the others are sent round-robin.
    fn passed(&mut self, now: Duration, lacks: impl Fn(&Word) -> bool) -> Vec<Passed> {
        let mut lacking: Vec<_> = self.words().filter(|(word, _)| lacks(word)).collect();
        let turn = lacking.partition_point(|(word, _)| Some(word.node) <= self.passed_last);
        lacking.rotate_left(turn);
        lacking.sort_by_key(|(_, heard)| heard.is_some());
        let mut room = MESSAGE_MAX - NAMED_MAX * size_of::<Short>() * 2;
        let fits = |(word, _): &(&Word, Option<Duration>)| {
            let left = room.checked_sub(word.bytes.len() + WRAP_BYTES);
            room = left.unwrap_or(room);
            left.is_some()
        };
        let mut passed: Vec<_> = lacking.into_iter().take_while(fits).collect();
        let last = passed.last().map(|(word, _)| word.node);
        passed.sort_by_key(|(word, _)| word.node);
        let age_s = |heard| now.saturating_sub(heard).as_secs();
        let passed = passed.into_iter().map(|(word, heard)| Passed {
            word: word.bytes.clone(),
            age_s: heard.map_or(0, age_s),
        });
        let passed = passed.collect();
        self.passed_last = last;
        passed
    }

    /// Handles a message from the authenticated peer `from`. Safe on arbitrary input.
    ///
    /// # Errors
    /// [`Unfit`] if the message is invalid. Records that precede the invalid one are kept.
    pub fn hear(&mut self, now: Duration, from: NodeId, message: &[u8]) -> Result<Heard, Unfit> {
        match codec::decode(message, MESSAGE_MAX)? {
            Talk::Ask(marks) => {
                Ok(Heard { answer: Some(self.answer(now, from, &marks)?), news: false })
            }
            Talk::Answer(words, wanted) => {
                let news = self.take(now, words)?;
                let wanted: BTreeSet<Short> = wanted.into_iter().take(NAMED_MAX).collect();
                let words = self.passed(now, |word| wanted.contains(&short(&word.node)));
                let answer = (!words.is_empty()).then(|| codec::encode(&Talk::Words(words)));
                Ok(Heard { answer, news })
            }
            Talk::Words(words) => Ok(Heard { answer: None, news: self.take(now, words)? }),
        }
    }

    fn answer(&mut self, now: Duration, from: NodeId, marks: &[Mark]) -> Result<Vec<u8>, Unfit> {
        if marks.len() > NAMED_MAX {
            return Err(Unfit::Content("too many nodes"));
        }
        let theirs: BTreeMap<Short, Moment> =
            marks.iter().map(|Mark(node, at)| (*node, *at)).collect();
        if let Some(known) = self.known.get_mut(&from)
            && theirs.get(&short(&from)) == Some(&known.word.moment)
        {
            // The node itself confirms that its record is current.
            known.heard = now;
        }
        let words = self
            .passed(now, |word| theirs.get(&short(&word.node)).is_none_or(|at| *at < word.moment));
        let is_later = |(node, at): (&Short, &Moment)| {
            let here = match self.members.get(node) {
                Some(member) => self.known.get(member).map(|known| known.word.moment),
                // A previous run of this node may have published a higher boot number.
                None if *node == short(&self.own.node) => Some(self.own.moment),
                None => return None,
            };
            (here < Some(*at)).then_some(*node)
        };
        let wanted = theirs.iter().filter_map(is_later).collect();
        Ok(codec::encode(&Talk::Answer(words, wanted)))
    }

    /// Merges the records that are newer than the stored ones. Returns whether there were any.
    fn take(&mut self, now: Duration, passed: Vec<Passed>) -> Result<bool, Unfit> {
        let (mut news, mut last) = (false, None);
        for Passed { word, age_s } in passed {
            let word = Word::read(word)?;
            let node = word.node;
            if last >= Some(node) || word.datacenter != self.datacenter {
                return Err(Unfit::Content(
                    "two records of one node, or a record from another cluster",
                ));
            }
            last = Some(node);
            let is_own = node == self.own.node;
            let before = match is_own {
                true => Some(self.own.moment),
                false => self.known.get(&node).map(|known| known.word.moment),
            };
            let heard = now.saturating_sub(Duration::from_secs(age_s));
            let is_member = self.members.get(&short(&node)) == Some(&node);
            if before >= Some(word.moment) || !(is_own || is_member) || age_s >= KEPT.as_secs() {
                continue;
            }
            if !word.is_signed() {
                return Err(Unfit::Unsigned);
            }
            if is_own {
                // This node's disk was rolled back, and its boot number with it.
                self.speak(word.moment.next());
                continue;
            }
            let is_urgent = |known: &Known| word.vitals.is_urgent_after(&known.word.vitals);
            self.has_urgent = self.has_urgent || self.known.get(&node).is_none_or(is_urgent);
            self.known.insert(node, Known { word, heard });
            news = true;
        }
        Ok(news)
    }
}

#[cfg(test)]
mod tests {
    use peerage_types::codec::golden::{Sample, holds};
    use peerage_types::identity::Domain;
    use peerage_types::notice::Told;
    use proptest::prelude::*;

    use super::*;

    const NOW: Duration = KEPT;

    fn key(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn id(n: u8) -> NodeId {
        key(n).node_id()
    }

    fn says(load: f64) -> Vitals {
        Vitals { load1: Some(load), ..Vitals::default() }
    }

    /// Returns the table of node `n` in a five-node cluster.
    fn book(n: u8, boot: u64) -> Book {
        let mut book = Book::new(key(n), DataCenterId([1; 16]), boot, &says(f64::from(n)));
        book.keep(&(1..=5).filter(|other| *other != n).map(id).collect());
        book
    }

    /// Runs one exchange initiated by `a`.
    fn exchange(a: &mut Book, b: &mut Book, now: Duration) {
        let (of_a, of_b) = (a.own.node, b.own.node);
        let answer = b.hear(now, of_a, &a.ask()).expect("it is well-formed").answer;
        let last = a.hear(now, of_b, &answer.expect("a question is answered")).unwrap().answer;
        last.into_iter().for_each(|last| drop(b.hear(now, of_a, &last).unwrap()));
    }

    fn load(book: &Book, of: u8) -> Option<f64> {
        book.known.get(&id(of)).and_then(|known| known.word.vitals.load1)
    }

    #[test]
    fn one_exchange_brings_both_up_to_date() {
        let [mut a, mut b, mut c] = [1, 2, 3].map(|n| book(n, 1));
        exchange(&mut a, &mut b, NOW);
        assert_eq!((load(&a, 2), load(&b, 1)), (Some(2.0), Some(1.0)));
        b.tell(&says(9.0));
        exchange(&mut c, &mut b, NOW);
        exchange(&mut a, &mut c, NOW);
        assert_eq!((load(&a, 2), load(&a, 3), load(&c, 1)), (Some(9.0), Some(3.0), Some(1.0)));
    }

    #[test]
    fn the_bytes_on_the_wire_stay_as_they_are() {
        let vitals = Vitals {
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
            notices: vec![Told { kind: "disk".into(), message: "the disk is full".into() }],
            objectors: vec![NodeId([7; 32])],
            web_port: Some(4748),
        };
        let at = Moment { boot: 7, count: 2 };
        let word = Word::sign(&key(1), DataCenterId([1; 16]), at, vitals.facts());
        assert_eq!(*word.vitals, vitals);
        let passed = vec![Passed { word: word.bytes, age_s: 3 }];
        let talk = |name, talk: Talk| {
            Sample::of(name, talk, codec::encode, |bytes| codec::decode(bytes, MESSAGE_MAX))
        };
        holds(
            include_str!("golden.txt"),
            &[
                talk("ask", Talk::Ask(vec![Mark(5, at)])),
                talk("answer", Talk::Answer(passed.clone(), vec![6])),
                talk("words", Talk::Words(passed)),
            ],
        );
    }

    /// A newer version's record contains fields that the forwarding node cannot parse.
    #[test]
    fn what_a_newer_version_says_of_itself_is_passed_on_as_it_is() {
        #[derive(Serialize)]
        struct Newer {
            dc: DataCenterId,
            n: NodeId,
            m: Moment,
            f: BTreeMap<String, String>,
            colours: Vec<&'static str>,
        }
        let mut facts = says(7.0).facts();
        facts.insert("colour".into(), "blue".into());
        let body = codec::encode(&Newer {
            dc: DataCenterId([1; 16]),
            n: id(1),
            m: Moment { boot: 1, count: 1 },
            f: facts,
            colours: vec!["red"],
        });
        let word = [&key(1).sign(Domain::Vitals, &body)[..], &body].concat();
        let [mut b, mut c] = [2, 3].map(|n| book(n, 1));
        b.take(NOW, vec![Passed { word: word.clone().into(), age_s: 0 }]).expect("it is signed");

        exchange(&mut c, &mut b, NOW);

        assert_eq!(load(&c, 1), Some(7.0));
        assert_eq!(c.known[&id(1)].word.bytes, word);
    }

    /// When the updates exceed one message, nodes with high ids must not starve.
    #[test]
    fn where_not_all_fit_each_node_has_its_turn() {
        let (nodes, facts) = (3..200_u8, BTreeMap::from([("x".to_owned(), "x".repeat(600))]));
        let [mut a, mut b] = [1, 2].map(|n| book(n, 1));
        for book in [&mut a, &mut b] {
            book.keep(&nodes.clone().map(id).collect());
        }
        for second in 1..=15 {
            for node in nodes.clone() {
                let at = Moment { boot: 1, count: second };
                let word = Word::sign(&key(node), DataCenterId([1; 16]), at, facts.clone()).bytes;
                a.take(NOW, vec![Passed { word, age_s: 0 }]).expect("it is signed");
            }
            exchange(&mut b, &mut a, NOW);
        }
        let latest = b.known.values().map(|known| known.word.moment.count);
        assert_eq!((b.known.len(), latest.min() > Some(8)), (nodes.len(), true));
    }

    /// A member must not be able to forge another member's record.
    #[test]
    fn nobody_speaks_for_another_node() {
        let mut b = book(2, 1);
        let at = Moment { boot: u64::MAX, count: u64::MAX };
        let mut lie = Word::sign(&key(3), DataCenterId([1; 16]), at, says(9.0).facts());
        let mut told = lie.bytes.to_vec();
        let body =
            told.windows(32).position(|bytes| bytes == id(3).as_bytes()).expect("its writer");
        told[body..body + 32].copy_from_slice(id(1).as_bytes());
        lie.bytes = ByteBuf::from(told);
        let lie = codec::encode(&Talk::Words(vec![Passed { word: lie.bytes, age_s: 0 }]));
        assert_eq!(b.hear(NOW, id(3), &lie), Err(Unfit::Unsigned));
        exchange(&mut book(1, 1), &mut b, NOW);
        assert_eq!(load(&b, 1), Some(1.0), "the lie does not keep the truth out");
    }

    /// Without this bound, 40 messages of 2.6 KB can grow an agent by 158 MB.
    #[test]
    fn a_member_takes_up_no_more_than_its_one_word() {
        let mut b = book(2, 1);
        let word = |count, node: u8| {
            let facts = (0..64).map(|n| (format!("{n}"), "x".repeat(1_000))).collect();
            let word =
                Word::sign(&key(node), DataCenterId([1; 16]), Moment { boot: 1, count }, facts);
            Passed { word: word.bytes, age_s: 0 }
        };
        let twice = codec::encode(&Talk::Words(vec![word(1, 3), word(2, 3)]));
        assert!(matches!(b.hear(NOW, id(3), &twice), Err(Unfit::Content(_))));
        let stranger = codec::encode(&Talk::Words(vec![word(1, 77)]));
        assert_eq!(b.hear(NOW, id(3), &stranger), Ok(Heard::default()));
        assert_eq!(b.known.len(), 1);
        assert!(b.words().all(|(word, _)| word.bytes.len() <= super::super::WORD_BYTES_MAX));
    }

    #[test]
    fn an_old_word_stays_as_old_as_it_is_and_a_nodes_own_word_renews_it() {
        let [mut a, mut b, mut c] = [1, 2, 3].map(|n| book(n, 1));
        exchange(&mut a, &mut b, NOW);
        let later = NOW + Duration::from_secs(600);
        exchange(&mut b, &mut c, later);
        assert_eq!(c.heard(&id(1)), Some(NOW));
        exchange(&mut a, &mut b, later);
        assert_eq!(b.heard(&id(1)), Some(later));
        c.forget(NOW + KEPT);
        assert_eq!((c.heard(&id(1)), c.heard(&id(2))), (None, Some(later)));
    }

    #[test]
    fn a_node_whose_boot_number_was_rolled_back_is_heard_all_the_same() {
        let (mut before, mut b) = (book(1, 9), book(2, 1));
        exchange(&mut before, &mut b, NOW);
        let mut again = book(1, 3);
        again.tell(&says(7.0));
        exchange(&mut again, &mut b, NOW);
        exchange(&mut again, &mut b, NOW);
        assert_eq!(load(&b, 1), Some(7.0));
    }

    proptest! {
        #[test]
        fn arbitrary_messages_do_no_harm(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = book(2, 1).hear(NOW, id(1), &bytes);
            let _ = Word::read(ByteBuf::from(bytes));
        }
    }
}
