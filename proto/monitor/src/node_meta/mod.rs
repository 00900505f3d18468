//! Node metadata: the current state that each node gossips about itself, such as its version, load
//! and replica digest. It is observed rather than configured, so it is not part of the settings.
//!
//! Metadata travels as *facts*: short key-value strings, which the node signs as one record
//! ([`NodeMetaTable`]). An agent skips facts that it does not know or cannot parse, so mixed versions
//! interoperate. Metadata is always displayed with its age and the node's state, so that a stale
//! value never looks live.

mod record;
mod table;

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use peerage_inventory::Summary;
use peerage_types::features::Features;
use peerage_types::id::NodeId;
use peerage_types::notice::{SHARED_NOTICES_MAX, SharedNotice};
pub use record::RECORD_BYTES_MAX;
use serde::{Deserialize, Serialize};
pub use table::{InvalidMessage, MESSAGE_MAX, MetaExchangeOutcome, NodeMetaTable, RETENTION};

/// Maximum length of one metadata value, in bytes. All of a node's metadata together is limited to
/// [`RECORD_BYTES_MAX`].
pub const FACT_LEN_MAX: usize = 2_500;

/// Maximum number of metadata key-value pairs parsed per node. Only a faulty peer sends more.
pub const FACTS_MAX: usize = 64;

/// Maximum accepted length of a node name or version, in bytes.
const NAME_LEN_MAX: usize = 255;

/// Maximum length of a digest, in bytes. Each byte is sent as two hex digits.
const DIGEST_LEN_MAX: usize = 64;

const ADDRESSES_MAX: usize = 16;

/// Maximum number of [`objectors`](NodeMeta::objectors) that a node reports.
pub const OBJECTORS_MAX: usize = 4;

/// Load averages are rounded to this step, so that small fluctuations on an idle node cause no
/// gossip.
const LOAD_STEP: f64 = 0.1;
const MEMORY_STEP_BYTES: u64 = 16 << 20;

/// Clock offsets are rounded to this many milliseconds, so that small fluctuations cause no gossip.
const CLOCK_STEP_MS: i64 = 100;

/// The keys of the metadata's key-value pairs. They are part of the wire format: never reuse one.
mod name {
    pub(crate) const VERSION: &str = "version";
    pub(crate) const NAME: &str = "name";
    pub(crate) const BOOT: &str = "boot";
    pub(crate) const STARTED: &str = "started_ms";
    pub(crate) const LOAD: &str = "load1";
    pub(crate) const CPUS: &str = "cpus";
    pub(crate) const MEMORY: &str = "mem_total";
    pub(crate) const MEMORY_USED: &str = "mem_used";
    pub(crate) const DIGEST: &str = "digest";
    pub(crate) const HELD: &str = "held";
    pub(crate) const ADDRESSES: &str = "addresses";
    pub(crate) const CLOCK: &str = "clock_ahead_ms";
    pub(crate) const NOTICES: &str = "notices";
    pub(crate) const OBJECTORS: &str = "objectors";
    pub(crate) const WEB_PORT: &str = "web_port";
    pub(crate) const GUESTS: &str = "guests";
    pub(crate) const FEATURES: &str = "features";
    pub(crate) const TOPICS: &str = "topics";
}

/// The metadata that a node reports about itself. Values that are absent, or that this version
/// cannot parse, are `None` or empty.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeMeta {
    /// The agent's version.
    pub version: Option<String>,
    /// The node's name, according to the node itself.
    pub name: Option<String>,
    /// The number of times that the node's agent has started.
    pub boot: Option<u64>,
    /// The agent's start time by its own clock, in milliseconds since the Unix epoch. Sent instead
    /// of the uptime, which would change every second.
    pub started_ms: Option<u64>,
    /// The one-minute load average, rounded to 0.1.
    pub load1: Option<f64>,
    /// The number of CPUs.
    pub cpus: Option<u32>,
    /// Total memory, in bytes.
    pub mem_total_bytes: Option<u64>,
    /// Memory in use and not readily reclaimable, in bytes, in steps of 16 MiB.
    pub mem_used_bytes: Option<u64>,
    /// The digest of the node's replica. Nodes whose digests differ need to sync.
    pub digest: Option<Vec<u8>>,
    /// The number of changes that the node has seen.
    pub held: Option<ChangeCount>,
    /// The addresses on which the node believes it listens, each as `ADDRESS:PORT`.
    pub addresses: Vec<String>,
    /// The clock's offset from the median of its peers, in milliseconds (positive if ahead), in
    /// steps of 100.
    pub clock_ahead_ms: Option<i64>,
    /// The node's active notices, most severe first.
    pub notices: Vec<SharedNotice>,
    /// Nodes that were removed from the cluster but are still running, and that in turn consider
    /// this node removed. At most [`OBJECTORS_MAX`]. Other members use the list to ask those nodes
    /// whether they are considered removed too.
    pub objectors: Vec<NodeId>,
    /// The TCP port of the web UI.
    pub web_port: Option<u16>,
    /// A summary of the node's guests; `None` if it has no engine.
    pub guests: Option<Summary>,
    /// What the node can do.
    pub features: Option<Features>,
    /// The topic of each of `notices`, unless all equal their kinds. A newer version may have unknown ones.
    pub topics: Vec<String>,
}

