//! All guests of one node: whole, in short, as a difference, and signed for its keepers.

use peerage_cluster::wire::StreamKind;
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteArray, ByteBuf};

use super::engine::{Engine, Health, Source, SourceStatus};
use super::guest::{Guest, GuestKey, Kind, State, hash, mac, tame};

/// How many guests one node lists.
pub const GUESTS_MAX: usize = 2_000;

/// How many sources one node lists, and how many of its own MAC addresses.
pub(super) const SOURCES_MAX: usize = 48;
const MACS_MAX: usize = 32;

/// How long the words about a source may be, in bytes.
const WHY_BYTES_MAX: usize = 400;

/// All guests of one node, and how its engines answer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The guests, in the order of their engines and keys. No two have the same.
    pub guests: Vec<Guest>,
    /// The engines that were found.
    pub sources: Vec<SourceStatus>,
    /// The MAC addresses of the host. They tell whether it is itself a guest of another node.
    pub macs: Vec<String>,
    /// The [`machine_mark`](super::machine_mark) of the host, for the same.
    pub machine: Option<u64>,
}

/// What makes one [`Inventory`] of an earlier one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delta {
    /// The guests that are new, or differ.
    changed: Vec<Guest>,
    /// The guests that are gone.
    gone: Vec<GuestKey>,
    /// All the rest, without guests, where it differs.
    rest: Option<Inventory>,
}

impl Inventory {
    /// The same in its order and within all bounds.
    #[must_use]
    pub fn bounded(mut self) -> Self {
        self.guests.truncate(GUESTS_MAX);
        self.guests = self.guests.into_iter().map(Guest::bounded).collect();
        self.guests.sort_by(|a, b| order(a).cmp(&order(b)));
        self.guests.dedup_by(|a, b| order(a) == order(b));
        self.guests.shrink_to_fit();
        self.sources.truncate(SOURCES_MAX);
        self.sources.shrink_to_fit();
        self.sources.iter_mut().for_each(|status| tame(&mut status.why, WHY_BYTES_MAX));
        self.macs = self.macs.iter().filter_map(|text| mac(text)).take(MACS_MAX).collect();
        self
    }

    /// The place of a guest among [`guests`](Self::guests).
    pub fn position(&self, engine: Engine, key: &str) -> Option<usize> {
        self.guests.binary_search_by(|guest| order(guest).cmp(&(engine, key))).ok()
    }

    /// The guest with this key.
    pub fn guest(&self, key: &GuestKey) -> Option<&Guest> {
        Some(&self.guests[self.position(key.engine, &key.key)?])
    }

    /// How a source stands.
    pub fn status(&self, source: Source) -> Option<&SourceStatus> {
        self.sources.iter().find(|status| status.source == source)
    }

    /// Each guest with the time at which it was last known to be so, for the next start of the agent.
    pub fn last_known(&self, now_ms: u64) -> Vec<(Guest, u64)> {
        let true_ms = |guest: &Guest| {
            self.status(guest.source()).and_then(|it| it.known_ms).unwrap_or(now_ms)
        };
        self.guests.iter().map(|guest| (guest.clone(), true_ms(guest))).collect()
    }

    /// A number that differs when the inventory does. Only its own node computes it: another version would leave out
    /// the fields that it does not know.
    pub fn digest(&self) -> u64 {
        hash(&codec::encode(self))
    }

    /// Its numbers.
    pub fn summary(&self) -> Summary {
        let count = |is: fn(&Guest) -> bool| self.guests.iter().filter(|it| is(it)).count() as u32;
        let unwell = self.sources.iter().filter(|status| status.health != Health::Ok);
        Summary {
            digest: self.digest(),
            vms: count(|guest| guest.kind == Kind::Vm),
            containers: count(|guest| guest.kind == Kind::Container),
            running: count(|guest| guest.state == State::Running),
            crashed: count(|guest| guest.state == State::Crashed),
            unwell_engines: unwell.count() as u32,
        }
    }

    /// What makes this inventory of an earlier one.
    pub fn since(&self, before: &Self) -> Delta {
        let of = |inventory: &Self, guest: &Guest| inventory.position(guest.engine, guest.key());
        let is_same =
            |guest: &Guest| of(before, guest).is_some_and(|at| before.guests[at] == *guest);
        let gone = before.guests.iter().filter(|guest| of(self, guest).is_none());
        Delta {
            changed: self.guests.iter().filter(|guest| !is_same(guest)).cloned().collect(),
            gone: gone.map(Guest::full_key).collect(),
            rest: Some(self.rest()).filter(|rest| *rest != before.rest()),
        }
    }

