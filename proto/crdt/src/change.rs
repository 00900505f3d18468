//! A change: one signed write to one document, and the unit of storage, replication and history.
//!
//! The signed bytes are preserved exactly, so fields added by a newer version pass through older
//! nodes intact. The wire and disk format is `version (1 byte) | signature (66 bytes or more, see
//! [`signing`]) | body length (4 bytes, big-endian) | body (MessagePack) | values (MessagePack)`.
//!
//! The signature covers the change's dot and the SHA-256 of its body. A value larger than
//! [`INLINE_BYTES_MAX`] is *detached*: it follows the body, which contains only its SHA-256. Once
//! superseded, such a value can be dropped without invalidating the signature. A change with an
//! omitted value is *abridged*.
//!
//! Each change includes the hash of its writer's previous change. If a writer uses one sequence
//! number twice (equivocation), this hash chain exposes it at the next change.
//!
//! In memory a change is kept only in decoded form and is re-encoded on demand. The original bytes
//! are also kept only if re-encoding would not reproduce them.

mod commit_confirm;
mod equivocation_proof;
mod format_0;
mod peek;
mod signing;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::{fmt, mem};

use peerage_types::codec::{self, DecodeError};
use peerage_types::hash::sha256;
use peerage_types::id::DataCenterId;
use peerage_types::identity::{Keypair, SIGNATURE_LEN, SignatureError};
use peerage_types::time::Hlc;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::{ByteArray, ByteBuf, Bytes};
use serde_json::Value;

use super::FIELDS_MAX;
use super::commit::CommitRange;
use super::intern::InternCache;
use super::path::{Field, Path};
use super::small_map::{SmallMap, SmallSet};
use super::vector::{Dot, SEQ_MAX, Writer};

pub use commit_confirm::{PendingConfirm, TRIAL_MAX};
pub(super) use equivocation_proof::{EQUIVOCATION_FIELD, QUOTED_FIELD};
pub use peek::UnverifiedHeader;
pub(super) use signing::SIGNATURE_BATCH_MAX;
pub use signing::SignatureCache;
use signing::{Hash, PATH_BYTES_MAX, Signature};

/// The envelope format version. Other versions are rejected, because their signatures cannot be
/// verified.
const VERSION: u8 = 1;

/// Maximum size of a change, including its envelope. One change can write a whole document
/// ([`super::DOCUMENT_BYTES_MAX`]); the rest is for names, dots and hashes.
pub const CHANGE_BYTES_MAX: usize = super::DOCUMENT_BYTES_MAX + 512 * 1024;

/// Maximum encoded size of a change in bytes, including the Merkle audit path that links it to a
/// batch signature.
pub(super) const ENCODED_BYTES_MAX: usize = CHANGE_BYTES_MAX + 256;

/// Maximum size of a change to a member, invitation or cluster record. Members exchange such
/// changes as proof when they connect.
pub const RECORD_CHANGE_BYTES_MAX: usize = 8 * 1024;

/// Maximum number of other changes that one change may reference as seen.
pub const REFERENCES_MAX: usize = 16_384;

/// Maximum number of other changes that a change to a member, invitation or cluster record can
/// reference.
pub const RECORD_REFERENCES_MAX: usize = 64;

/// Maximum MessagePack size, in bytes, of a value stored inline in the signed body. A larger value
/// is stored after the body, which then contains only its 32-byte hash.
pub const INLINE_BYTES_MAX: usize = 64;

/// A reference to a large value that is stored after the body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct DetachedValue {
    /// The SHA-256 of the value's MessagePack encoding.
    hash: ByteArray<32>,
    /// Bytes saved by omitting the value; 0 if it is already omitted.
    #[serde(skip)]
    omittable_bytes: usize,
}

impl DetachedValue {
    fn from_encoded(value: &[u8]) -> Self {
        Self { hash: value_hash(value), omittable_bytes: bytes_saved_by_omitting(value.len()) }
    }
}

/// The last millisecond of the year 9999. No correct clock shows a later time.
pub(super) const WALL_MS_MAX: u64 = 253_402_300_799_999;

/// A total order of changes: by time, with the dot as a tie-breaker. Stamps are unique, whatever
/// times the writers claim.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// The hybrid logical time.
    pub at: Hlc,
    /// The writer and sequence number.
    pub dot: Dot,
}

impl fmt::Display for Stamp {
    /// Formats the stamp as history shows it and `revert` accepts it: the time, then the leading
    /// digits of the node and incarnation. This distinguishes the changes of one document, but
    /// cannot be parsed back into a stamp.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Writer { node, incarnation } = self.dot.writer;
        write!(f, "{:016x}-{}{:04x}", self.at.0, node.short(), incarnation >> 48)
    }
}

impl fmt::Debug for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}@{:?}", self.at, self.dot)
    }
}

/// The user who requested a change, and the interface that they used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Actor {
    /// A user of the host or of the cluster, such as `root`.
    pub who: String,
    /// The interface, such as `socket`, `join` or `agent`.
    pub via: String,
}