/// The number of changes that a node has seen. Counts are comparable only between nodes that have
/// completed the same number of GC rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeCount {
    /// The number of completed GC rounds that the node knows of.
    pub cuts: u64,
    /// The number of changes seen, excluding those by writers that a garbage-collection round has
    /// closed.
    pub changes: u64,
}

impl ChangeCount {
    fn parse(text: &str) -> Option<Self> {
        let (cuts, changes) = text.split_once(' ')?;
        Some(Self { cuts: cuts.parse().ok()?, changes: changes.parse().ok()? })
    }
}

impl NodeMeta {
    /// Returns the agent's uptime in seconds, by the caller's clock. Clock skew makes it
    /// inaccurate, but never negative.
    pub fn uptime_s(&self, now_wall_ms: u64) -> Option<u64> {
        self.started_ms.map(|started| now_wall_ms.saturating_sub(started) / 1_000)
    }

    /// Returns whether anything other than load or memory usage differs from `before`. Load and
    /// memory change constantly on a busy host, so their changes are not gossiped immediately.
    pub fn is_urgent_after(&self, before: &Self) -> bool {
        self.steady_facts() != before.steady_facts()
    }

    /// Returns the facts without the values of those that change all the time.
    fn steady_facts(&self) -> BTreeMap<String, String> {
        // Whether a load is reported at all still counts as a change.
        Self { load1: self.load1.map(|_| 0.0), mem_used_bytes: None, ..self.clone() }.facts()
    }

    /// Returns the topic of each notice. One without an entry in `topics` has its kind as its topic.
    pub fn notice_topics(&self) -> Vec<String> {
        let kinds = self.notices.iter().map(|notice| &notice.kind).skip(self.topics.len());
        self.topics.iter().chain(kinds).take(self.notices.len()).cloned().collect()
    }

    /// Encodes the metadata as key-value facts, omitting those longer than [`FACT_LEN_MAX`].
    pub fn facts(&self) -> BTreeMap<String, String> {
        let memory_used = self.mem_used_bytes.map(|bytes| bytes - bytes % MEMORY_STEP_BYTES);
        let clock_ahead_ms = self.clock_ahead_ms.map(|ms| ms - ms % CLOCK_STEP_MS);
        let load = self.load1.filter(|load| load.is_finite());
        let load = load.map(|load| format!("{:.1}", (load / LOAD_STEP).round() * LOAD_STEP));
        let addresses = (!self.addresses.is_empty()).then(|| self.addresses.join(" "));
        let objectors = self.objectors.iter().take(OBJECTORS_MAX).map(NodeId::to_string);
        let objectors = objectors.collect::<Vec<_>>().join(" ");
        [
            (name::VERSION, self.version.clone()),
            (name::NAME, self.name.clone()),
            (name::BOOT, self.boot.map(|boot| boot.to_string())),
            (name::STARTED, self.started_ms.map(|ms| ms.to_string())),
            (name::LOAD, load),
            (name::CPUS, self.cpus.map(|cpus| cpus.to_string())),
            (name::MEMORY, self.mem_total_bytes.map(|bytes| bytes.to_string())),
            (name::MEMORY_USED, memory_used.map(|bytes| bytes.to_string())),
            (name::DIGEST, self.digest.as_ref().map(|digest| HEXLOWER.encode(digest))),
            (name::HELD, self.held.map(|held| format!("{} {}", held.cuts, held.changes))),
            (name::ADDRESSES, addresses),
            (name::CLOCK, clock_ahead_ms.map(|ms| ms.to_string())),
            (name::NOTICES, SharedNotice::encode_list(&self.notices, FACT_LEN_MAX)),
            (name::OBJECTORS, Some(objectors).filter(|objectors| !objectors.is_empty())),
            (name::WEB_PORT, self.web_port.map(|port| port.to_string())),
            (name::GUESTS, self.guests.as_ref().map(Summary::write)),
            (name::FEATURES, self.features.as_ref().map(Features::advertisement)),
            (name::TOPICS, (!self.topics.is_empty()).then(|| self.topics.join(" "))),
        ]
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)))
        .filter(|(_, value)| value.len() <= FACT_LEN_MAX)
        .collect()
    }

    /// Parses metadata from untrusted key-value pairs. Only the first [`FACTS_MAX`] are read.
    pub fn read<'a>(facts: impl IntoIterator<Item = (&'a str, &'a str)>) -> Self {
        let mut meta = Self::default();
        for (fact, value) in facts.into_iter().take(FACTS_MAX) {
            if value.len() <= FACT_LEN_MAX {
                meta.apply_fact(fact, value);
            }
        }
        meta
    }

    fn apply_fact(&mut self, fact: &str, value: &str) {
        match fact {
            name::VERSION => self.version = parse_name(value),
            name::NAME => self.name = parse_name(value),
            name::BOOT => self.boot = value.parse().ok(),
            name::STARTED => self.started_ms = value.parse().ok(),
            name::LOAD => {
                self.load1 =
                    value.parse().ok().filter(|load: &f64| load.is_finite() && *load >= 0.0);
            }
            name::CPUS => self.cpus = value.parse().ok(),
            name::MEMORY => self.mem_total_bytes = value.parse().ok(),
            name::MEMORY_USED => self.mem_used_bytes = value.parse().ok(),
            name::CLOCK => self.clock_ahead_ms = value.parse().ok(),
            name::WEB_PORT => self.web_port = value.parse().ok(),
            name::GUESTS => self.guests = Summary::read(value),
            name::NOTICES => self.notices = SharedNotice::decode_list(value),
            name::DIGEST if value.len() <= 2 * DIGEST_LEN_MAX => {
                self.digest = HEXLOWER.decode(value.as_bytes()).ok();
            }
            name::FEATURES => self.features = Some(Features::parse(value)),
            name::TOPICS => {
                let words = value.split_ascii_whitespace().take(SHARED_NOTICES_MAX);
                self.topics = words.map(strip_control_chars).collect();
            }
            name::HELD => self.held = ChangeCount::parse(value),
            name::ADDRESSES => {
                let words = value.split_ascii_whitespace().take(ADDRESSES_MAX);
                self.addresses = words.map(strip_control_chars).collect();
            }
            name::OBJECTORS => {
                let words = value.split_ascii_whitespace().take(OBJECTORS_MAX);
                self.objectors = words.filter_map(|id| id.parse().ok()).collect();
            }
            _ => {}
        }
    }
}

