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
mod envelope;
mod equivocation_proof;
mod format_0;
mod peek;
mod signing;
#[cfg(test)]
mod tests;
mod validation;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use peerage_types::codec::{self, DecodeError};
use peerage_types::hash::sha256;
use peerage_types::id::DataCenterId;
use peerage_types::identity::{Keypair, SignatureError};
use peerage_types::time::Hlc;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteArray;
use serde_json::Value;

use super::commit::CommitRange;
use super::intern::InternCache;
use super::path::{Field, Path};
use super::small_map::{SmallMap, SmallSet};
use super::vector::{Dot, Writer};

pub use commit_confirm::{PendingConfirm, TRIAL_MAX};
use envelope::{
    DetachedBytes, Envelope, append_encoded_change, bytes_saved_by_omitting, decode_parts,
    encode_detached_values, encoded_size,
};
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
    // A long string cannot fit, so it need not be encoded to find that out.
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
        if Arc::ptr_eq(&self.0, &other.0) {
            return true;
        }
        self.dot == other.dot && self.hash() == other.hash()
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