thread_local! {
    /// Interning cache, because many changes have the same actor.
    static ACTORS: RefCell<InternCache<Arc<Actor>>> = const { RefCell::new(InternCache::new()) };
}

impl Actor {
    /// Returns the actor for changes that the agent makes on its own.
    pub fn agent() -> Self {
        Self { who: "peerage".into(), via: "agent".into() }
    }

    /// Interns the actor, so that consecutive changes share one allocation.
    pub(super) fn intern(self) -> Arc<Self> {
        ACTORS.with_borrow_mut(|actors| {
            actors.get_or_insert(|cached| **cached == self, || Arc::new(self.clone()))
        })
    }
}

/// The hash of a change: the first 16 bytes of the SHA-256 of its body. Finding a collision takes
/// about 2^64 attempts.
pub type ChangeHash = ByteArray<16>;

/// The content of a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Change {
    /// The cluster that the change belongs to. Other clusters reject it.
    #[serde(rename = "dc")]
    pub datacenter: DataCenterId,
    /// The writer and sequence number.
    pub dot: Dot,
    /// The [hash](SignedChange::hash) of the writer's previous change; `None` for its first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<ChangeHash>,
    /// The hybrid logical time at which the change was made.
    pub at: Hlc,
    /// The document that the change writes to.
    pub path: Path,
    /// The fields that the change sets. A field is missing here if its superseded value was dropped
    /// from this copy. Only small values are serialized in the body.
    #[serde(
        default,
        skip_serializing_if = "has_no_inline_values",
        serialize_with = "serialize_inline_values"
    )]
    pub set: SmallMap<Field, Value>,
    /// Hashes of the large values that are stored after the signed body. A hash stays even if its
    /// value was dropped.
    #[serde(rename = "apart", default, skip_serializing_if = "SmallMap::is_empty")]
    pub(super) detached: SmallMap<Field, DetachedValue>,
    /// The fields that the change deletes.
    #[serde(default, skip_serializing_if = "SmallSet::is_empty")]
    pub unset: SmallSet<Field>,
    /// Whether the change removes the document. A removal deletes every write that its writer had
    /// seen, and any concurrent write that is not newer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub remove: bool,
    /// The causal context: for each touched field, the changes that this one supersedes. Only the
    /// latest change of each writer is listed, which implies that writer's earlier ones. Any other
    /// change is concurrent and remains as a conflict.
    #[serde(default, skip_serializing_if = "SmallMap::is_empty")]
    pub based_on: SmallMap<Field, Box<[Dot]>>,
    /// The removals of this document that the change's writer had seen. Only the latest removal by
    /// each writer is listed.
    #[serde(default, skip_serializing_if = "<[Dot]>::is_empty")]
    pub removals_seen: Box<[Dot]>,
    /// If this change is a removal: the earlier removals that it replaces, listing the latest by
    /// each writer. `None` means the same list as `removals_seen`.
    ///
    /// The lists differ if the writer learned of a removal only indirectly, through a later write.
    /// The writer then does not know what that removal deleted, and cannot replace it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takes_over: Option<Box<[Dot]>>,
    /// The range of the writer's changes that were committed together with this one; `None` for a
    /// standalone change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<CommitRange>,
    /// For a trial (confirmed commit): when the change reverts, and to which values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trial: Option<Box<PendingConfirm>>,
    /// The user who requested the change.
    #[serde(serialize_with = "serialize_actor", deserialize_with = "deserialize_interned_actor")]
    pub actor: Arc<Actor>,
}

fn serialize_actor<S: Serializer>(actor: &Arc<Actor>, serializer: S) -> Result<S::Ok, S::Error> {
    actor.as_ref().serialize(serializer)
}

fn deserialize_interned_actor<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Arc<Actor>, D::Error> {
    Actor::deserialize(deserializer).map(Actor::intern)
}

/// Returns whether a value is small enough to be stored inline in the body.
fn is_inline_value(value: &Value) -> bool {
    value.as_str().is_none_or(|text| text.len() < INLINE_BYTES_MAX)
        && codec::fits(value, &mut [0; INLINE_BYTES_MAX])
}

fn has_no_inline_values(set: &SmallMap<Field, Value>) -> bool {
    !set.values().any(is_inline_value)
}

fn serialize_inline_values<S: Serializer>(
    set: &SmallMap<Field, Value>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let small: Vec<_> = set.iter().filter(|(_, value)| is_inline_value(value)).collect();
    serializer.collect_map(small)
}

/// The only field of a member, invitation or cluster record that may be unset. Otherwise one member
/// could expel another by unsetting its admission, without a visible removal.
const UNSETTABLE_FIELD: &str = "seen";

/// Returns whether changes to this document are limited by [`RECORD_CHANGE_BYTES_MAX`].
pub(super) fn is_small_record(path: &Path) -> bool {
    ["@member/", "@invite/", "@datacenter"].iter().any(|kind| path.as_str().starts_with(kind))
}

