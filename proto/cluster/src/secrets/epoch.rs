//! Key epochs in the replica: `@epoch/<id>`, with one field `key:<node id>` for each node that has
//! the key.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::epoch::{KEY, ROOT, epoch_key, epoch_path, key_field};
use peerage_crdt::{Document, Edit, Field, Path, Replica};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::sealing::{EpochId, EpochKey, SealingId, SecretLocation, epoch_of};
use rand::CryptoRng;
use serde_json::Value;

use crate::roster::Roster;

/// The epoch record field that counts the leaves and removals known to the epoch's creator.
const ENDED: &str = "ended";

/// If there are more key epochs than this, only those that encrypt a stored value are considered.
/// This bounds the work, because a member can create any number of epochs.
const EPOCH_FILTER_THRESHOLD: usize = 16;

/// Counts ended memberships, including those of nodes that rejoined. The count never decreases.
fn count_ended_memberships(roster: &Roster) -> u64 {
    let ended =
        roster.all().map(|member| member.memberships_before() + usize::from(!member.is_current()));
    ended.sum::<usize>() as u64
}

/// Whether `path` is an epoch record.
pub fn is_epoch(path: &Path) -> bool {
    path.as_str().starts_with(ROOT)
}

/// A view of one epoch record.
struct Epoch<'r> {
    id: EpochId,
    document: &'r Document,
}

impl Epoch<'_> {
    /// Returns the current and former members that might know the epoch's key: those it was
    /// encrypted for, and those that encrypted it. The record's whole retained history is searched,
    /// so a node cannot hide by overwriting a change.
    fn key_holders(&self, roster: &Roster) -> BTreeSet<NodeId> {
        let named = self.document.history().flat_map(|(change, _)| change.set.keys());
        let named = named.filter_map(|field| field.as_str().strip_prefix(KEY)?.parse().ok());
        let nodes = named.chain(self.document.history().map(|(change, _)| change.dot.writer.node));
        nodes.filter(|node| roster.member(node).is_some()).collect()
    }

    /// Whether the epoch may seal new secrets: its creator knew of all former members, and none of
    /// them had the key.
    fn is_safe_for_new_secrets(&self, replica: &Replica, roster: &Roster) -> bool {
        let me = replica.node_id();
        let Some(creation) = self.document.siblings(ENDED).last() else { return false };
        let creator = creation.dot.writer.node;
        let ended_at_creation = creation.set.get(ENDED).and_then(Value::as_u64);
        let is_creator_trusted = creator == me || is_trusted(roster, &creator);
        is_creator_trusted
            && ended_at_creation.is_some_and(|ended| ended >= count_ended_memberships(roster))
            && self.key_holders(roster).iter().all(|node| *node == me || is_trusted(roster, node))
    }

    fn has_key_for(&self, node: &NodeId) -> bool {
        self.document.value(key_field(node).as_str()).is_some()
    }

    /// Returns the key, if it was wrapped for this node.
    fn key(&self, replica: &Replica) -> Option<EpochKey> {
        epoch_key(replica, &self.id, self.document)
    }
}

fn epochs(replica: &Replica) -> impl Iterator<Item = Epoch<'_>> {
    replica.stored_documents(ROOT).filter_map(|(path, document)| {
        Some(Epoch { id: path.as_str().strip_prefix(ROOT)?.parse().ok()?, document })
    })
}

/// Whether a node is allowed to receive epoch keys: it is a current member, and is not awaiting
/// acceptance after joining beyond an invitation's use limit.
fn is_trusted(roster: &Roster, node: &NodeId) -> bool {
    roster
        .member(node)
        .is_some_and(|member| member.is_current() && roster.why_unaccepted(member).is_none())
}

/// Encrypts secret values. Creates a new key epoch if no existing key is safe to use.
pub struct Sealer<'r> {
    replica: &'r Replica,
    roster: &'r Roster,
    key: Option<EpochKey>,
    new_epoch: Option<(Path, Edit)>,
}

impl<'r> Sealer<'r> {
    /// Creates a sealer for one commit.
    pub fn new(replica: &'r Replica, roster: &'r Roster) -> Self {
        Self { replica, roster, key: None, new_epoch: None }
    }

    /// Encrypts `value` and binds it to `path` and `field`. A value that a former member knows keeps its
    /// old ciphertext, so that it stays in [`exposed_secrets`].
    pub fn seal(
        &mut self,
        path: &Path,
        field: &Field,
        value: &Value,
        rng: &mut impl CryptoRng,
    ) -> Value {
        match self.exposed_ciphertext(path, field, value) {
            Some(sealed) => sealed.clone(),
            None => self.seal_with_current_key(path, field, value, rng),
        }
    }

