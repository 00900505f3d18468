//! The guest inventory of one node: in full, as a summary, as a delta, and signed for its replica
//! holders.

use std::collections::BTreeSet;

use peerage_cluster::wire::StreamKind;
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use super::container_id::keyed_by_name;
use super::engine::{Engine, Health, Source, SourceStatus};
use super::guest::{Guest, GuestKey, Kind, State, mac, sanitize_text};
use super::hash::stable_hash;

/// Maximum number of guests per node.
pub const GUESTS_MAX: usize = 2_000;

/// Maximum number of engine instances per node.
pub(super) const SOURCES_MAX: usize = 48;
const MACS_MAX: usize = 32;

/// Maximum length of an engine's error message, in bytes.
const WHY_BYTES_MAX: usize = 400;

/// All guests of one node, and the health of its engines.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The guests, sorted by engine and key, without duplicates.
    #[serde(with = "keyed_by_name")]
    pub guests: Vec<Guest>,
    /// The engines that were found.
    pub sources: Vec<SourceStatus>,
    /// The host's MAC addresses, used to detect that it is itself a guest of another node.
    pub macs: Vec<String>,
    /// The host's [`machine_id_hash`](super::machine_id_hash), used to detect that the host is
    /// itself a guest of another node.
    pub machine: Option<u64>,
}

/// The difference between two versions of an [`Inventory`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delta {
    /// The added or changed guests.
    #[serde(with = "keyed_by_name")]
    changed: Vec<Guest>,
    /// The removed guests.
    gone: Vec<GuestKey>,
    /// The fields other than the guests, if any changed.
    rest: Option<Inventory>,
}

impl Inventory {
    /// Sorts and deduplicates the guests, and applies all size limits.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.guests.truncate(GUESTS_MAX);
        self.guests = self.guests.into_iter().map(Guest::bounded).collect();
        self.guests.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        self.guests.dedup_by(|a, b| sort_key(a) == sort_key(b));
        self.guests.shrink_to_fit();
        self.sources.truncate(SOURCES_MAX);
        self.sources.shrink_to_fit();
        self.sources.iter_mut().for_each(|status| sanitize_text(&mut status.why, WHY_BYTES_MAX));
        self.macs = self.macs.iter().filter_map(|text| mac(text)).take(MACS_MAX).collect();
        self
    }

    /// Returns a guest's index in [`guests`](Self::guests).
    pub fn position(&self, engine: Engine, key: &str) -> Option<usize> {
        self.guests.binary_search_by(|guest| sort_key(guest).cmp(&(engine, key))).ok()
    }

    /// Returns the guest with this key.
    pub fn guest(&self, key: &GuestKey) -> Option<&Guest> {
        Some(&self.guests[self.position(key.engine, &key.key)?])
    }

    /// Returns the status of an engine instance.
    pub fn status(&self, source: Source) -> Option<&SourceStatus> {
        self.sources.iter().find(|status| status.source == source)
    }

    /// Returns each guest with the time at which it was last confirmed, to be saved for the agent's
    /// next start.
    pub fn last_known(&self, now_ms: u64) -> Vec<(Guest, u64)> {
        let mut known = Vec::new();
        for guest in &self.guests {
            let known_ms = self.status(guest.source()).and_then(|status| status.known_ms);
            known.push((guest.clone(), known_ms.unwrap_or(now_ms)));
        }
        known
    }

    /// Returns a hash of the inventory. Only the node that the inventory describes should compute
    /// it: a node of another version would drop unknown fields and get a different hash.
    pub fn digest(&self) -> u64 {
        stable_hash(&codec::encode(self))
    }

    /// Returns the guest counts.
    pub fn summary(&self) -> Summary {
        let unwell = self.sources.iter().filter(|status| status.health != Health::Ok);
        Summary {
            digest: self.digest(),
            vms: self.count(|guest| guest.kind == Kind::Vm),
            containers: self.count(|guest| guest.kind == Kind::Container),
            running: self.count(|guest| guest.state == State::Running),
            crashed: self.count(|guest| guest.state == State::Crashed),
            unwell_engines: unwell.count() as u32,
        }
    }

    fn count(&self, matches: fn(&Guest) -> bool) -> u32 {
        self.guests.iter().filter(|guest| matches(guest)).count() as u32
    }

    /// Returns the delta from `before` to this inventory.
    pub fn delta_since(&self, before: &Self) -> Delta {
        let changed = self.guests.iter().filter(|guest| {
            let position = before.position(guest.engine, guest.key());
            position.is_none_or(|at| before.guests[at] != **guest)
        });
        let gone =
            before.guests.iter().filter(|guest| self.position(guest.engine, guest.key()).is_none());
        Delta {
            changed: changed.cloned().collect(),
            gone: gone.map(Guest::full_key).collect(),
            rest: Some(self.without_guests()).filter(|rest| *rest != before.without_guests()),
        }
    }

    /// Returns a copy of this inventory with the delta applied. The inverse of
    /// [`Self::delta_since`].
    #[must_use]
    pub fn with_delta(&self, Delta { mut changed, gone, rest }: Delta) -> Self {
        let removed = gone.iter().filter_map(|guest| self.position(guest.engine, &guest.key));
        let replaced = changed.iter().filter_map(|guest| self.position(guest.engine, guest.key()));
        let outdated: BTreeSet<usize> = removed.chain(replaced).collect();
        let kept = self.guests.iter().enumerate().filter(|(index, _)| !outdated.contains(index));
        changed.extend(kept.map(|(_, guest)| guest.clone()));
        Self { guests: changed, ..rest.unwrap_or_else(|| self.without_guests()) }.bounded()
    }

    fn without_guests(&self) -> Self {
        let sources = self.sources.clone();
        let macs = self.macs.clone();
        Self { guests: Vec::new(), sources, macs, machine: self.machine }
    }
}