fn parse_name(value: &str) -> Option<String> {
    (value.len() <= NAME_LEN_MAX).then(|| strip_control_chars(value))
}

/// Strips control characters, which could move a terminal's cursor.
fn strip_control_chars(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn sample_meta() -> NodeMeta {
        NodeMeta {
            version: Some("0.1.0".into()),
            name: Some("pve-1".into()),
            boot: Some(7),
            started_ms: Some(1_700_000_000_000),
            load1: Some(0.42),
            cpus: Some(8),
            mem_total_bytes: Some(16 << 30),
            mem_used_bytes: Some((3 << 30) + 12_345),
            digest: Some(vec![1, 2, 0xff]),
            held: Some(ChangeCount { cuts: 2, changes: 77 }),
            addresses: vec!["192.0.2.1:4747".into(), "[2001:db8::1]:4747".into()],
            clock_ahead_ms: Some(-1_200),
            notices: vec![SharedNotice { kind: "disk".into(), message: "the disk is full".into() }],
            objectors: vec![NodeId([7; 32]), NodeId([8; 32])],
            web_port: Some(4748),
            guests: Some(Summary { digest: 7, vms: 1, containers: 2, ..Summary::default() }),
            features: Some(Features::current()),
            topics: vec!["disk".into()],
        }
    }

    fn parse_facts(facts: &BTreeMap<String, String>) -> NodeMeta {
        NodeMeta::read(facts.iter().map(|(name, value)| (name.as_str(), value.as_str())))
    }

    #[test]
    fn metadata_round_trips_with_rounding() {
        let expected =
            NodeMeta { load1: Some(0.4), mem_used_bytes: Some(3 << 30), ..sample_meta() };
        assert_eq!(parse_facts(&sample_meta().facts()), expected);
        assert_eq!(parse_facts(&NodeMeta::default().facts()), NodeMeta::default());
    }

    #[test]
    fn small_load_change_leaves_facts_unchanged() {
        let busier = NodeMeta {
            load1: Some(0.44),
            mem_used_bytes: Some((3 << 30) + 1_000_000),
            ..sample_meta()
        };
        assert_eq!(busier.facts(), sample_meta().facts());
    }

    #[test]
    fn unknown_or_malformed_facts_are_skipped() {
        let mut facts = sample_meta().facts();
        facts.insert("mood".into(), "sunny".into());
        facts.insert("boot".into(), "many".into());
        facts.insert("load1".into(), "NaN".into());
        let meta = parse_facts(&facts);
        assert_eq!((meta.boot, meta.load1, meta.cpus), (None, None, Some(8)));
    }

    #[test]
    fn control_characters_are_stripped_from_names() {
        let meta = NodeMeta::read([("name", "a\u{1b}[2Jb\n")]);
        assert_eq!(meta.name.as_deref(), Some("a[2Jb"));
    }

    #[test]
    fn oversized_facts_are_omitted() {
        let long = NodeMeta { name: Some("x".repeat(FACT_LEN_MAX + 1)), ..sample_meta() };
        assert!(!long.facts().contains_key("name"));
        assert!(long.facts().keys().all(|name| name.is_ascii()));
    }

    proptest! {
        #[test]
        fn arbitrary_facts_do_not_panic(facts in prop::collection::btree_map(
            prop_oneof![any::<String>(), "boot|digest|load1|addresses".prop_map(String::from)],
            any::<String>(),
            0..80,
        )) {
            let meta = parse_facts(&facts);
            prop_assert_eq!(parse_facts(&meta.facts()).boot, meta.boot);
        }
    }
}