/// Returns how many other changes a change to this document may reference.
pub(super) fn max_references(path: &Path) -> usize {
    if is_small_record(path) { RECORD_REFERENCES_MAX } else { REFERENCES_MAX }
}

impl Change {
    /// Returns the change's time and dot.
    pub fn stamp(&self) -> Stamp {
        Stamp { at: self.at, dot: self.dot }
    }

    /// Returns the fields whose values this abridged copy omits.
    pub fn omitted_fields(&self) -> impl Iterator<Item = &Field> {
        self.detached.keys().filter(|field| !self.set.contains_key(*field))
    }

    /// Returns whether this copy omits any value.
    pub(super) fn is_abridged(&self) -> bool {
        self.omitted_fields().next().is_some()
    }

    /// Returns the earlier removals that this removal replaces; see [`Self::takes_over`].
    pub(super) fn replaced_removals(&self) -> &[Dot] {
        self.takes_over.as_ref().unwrap_or(&self.removals_seen)
    }

    /// Returns the dots of all changes that this one references as seen.
    pub(super) fn references(&self) -> impl Iterator<Item = &Dot> {
        let removals = self.removals_seen.iter().chain(self.takes_over.iter().flatten());
        self.based_on.values().flatten().chain(removals)
    }

    /// Returns the fields that the change sets or unsets, including those with omitted values.
    pub fn touched_fields(&self) -> impl Iterator<Item = &Field> {
        self.set.keys().chain(&self.unset).chain(self.omitted_fields())
    }
}

/// The reason that bytes are not a valid change. The sender or the disk is at fault.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The envelope is truncated or has an unknown version.
    #[error("the data is not a replicated change in format version {VERSION}")]
    Envelope,
    /// The body cannot be decoded.
    #[error("the body of a change is {0}")]
    Body(#[from] DecodeError),
    /// The change is not signed by the node that it names as its writer.
    #[error(transparent)]
    Signature(#[from] SignatureError),
    /// The content is invalid, such as an impossible sequence number or time, or a value nested too
    /// deeply.
    #[error("invalid change: {0}")]
    Content(&'static str),
}

/// The dot, body hash and signature that are kept when a change is evicted. They prove that the
/// writer has written up to this sequence number.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedHead {
    /// The dot of the change.
    #[serde(rename = "d")]
    pub dot: Dot,
    /// The SHA-256 of the change's body.
    #[serde(rename = "h")]
    body: ByteArray<32>,
    #[serde(rename = "s")]
    signature: Signature,
}

impl SignedHead {
    /// Returns whether the writer's signature is valid for this cluster.
    pub fn is_signed(&self, datacenter: DataCenterId) -> bool {
        self.signature
            .verify_change(datacenter, &self.dot, &self.body, &mut SignatureCache::default())
            .is_ok()
    }

    /// Returns the [hash](SignedChange::hash) of the change.
    pub(super) fn hash(&self) -> ChangeHash {
        truncate_hash(&self.body)
    }

    /// Encodes the signed head.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a signed head.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes, SIGNED_HEAD_BYTES_MAX)
    }
}

/// Maximum size of an encoded signed head.
const SIGNED_HEAD_BYTES_MAX: usize = 512;

/// A change with a verified signature. Clones are cheap and share the content.
///
/// Local changes are signed shortly after they are written, in a batch (`sign_all`), and always
/// before their bytes are used.
#[derive(Clone)]
pub struct SignedChange(Arc<SignedChangeInner>);

struct SignedChangeInner {
    change: Change,
    /// The hash of the change's body.
    hash: Hash,
    signature: OnceLock<Signature>,
    /// The encoded size in bytes, without the signature's Merkle audit path.
    size: u32,
    /// The original encoding, kept only if a newer version wrote it and it cannot be reproduced
    /// from `change`.
    bytes: Option<Arc<[u8]>>,
    /// The change that is embedded in this one as evidence that its writer equivocated
    /// ([`equivocation_proof`]).
    quoted: Option<SignedChange>,
}

/// Batch-signs consecutive changes of one writer.
pub(super) fn sign_all(changes: &[SignedChange], key: &Keypair) {
    for batch in changes.chunks(SIGNATURE_BATCH_MAX) {
        let first = &batch[0];
        let bodies = Vec::from_iter(batch.iter().map(|change| change.0.hash));
        let signatures = Signature::sign_batch(key, first.datacenter, &first.dot, &bodies);
        for (change, signature) in batch.iter().zip(signatures) {
            // A change that is signed already keeps its signature.
            let _ = change.0.signature.set(signature);
        }
    }
}