fn sort_key(guest: &Guest) -> (Engine, &str) {
    (guest.engine, guest.key())
}

/// The guest counts of a node, distributed with its node metadata.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Summary {
    /// The hash of the full inventory ([`Inventory::digest`]).
    #[serde(skip)]
    pub digest: u64,
    /// The number of VMs.
    pub vms: u32,
    /// The number of containers.
    pub containers: u32,
    /// The number of running guests.
    pub running: u32,
    /// The number of crashed guests.
    pub crashed: u32,
    /// The number of engines whose health is not `ok`.
    pub unwell_engines: u32,
}

impl Summary {
    /// Formats the summary as a node metadata value.
    pub fn write(&self) -> String {
        let Self { digest, vms, containers, running, crashed, unwell_engines } = self;
        format!("{digest:x} {vms} {containers} {running} {crashed} {unwell_engines}")
    }

    /// Parses the node metadata value, ignoring trailing fields from newer versions.
    pub fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let digest = u64::from_str_radix(words.next()?, 16).ok()?;
        let mut counts = words.map_while(|word| word.parse::<u16>().ok()).map(u32::from);
        Some(Self {
            digest,
            vms: counts.next()?,
            containers: counts.next()?,
            running: counts.next()?,
            crashed: counts.next()?,
            unwell_engines: counts.next()?,
        })
    }
}

/// An inventory signed by its node, so that a replica holder can neither alter nor forge it. It is
/// stored and forwarded as the signed bytes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedInventory {
    /// The node whose inventory it is.
    pub node: NodeId,
    /// The inventory's revision: the number of times that the node's agent has started, and a
    /// counter within that run.
    pub edition: (u64, u64),
    /// The hash of the inventory ([`Inventory::digest`]).
    pub digest: u64,
    /// The signing time according to the signing node's clock, in milliseconds since the Unix
    /// epoch.
    pub at_ms: u64,
    bytes: ByteBuf,
    signature: ByteArray<SIGNATURE_LEN>,
}

impl SignedInventory {
    /// Signs this node's own inventory.
    pub fn new(
        key: &Keypair,
        datacenter: DataCenterId,
        revision: (u64, u64),
        at_ms: u64,
        inventory: &Inventory,
    ) -> Self {
        let bytes = codec::encode(inventory);
        let node = key.node_id();
        let digest = stable_hash(&bytes);
        let signature = [0; SIGNATURE_LEN].into();
        let mut signed =
            Self { node, edition: revision, digest, at_ms, bytes: bytes.into(), signature };
        signed.signature = key.sign(Domain::Guests, &signed.signed_payload(datacenter)).into();
        signed
    }

    /// Verifies and decodes the inventory. Returns `None` unless its node signed it for this
    /// cluster.
    pub fn open(&self, datacenter: DataCenterId) -> Option<Inventory> {
        self.node.verify(Domain::Guests, &self.signed_payload(datacenter), &self.signature).ok()?;
        let inventory = codec::decode(&self.bytes, StreamKind::Guests.frame_bytes_max());
        inventory.ok().map(Inventory::bounded)
    }

    /// Returns the size of the encoded inventory, in bytes.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn signed_payload(&self, datacenter: DataCenterId) -> Vec<u8> {
        codec::encode(&(datacenter, self.edition, self.digest, self.at_ms, &self.bytes))
    }
}