    /// Like [`Self::seal`], but the result never shows whether the value was stored before.
    pub fn seal_with_current_key(
        &mut self,
        path: &Path,
        field: &Field,
        value: &Value,
        rng: &mut impl CryptoRng,
    ) -> Value {
        let existing = self.key.take().or_else(|| self.current_key());
        let key = existing.unwrap_or_else(|| self.create_epoch(rng));
        let location = SecretLocation {
            datacenter: self.replica.datacenter(),
            path: path.as_str(),
            field: field.as_str(),
        };
        let sealed = key.seal(location, value, rng);
        self.key = Some(key);
        sealed
    }

    /// Returns the newly created epoch, if any. It must be written in the same commit.
    pub fn into_new_epoch(self) -> Option<(Path, Edit)> {
        self.new_epoch
    }

    fn exposed_ciphertext(&self, path: &Path, field: &Field, value: &Value) -> Option<&'r Value> {
        let Self { replica, roster, .. } = *self;
        let stored =
            replica.document(path)?.history().filter_map(|(change, _)| change.set.get(field));
        let mut exposed = stored.filter(|sealed| {
            let epoch =
                epoch_of(sealed).and_then(|id| epochs(replica).find(|epoch| epoch.id == id));
            epoch.is_some_and(|epoch| {
                epoch.key_holders(roster).iter().any(|node| !roster.is_current(node))
            })
        });
        exposed.find(|sealed| replica.open(path, field, sealed).as_ref() == Ok(value))
    }

    fn current_key(&self) -> Option<EpochKey> {
        epochs(self.replica)
            .filter(|epoch| epoch.is_safe_for_new_secrets(self.replica, self.roster))
            .find_map(|epoch| epoch.key(self.replica))
    }

    fn create_epoch(&mut self, rng: &mut impl CryptoRng) -> EpochKey {
        let key = EpochKey::random(rng);
        let me = self.replica.node_id();
        let own_key = self.replica.keyring().own().public();
        let others = self.roster.others(me).filter(|node| is_trusted(self.roster, node));
        let others = others.filter_map(|node| Some((node, self.roster.member(&node)?.sealing?)));
        let mut edit = Edit::default();
        let ended_field = ENDED.parse().expect("a word is the name of a field");
        edit.set.insert(ended_field, count_ended_memberships(self.roster).into());
        for (node, public_key) in [(me, own_key)].into_iter().chain(others) {
            let wrap = key.wrap_for_node(self.replica.datacenter(), &node, &public_key, rng);
            edit.set.extend(wrap.map(|wrap| (key_field(&node), wrap.into())));
        }
        self.new_epoch = Some((epoch_path(&key.id()), edit));
        key
    }
}

/// An epoch key that a member lacks and that this node can wrap for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wrap {
    /// The epoch.
    pub epoch: EpochId,
    /// The member.
    pub node: NodeId,
}

/// A fingerprint of the epoch records, for detecting changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Epochs(BTreeMap<Path, String>);

impl Epochs {
    /// Builds the fingerprint from a replica.
    pub fn of(replica: &Replica) -> Self {
        let records = replica.stored_documents(ROOT);
        Self(records.map(|(path, document)| (path.clone(), document.tag())).collect())
    }

    /// Returns the fingerprint updated for changes at these paths.
    #[must_use]
    pub fn with_changes<'p>(
        &self,
        replica: &Replica,
        changed: impl Iterator<Item = &'p Path>,
    ) -> Self {
        let mut epochs = self.clone();
        for path in changed {
            match replica.document(path) {
                Some(document) => epochs.0.insert(path.clone(), document.tag()),
                None => epochs.0.remove(path),
            };
        }
        epochs
    }
}

/// Whether there are secrets, so that members need keys.
pub fn has_secrets(replica: &Replica) -> bool {
    epochs(replica).next().is_some() || replica.documents(Path::CERT_RECORDS).next().is_some()
}

/// Returns the epochs whose keys members need.
fn needed_epochs(replica: &Replica) -> Vec<Epoch<'_>> {
    let mut needed: Vec<Epoch<'_>> = epochs(replica).collect();
    if needed.len() > EPOCH_FILTER_THRESHOLD {
        // The empty prefix selects the settings, and `@` the system records.
        let documents = replica.documents("").chain(replica.documents("@"));
        let values = documents.flat_map(|(_, document)| document.fields());
        let used: BTreeSet<EpochId> = values.filter_map(|(_, value, _)| epoch_of(value)).collect();
        needed.retain(|epoch| used.contains(&epoch.id));
    }
    needed
}

/// Returns the keys that this node has and other members lack, each with its current holders.
pub fn missing_keys(replica: &Replica, roster: &Roster) -> Vec<(Wrap, BTreeSet<NodeId>)> {
    let mut missing = Vec::new();
    for epoch in needed_epochs(replica) {
        let lacking = roster.current().filter(|member| {
            member.sealing.is_some()
                && !epoch.has_key_for(&member.id)
                && is_trusted(roster, &member.id)
        });
        let lacking: Vec<NodeId> = lacking.map(|member| member.id).collect();
        if lacking.is_empty() || epoch.key(replica).is_none() {
            continue;
        }
        let holders = epoch.key_holders(roster);
        for node in lacking {
            missing.push((Wrap { epoch: epoch.id, node }, holders.clone()));
        }
    }
    missing
}