/// Re-signs this node's changes with as few signatures as possible. A change is identified by its
/// body alone, so all nodes treat the old and new forms as the same change.
pub(super) fn sign_again_in_batches(changes: &[SignedChange], key: &Keypair) -> Vec<SignedChange> {
    let unsigned = changes.iter().map(|SignedChange(old)| {
        SignedChange(Arc::new(SignedChangeInner {
            change: old.change.clone(),
            hash: old.hash,
            signature: OnceLock::new(),
            size: old.size,
            bytes: old.bytes.clone(),
            quoted: old.quoted.clone(),
        }))
    });
    let changes: Vec<SignedChange> = unsigned.collect();
    for batch in changes.chunk_by(|a, b| a.dot.writer == b.dot.writer && a.dot.seq + 1 == b.dot.seq)
    {
        sign_all(batch, key);
    }
    changes
}

impl SignedChange {
    /// Wraps a new change, which must have all of its values. Sign it later with [`sign_all`].
    pub(super) fn unsigned(mut change: Change) -> Self {
        change.detached = change
            .set
            .iter()
            .filter(|(_, value)| !is_inline_value(value))
            .map(|(field, value)| {
                (field.clone(), DetachedValue::from_encoded(&codec::encode(value)))
            })
            .collect();
        let body = codec::encode(&change);
        let hash = body_hash(&body);
        let size = encoded_size(&body, &change);
        let signature = OnceLock::new();
        let quoted = change.decode_quoted_change();
        Self(Arc::new(SignedChangeInner { change, hash, signature, size, bytes: None, quoted }))
    }

    /// Signs a change, which must have all of its values. `key` must belong to the writer's node.
    #[cfg(test)]
    pub(super) fn sign(change: Change, key: &Keypair) -> Self {
        debug_assert_eq!(change.dot.writer.node, key.node_id());
        let change = Self::unsigned(change);
        sign_all(std::slice::from_ref(&change), key);
        change
    }

    /// Builds a change from the parts decoded from `bytes`: its envelope, detached values and body
    /// hash.
    fn from_parts(
        change: Change,
        envelope: Envelope,
        values: &[DetachedBytes],
        hash: Hash,
        bytes: &[u8],
    ) -> Self {
        // Fields unknown to this version count towards the size too.
        let size = encoded_size(envelope.body, &change);
        // Only the body and the values need to be compared, because the rest of the envelope has
        // only one valid encoding.
        let is_reproducible = codec::encodes_to(&change, envelope.body)
            && change.detached.keys().zip(values).all(|(field, encoded)| {
                match (change.set.get(field), encoded) {
                    (Some(value), Some(encoded)) => codec::encodes_to(value, encoded),
                    _ => true,
                }
            });
        let signature = OnceLock::from(envelope.signature);
        let bytes = if is_reproducible { None } else { Some(bytes.into()) };
        let quoted = change.decode_quoted_change();
        Self(Arc::new(SignedChangeInner { change, hash, signature, size, bytes, quoted }))
    }

    /// Decodes a change from an untrusted source, and verifies its signature and values. No input
    /// causes a panic.
    pub fn verify(bytes: Arc<[u8]>) -> Result<Self, ChangeError> {
        Self::verify_next(&bytes, &mut SignatureCache::default())
    }

    /// Like [`verify`](Self::verify), with a cache for changes that share a batch signature.
    pub fn verify_next(bytes: &[u8], cache: &mut SignatureCache) -> Result<Self, ChangeError> {
        let (envelope, values) = Envelope::split_from_values(bytes)?;
        let (change, values) = decode_parts(envelope.body, values)?;
        let hash = body_hash(envelope.body);
        envelope.signature.verify_change(change.datacenter, &change.dot, &hash, cache)?;

        for (detached, value) in change.detached.values().zip(&values) {
            if let Some(value) = value
                && detached.hash != value_hash(value)
            {
                return Err(ChangeError::Content(
                    "a replicated value does not match its signed hash",
                ));
            }
        }

        let change = Self::from_parts(change, envelope, &values, hash, bytes);
        change.check_limits()?;
        Ok(change)
    }

    /// Checks the limits that depend only on the change itself, and so are the same on every node.
    pub(super) fn check_limits(&self) -> Result<(), ChangeError> {
        check_well_formed(self)?;
        let is_record = is_small_record(&self.path);
        let size_max = match is_record {
            true if self.is_equivocation_evidence() => 2 * RECORD_CHANGE_BYTES_MAX,
            true => RECORD_CHANGE_BYTES_MAX,
            false => CHANGE_BYTES_MAX,
        };
        if self.size_bytes() > size_max {
            return Err(ChangeError::Content("it exceeds the size limit"));
        }
        if is_record
            && (self.remove || self.unset.iter().any(|field| field.as_str() != UNSETTABLE_FIELD))
        {
            return Err(ChangeError::Content(
                "the change tries to delete an internal record of the \
                 cluster, or one of its fields",
            ));
        }
        if self.references().count() > max_references(&self.path) {
            return Err(ChangeError::Content("the change depends on too many other changes"));
        }
        if self.set.len() > FIELDS_MAX {
            return Err(ChangeError::Content("it sets too many fields"));
        }
        if self.is_equivocation_evidence() && !self.has_valid_evidence() {
            return Err(ChangeError::Content("its proof of conflicting signatures is invalid"));
        }
        Ok(())
    }