    /// The inventory after a delta: `later.since(earlier)` makes `later` of `earlier`.
    #[must_use]
    pub fn after(&self, Delta { mut changed, gone, rest }: Delta) -> Self {
        let mut stays = vec![true; self.guests.len()];
        let changed_at =
            changed.iter().filter_map(|guest| self.position(guest.engine, guest.key()));
        for at in gone.iter().filter_map(|it| self.position(it.engine, &it.key)).chain(changed_at) {
            stays[at] = false;
        }
        let kept = self.guests.iter().zip(stays).filter(|(_, stays)| *stays);
        changed.extend(kept.map(|(guest, _)| guest.clone()));
        Self { guests: changed, ..rest.unwrap_or_else(|| self.rest()) }.bounded()
    }

    fn rest(&self) -> Self {
        let (sources, macs) = (self.sources.clone(), self.macs.clone());
        Self { guests: Vec::new(), sources, macs, machine: self.machine }
    }
}

fn order(guest: &Guest) -> (Engine, &str) {
    (guest.engine, guest.key())
}

/// The guests of a node in numbers. It travels as a vital.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Summary {
    /// As [`Inventory::digest`].
    #[serde(skip)]
    pub digest: u64,
    /// How many VMs it has.
    pub vms: u32,
    /// How many containers it has.
    pub containers: u32,
    /// How many guests run.
    pub running: u32,
    /// How many guests have crashed.
    pub crashed: u32,
    /// How many of its engines are not ok.
    pub unwell_engines: u32,
}

impl Summary {
    /// The text of the vital.
    pub fn write(&self) -> String {
        let Self { digest, vms, containers, running, crashed, unwell_engines } = self;
        format!("{digest:x} {vms} {containers} {running} {crashed} {unwell_engines}")
    }

    /// Reads the text of the vital. What a newer version adds at its end is skipped.
    pub fn read(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let digest = u64::from_str_radix(words.next()?, 16).ok()?;
        let mut next = || words.next()?.parse::<u16>().ok().map(u32::from);
        let (vms, containers, running) = (next()?, next()?, next()?);
        Some(Self { digest, vms, containers, running, crashed: next()?, unwell_engines: next()? })
    }
}

/// An inventory with the signature of its node, so that a keeper can neither change it nor make one up. It is kept and
/// passed on as the bytes that were signed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed {
    /// The node whose inventory it is.
    pub node: NodeId,
    /// Which of two is the later: the boot number of the node, and a count within that start.
    pub edition: (u64, u64),
    /// As [`Inventory::digest`].
    pub digest: u64,
    /// When it was signed, by the clock of its node, in milliseconds since 1970.
    pub at_ms: u64,
    bytes: ByteBuf,
    signature: ByteArray<SIGNATURE_LEN>,
}

impl Signed {
    /// Signs this node's own inventory.
    pub fn new(
        key: &Keypair,
        datacenter: DataCenterId,
        edition: (u64, u64),
        at_ms: u64,
        inventory: &Inventory,
    ) -> Self {
        let bytes = codec::encode(inventory);
        let (node, digest, signature) = (key.node_id(), hash(&bytes), [0; SIGNATURE_LEN].into());
        let mut signed = Self { node, edition, digest, at_ms, bytes: bytes.into(), signature };
        signed.signature = key.sign(Domain::Guests, &signed.covered(datacenter)).into();
        signed
    }

    /// The inventory; `None` unless its node signed it for this Data Center.
    pub fn open(&self, datacenter: DataCenterId) -> Option<Inventory> {
        self.node.verify(Domain::Guests, &self.covered(datacenter), &self.signature).ok()?;
        let read = codec::decode(&self.bytes, StreamKind::Guests.frame_bytes_max());
        read.ok().map(Inventory::bounded)
    }

    /// How large the inventory is.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len()
    }

    fn covered(&self, datacenter: DataCenterId) -> Vec<u8> {
        codec::encode(&(datacenter, self.edition, self.digest, self.at_ms, &self.bytes))
    }
}