/// A job that encrypts (wraps) an epoch key for one member. Wrapping is slow, so the job holds its
/// inputs and runs without access to the replica.
#[derive(Debug)]
pub struct KeyWrapJob {
    datacenter: DataCenterId,
    key: EpochKey,
    node: NodeId,
    recipient_key: SealingId,
}

impl KeyWrapJob {
    /// Wraps the key and returns the path, field and value to write. `None` if the member's
    /// published key is invalid.
    pub fn wrap_key(&self, rng: &mut impl CryptoRng) -> Option<(Path, Field, Value)> {
        let wrap = self.key.wrap_for_node(self.datacenter, &self.node, &self.recipient_key, rng)?;
        Some((epoch_path(&self.key.id()), key_field(&self.node), wrap.into()))
    }
}

/// Prepares the jobs that wrap the given missing keys.
pub fn prepare_wrap_jobs(
    replica: &Replica,
    roster: &Roster,
    wraps: &BTreeSet<Wrap>,
) -> Vec<KeyWrapJob> {
    let datacenter = replica.datacenter();
    let jobs = wraps.iter().filter_map(|Wrap { epoch: id, node }| {
        let epoch = Epoch { id: *id, document: replica.document(&epoch_path(id))? };
        if !is_trusted(roster, node) {
            return None;
        }
        let recipient_key = roster.member(node)?.sealing?;
        Some(KeyWrapJob { datacenter, key: epoch.key(replica)?, node: *node, recipient_key })
    });
    jobs.collect()
}

/// Returns edits that repair this node's wrapped keys after another member overwrote them. A key is
/// rewritten if it is still known; otherwise the bad value is removed so that other members wrap it
/// again.
pub fn repair_own_keys(replica: &Replica, rng: &mut impl CryptoRng) -> Vec<(Path, Edit)> {
    let me = replica.node_id();
    let ring = replica.keyring();
    let datacenter = replica.datacenter();
    let field = key_field(&me);
    let mut edits = Vec::new();
    for epoch in needed_epochs(replica) {
        let Some(stored) = epoch.document.value(field.as_str()) else { continue };
        if let Some(wrap) = stored.as_str()
            && ring.is_valid_wrap(&epoch.id, wrap, || {
                ring.own().unwrap_epoch_key(datacenter, &me, &epoch.id, wrap).is_some()
            })
        {
            continue;
        }
        let mut edit = Edit::default();
        let known_key = epoch.key(replica);
        match known_key
            .and_then(|key| key.wrap_for_node(datacenter, &me, &ring.own().public(), rng))
        {
            Some(wrap) => drop(edit.set.insert(field.clone(), wrap.into())),
            None => drop(edit.unset.insert(field.clone())),
        }
        edits.push((epoch_path(&epoch.id), edit));
    }
    edits
}

/// Returns whether a sealed value has a key that no former or unaccepted member knows.
pub fn has_safe_key(replica: &Replica, roster: &Roster, sealed: &Value) -> bool {
    let id = epoch_of(sealed);
    epochs(replica)
        .any(|epoch| Some(epoch.id) == id && epoch.is_safe_for_new_secrets(replica, roster))
}

/// A secret that must be replaced.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecretExposure {
    /// The document.
    pub path: Path,
    /// The field.
    pub field: Field,
    /// The former members that could read the secret. Empty if the secret is listed because no
    /// member can decrypt it.
    pub to: Vec<NodeId>,
}

/// Returns the secrets that former members know, and those that no member can decrypt.
pub fn exposed_secrets(replica: &Replica, roster: &Roster) -> Vec<SecretExposure> {
    // For each epoch that a current member can decrypt, the former members that can too.
    let mut former_holders = BTreeMap::new();
    for epoch in epochs(replica) {
        let (current, former): (Vec<_>, Vec<_>) =
            epoch.key_holders(roster).into_iter().partition(|node| roster.is_current(node));
        if !current.is_empty() {
            former_holders.insert(epoch.id, former);
        }
    }

    let mut exposed = Vec::new();
    // Secrets are stored in the settings, user records (TOTP keys), realms and the backup schedule.
    let prefixes = ["", "@access/user/", "@access/realm/", "@backup/"];
    for (path, document) in prefixes.into_iter().flat_map(|prefix| replica.documents(prefix)) {
        for (field, value, _) in document.fields() {
            let Some(id) = epoch_of(value) else { continue };
            let to = match former_holders.get(&id) {
                Some(former) if former.is_empty() => continue,
                Some(former) => former.clone(),
                None => Vec::new(),
            };
            exposed.push(SecretExposure { path: path.clone(), field: field.clone(), to });
        }
    }
    exposed
}