    /// Decodes a change from local storage, which was verified before it was stored. Checks neither
    /// the signature nor the value hashes.
    pub fn decode_trusted(bytes: Arc<[u8]>) -> Result<Self, ChangeError> {
        let (envelope, values) = Envelope::split_from_values(&bytes)?;
        let (change, values) = decode_parts(envelope.body, values)?;
        let hash = body_hash(envelope.body);
        Ok(Self::from_parts(change, envelope, &values, hash, &bytes))
    }

    /// Returns an abridged copy that omits the values of `fields`. Inline values cannot be omitted.
    pub(super) fn without_values(&self, fields: &BTreeSet<Field>) -> Self {
        let bytes = self.bytes();
        let (envelope, values) = Envelope::split_from_values(&bytes).expect("it was read before");
        let (_, mut values) = decode_parts(envelope.body, values).expect("it was read before");
        for (field, value) in self.detached.keys().zip(&mut values) {
            if fields.contains(field) {
                *value = None;
            }
        }
        Self::decode_trusted(envelope.encode_with_values(&values).into())
            .expect("any of the values can be left out")
    }

    /// Returns the change that is embedded in this one as evidence that its writer equivocated.
    pub(super) fn quoted_change(&self) -> Option<&Self> {
        self.0.quoted.as_ref()
    }

    /// Returns the hash by which the writer's next change refers to this one.
    pub fn hash(&self) -> ChangeHash {
        truncate_hash(&self.0.hash)
    }

    /// Returns a 64-bit content hash. The sum of such hashes identifies a set of changes,
    /// regardless of the order of insertions and removals.
    pub(super) fn fingerprint(&self) -> u64 {
        u64::from_be_bytes(*self.0.hash.first_chunk().expect("it has 32 bytes"))
    }

    /// Like [`fingerprint`](Self::fingerprint), but salted, so that an attacker who does not know the salt cannot
    /// construct a collision.
    pub(super) fn salted_fingerprint(&self, salt: u64) -> u64 {
        let hash = sha256(&[&salt.to_be_bytes(), &*self.hash()]);
        u64::from_be_bytes(*hash.first_chunk().expect("it has 32 bytes"))
    }

    /// Returns this change's dot, body hash and signature, which are kept as proof when the change
    /// is evicted.
    pub(super) fn signed_head(&self) -> SignedHead {
        let signature = self.signature().clone();
        SignedHead { dot: self.dot, body: ByteArray::new(self.0.hash), signature }
    }

    fn signature(&self) -> &Signature {
        self.0.signature.get().expect("it is signed before anybody gets its bytes")
    }

    /// Returns whether both are the same change, even if one copy omits superseded values.
    pub(super) fn is_same_change(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.dot == other.dot && self.hash() == other.hash()
    }

    /// Returns the bytes saved by omitting a field's value, or 0 if it cannot be omitted.
    pub fn omittable_bytes(&self, field: &Field) -> usize {
        self.detached.get(field).map_or(0, |value| value.omittable_bytes)
    }

    /// Returns the wire and disk encoding. Each call encodes the change again.
    ///
    /// # Panics
    /// If the change is local and not signed yet; see `sign_all`.
    pub fn bytes(&self) -> Arc<[u8]> {
        self.0.bytes.clone().unwrap_or_else(|| self.encoded().into())
    }

    /// Like [`bytes`](Self::bytes), but returns a `Vec` for embedding in a larger message.
    pub fn encoded(&self) -> Vec<u8> {
        if let Some(bytes) = &self.0.bytes {
            return bytes.to_vec();
        }
        let mut bytes = Vec::with_capacity(self.size_bytes() + PATH_BYTES_MAX);
        append_encoded_change(
            &mut bytes,
            self.signature(),
            |bytes| codec::append(bytes, &self.0.change),
            &encode_detached_values(self),
        );
        bytes
    }

    /// Returns the encoded size, excluding the audit path of a batch signature (up to 192 bytes).
    pub fn size_bytes(&self) -> usize {
        self.0.size as usize
    }
}

/// Returns the encoded size of a change in bytes, without the signature's Merkle audit path.
fn encoded_size(body: &[u8], change: &Change) -> u32 {
    // The size of the array header depends on the number of values. See "array format family" in
    // the MessagePack specification.
    let array_header = match change.detached.len() {
        0 => 0,
        1..16 => 1,
        _ => 3,
    };
    // An omitted value still takes one byte, for its nil.
    let values: usize = change.detached.values().map(|value| value.omittable_bytes + 1).sum();
    let size = HEAD_BYTES + body.len() + array_header + values;
    u32::try_from(size).expect("the bounds of a document are far less")
}

/// Size of the envelope before the body, in bytes, without the signature's Merkle audit path.
const HEAD_BYTES: usize = 1 + 2 + SIGNATURE_LEN + 4;

/// Encodes the large values that follow the body, in the order of their hashes in `change.detached`.
fn encode_detached_values(change: &Change) -> Vec<Option<ByteBuf>> {
    let values = change.detached.iter().map(|(field, value)| {
        let mut bytes = Vec::with_capacity(value.omittable_bytes + 1);
        codec::append(&mut bytes, change.set.get(field)?);
        Some(bytes.into())
    });
    values.collect()
}

impl std::ops::Deref for SignedChange {
    type Target = Change;

    fn deref(&self) -> &Change {
        &self.0.change
    }
}

impl fmt::Debug for SignedChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} {:?}", self.dot, self.path, self.stamp())
    }
}

/// The MessagePack encoding of a detached value (a large field value stored after the body), or
/// `None` if the value was dropped after being superseded.
type DetachedBytes<'b> = Option<&'b Bytes>;

/// The signature and body of an encoded change. In the encoding they are followed by the detached
/// values: field values larger than [`INLINE_BYTES_MAX`], of which the body holds only the hash.
struct Envelope<'a> {
    signature: Signature,
    body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Splits an encoded change into the envelope and the remaining bytes, which encode the
    /// detached values.
    fn split_from_values(bytes: &'a [u8]) -> Result<(Self, &'a [u8]), ChangeError> {
        if bytes.len() > ENCODED_BYTES_MAX {
            return Err(ChangeError::Envelope);
        }
        Self::parse_prefix(bytes).ok_or(ChangeError::Envelope)
    }

    fn parse_prefix(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&VERSION, rest) = bytes.split_first()? else { return None };
        let (signature, rest) = Signature::parse_prefix(rest)?;
        let (length, rest) = rest.split_first_chunk()?;
        let (body, values) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        Some((Self { signature, body }, values))
    }

    /// Encodes this envelope followed by `values`.
    fn encode_with_values(&self, values: &[DetachedBytes]) -> Vec<u8> {
        let mut bytes = Vec::new();
        append_encoded_change(
            &mut bytes,
            &self.signature,
            |bytes| bytes.extend_from_slice(self.body),
            values,
        );
        bytes
    }
}

/// Appends an encoded change to `bytes`.
fn append_encoded_change(
    bytes: &mut Vec<u8>,
    signature: &Signature,
    append_body: impl FnOnce(&mut Vec<u8>),
    values: &[impl Serialize],
) {
    bytes.push(VERSION);
    signature.append_to(bytes);
    // A placeholder for the body's length, which is known only once the body is written.
    bytes.extend_from_slice(&[0; 4]);
    let start = bytes.len();
    append_body(bytes);
    let length = u32::try_from(bytes.len() - start).expect("the bounds of a document are far less");
    bytes[start - 4..start].copy_from_slice(&length.to_be_bytes());
    if !values.is_empty() {
        codec::append(bytes, &values);
    }
}

/// Decodes the body and the detached values. Returns the change and the encoding of each value, in
/// the order of [`Change::detached`].
fn decode_parts<'b>(
    body: &[u8],
    trailer: &'b [u8],
) -> Result<(Change, Vec<DetachedBytes<'b>>), ChangeError> {
    let mut change = codec::decode::<Change>(body, CHANGE_BYTES_MAX)?;
    let values: Vec<DetachedBytes> =
        if trailer.is_empty() { Vec::new() } else { codec::decode(trailer, CHANGE_BYTES_MAX)? };
    if values.len() != change.detached.len() {
        return Err(ChangeError::Content(
            "the change has a different number of values than of hashes",
        ));
    }
    // With a non-canonical encoding, omitting a value could make the change larger.
    let is_canonical =
        if values.is_empty() { trailer.is_empty() } else { codec::encodes_to(&values, trailer) };
    if !is_canonical {
        return Err(ChangeError::Content("the change's values are not in canonical encoding"));
    }
    if change.detached.keys().any(|field| change.set.contains_key(field)) {
        return Err(ChangeError::Content("it sets one field twice"));
    }

    // Add the detached values to the inline ones.
    let mut set = Vec::with_capacity(change.set.len() + values.len());
    set.extend(mem::take(&mut change.set));
    for ((field, detached), value) in change.detached.iter_mut().zip(&values) {
        if let Some(value) = value {
            detached.omittable_bytes = bytes_saved_by_omitting(value.len());
            set.push((field.clone(), codec::decode(value, CHANGE_BYTES_MAX)?));
        }
    }
    change.set = set.into_iter().collect();
    check_well_formed(&change)?;
    Ok((change, values))
}

/// Checks that the content of a change is well-formed.
fn check_well_formed(change: &Change) -> Result<(), ChangeError> {
    if !has_valid_context(change) {
        return Err(ChangeError::Content(
            "the change has an invalid list of the changes that precede it",
        ));
    }
    if change.dot.seq == 0 || change.dot.seq > SEQ_MAX {
        return Err(ChangeError::Content("its sequence number is out of range"));
    }
    if change.before.is_some() != (change.dot.seq > 1) {
        return Err(ChangeError::Content(
            "the change does not link correctly to its writer's previous change",
        ));
    }
    if change.commit.is_some_and(|commit| !commit.is_valid_for(change.dot.seq)) {
        return Err(ChangeError::Content(
            "the change has an invalid position within its transaction",
        ));
    }
    if change.at.wall_ms() > WALL_MS_MAX {
        return Err(ChangeError::Content("its time is after the year 9999"));
    }
    if change.set.values().any(|value| codec::json_depth(value) > codec::JSON_DEPTH_MAX) {
        return Err(ChangeError::Content("a value is nested too deeply"));
    }
    match change.trial.as_ref().and_then(|trial| trial.validation_error(change)) {
        Some(fault) => Err(ChangeError::Content(fault)),
        None => Ok(()),
    }
}

/// Returns whether the causal context is valid: it covers only touched fields, references only
/// earlier changes of its own writer, and lists each writer once, in sorted order.
fn has_valid_context(change: &Change) -> bool {
    let mut contexts =
        change.based_on.values().chain([&change.removals_seen]).chain(&change.takes_over);
    let is_sorted = contexts.all(|dots| dots.is_sorted_by(|a, b| a.writer < b.writer));
    let covers_only_touched_fields = change.remove
        || change.based_on.keys().all(|field| {
            change.set.contains_key(field)
                || change.detached.contains_key(field)
                || change.unset.contains(field)
        });
    let references_own_future = change.references().any(|dot| dot.covers(&change.dot));
    is_sorted && covers_only_touched_fields && !references_own_future
}

/// Hashes a body as a Merkle tree leaf. The 0 prefix distinguishes leaves from inner nodes (RFC
/// 6962).
fn body_hash(body: &[u8]) -> Hash {
    sha256(&[&[0], body])
}

fn truncate_hash(hash: &Hash) -> ChangeHash {
    ByteArray::new(*hash.first_chunk().expect("a SHA-256 has 32 bytes"))
}

fn value_hash(value: &[u8]) -> ByteArray<32> {
    ByteArray::new(sha256(&[value]))
}

/// Returns the bytes saved by omitting a value of this length: the value and its header, minus one
/// byte for the nil that replaces them. See "bin format family" in the MessagePack specification.
fn bytes_saved_by_omitting(length: usize) -> usize {
    let header = match length {
        0..0x100 => 2,
        0x100..0x1_0000 => 3,
        _ => 5,
    };
    header + length - 1
}

#[cfg(test)]
mod tests {
    use peerage_types::id::NodeId;
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    pub(super) fn sample_change(key: &Keypair) -> Change {
        Change {
            datacenter: DataCenterId([9; 16]),
            dot: Dot { writer: Writer { node: key.node_id(), incarnation: 5 }, seq: 3 },
            before: Some(ByteArray::new([7; 16])),
            at: Hlc::at(1_700_000_000_000),
            path: "storage/nas1".parse().unwrap(),
            set: [
                ("server".parse().unwrap(), json!({"host": "10.0.0.9", "ports": [1, 2]})),
                ("export".parse().unwrap(), json!("/srv/".repeat(20))),
            ]
            .into(),
            detached: SmallMap::default(),
            unset: ["old".parse().unwrap()].into(),
            remove: false,
            based_on: SmallMap::default(),
            removals_seen: Box::default(),
            takes_over: None,
            commit: None,
            trial: None,
            actor: Arc::new(Actor { who: "root".into(), via: "socket".into() }),
        }
    }

    #[test]
    fn change_round_trips_and_detects_tampering() {
        let key = Keypair::from_seed([1; 32]);
        let signed = SignedChange::sign(sample_change(&key), &key);
        let read = SignedChange::verify(signed.bytes()).unwrap();
        assert_eq!(*read, *signed);
        assert!(read.0.bytes.is_none() && signed.0.bytes.is_none(), "a change is kept once");
        for at in 0..signed.bytes().len() {
            let mut bytes = signed.bytes().to_vec();
            bytes[at] ^= 0x20;
            assert!(SignedChange::verify(bytes.into()).is_err(), "byte {at}");
        }
    }

    #[test]
    fn unknown_fields_are_preserved() {
        #[derive(Serialize)]
        struct Newer {
            #[serde(flatten)]
            change: Change,
            colour: &'static str,
        }
        let key = Keypair::from_seed([1; 32]);
        let mut change = sample_change(&key);
        change.set = change.set.into_iter().filter(|(_, value)| value.is_object()).collect();
        let body = codec::encode(&Newer { change: change.clone(), colour: "blue" });
        let hashes = [body_hash(&body)];
        let mut signature = Signature::sign_batch(&key, change.datacenter, &change.dot, &hashes);
        let signature = signature.pop().unwrap();
        let bytes: Arc<[u8]> = Envelope { signature, body: &body }.encode_with_values(&[]).into();
        let read = SignedChange::verify(bytes.clone()).unwrap();
        assert_eq!(*read, change);
        assert_eq!(read.bytes(), bytes);
        assert_eq!(
            read.size_bytes(),
            bytes.len(),
            "or a flood of such fields would count for nothing"
        );
    }

    /// The golden file holds two changes that were signed together, one per line, as hex.
    #[test]
    fn encoding_matches_golden_file() {
        let key = Keypair::from_seed([1; 32]);
        let first = SignedChange::unsigned(sample_change(&key));
        let named = Dot { writer: Writer { node: NodeId([2; 32]), incarnation: 6 }, seq: 4 };
        let second = SignedChange::unsigned(Change {
            dot: Dot { seq: first.dot.seq + 1, ..first.dot },
            before: Some(first.hash()),
            set: SmallMap::default(),
            unset: SmallSet::default(),
            remove: true,
            based_on: [("old".parse().unwrap(), Box::from([named]))].into_iter().collect(),
            removals_seen: Box::from([named]),
            takes_over: Some(Box::default()),
            commit: Some((3, 4).into()),
            ..sample_change(&key)
        });
        let changes = [first, second];
        sign_all(&changes, &key);
        let written =
            changes.each_ref().map(|change| data_encoding::HEXLOWER.encode(&change.bytes()));
        let golden: Vec<&str> = include_str!("golden/changes.hex").lines().collect();
        assert!(golden == written, "now:\n{}", written.join("\n"));
        for (line, change) in golden.into_iter().zip(&changes) {
            let bytes = data_encoding::HEXLOWER.decode(line.as_bytes()).unwrap();
            let read = SignedChange::verify(bytes.into()).unwrap();
            assert_eq!(*read, **change);
        }
    }

    #[test]
    fn signed_but_malformed_change_is_rejected() {
        let key = Keypair::from_seed([1; 32]);
        let mut late = sample_change(&key);
        late.at = Hlc(u64::MAX);
        let mut last = sample_change(&key);
        last.dot.seq = u64::MAX;
        let mut none = sample_change(&key);
        none.dot.seq = 0;
        let mut other = sample_change(&key);
        other.commit = Some((4, 5).into());
        for change in [late, last, none, other] {
            let bytes = SignedChange::sign(change, &key).bytes();
            assert!(matches!(SignedChange::verify(bytes), Err(ChangeError::Content(_))));
        }
    }

    #[test]
    fn abridged_change_still_verifies() {
        let key = Keypair::from_seed([1; 32]);
        let whole = SignedChange::sign(sample_change(&key), &key);
        let small: Field = "server".parse().unwrap();
        let large: Field = "export".parse().unwrap();
        let weight = whole.omittable_bytes(&large);
        assert!(weight > 100 && whole.omittable_bytes(&small) == 0);
        let abridged = whole.without_values(&[small.clone(), large.clone()].into());
        assert_eq!(abridged.bytes().len() + weight, whole.bytes().len());
        assert_eq!(abridged.omittable_bytes(&large), 0);
        let read = SignedChange::verify(abridged.bytes()).unwrap();
        assert_eq!(*read, *abridged);
        assert!(read.set.contains_key(&small), "a small value stays");
        assert_eq!(read.omitted_fields().collect::<Vec<_>>(), [&large]);
        assert_eq!(read.touched_fields().count(), whole.touched_fields().count());
        let again = abridged.without_values(&[large].into());
        assert_eq!(again.bytes(), abridged.bytes());
    }

    #[test]
    fn size_bytes_matches_encoded_length() {
        let key = Keypair::from_seed([1; 32]);
        for (count, length) in [(0, 0), (1, 70), (15, 300), (16, 70), (40, 20_000)] {
            let mut change = sample_change(&key);
            change.set = (0..count)
                .map(|n| (format!("f{n}").parse().unwrap(), json!("x".repeat(length))))
                .collect();
            let whole = SignedChange::sign(change, &key);
            assert_eq!(whole.size_bytes(), whole.bytes().len(), "{count}");
            let some = whole.detached.keys().take(3).cloned().collect();
            let abridged = whole.without_values(&some);
            assert_eq!(abridged.size_bytes(), abridged.bytes().len(), "{count}");
        }
    }

    #[test]
    fn unsigned_values_are_rejected() {
        let key = Keypair::from_seed([1; 32]);
        let whole = SignedChange::sign(sample_change(&key), &key);
        let bytes = whole.bytes();
        let (envelope, _) = Envelope::split_from_values(&bytes).unwrap();
        let other = codec::encode(&json!("other"));
        for values in [vec![Some(Bytes::new(&other))], vec![], vec![None, None]] {
            let bytes = envelope.encode_with_values(&values).into();
            assert!(matches!(SignedChange::verify(bytes), Err(ChangeError::Content(_))));
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes in prop::collection::vec(any::<u8>(), 0..600)) {
            prop_assert!(SignedChange::verify(bytes.into()).is_err());
        }
    }
}
