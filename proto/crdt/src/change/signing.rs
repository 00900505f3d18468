//! Batch signatures. One signature covers up to [`SIGNATURE_BATCH_MAX`] consecutive changes of a
//! writer, so a batch costs little more than a single change.
//!
//! The signature covers the root of a Merkle tree over the body hashes (RFC 6962, section 2.1).
//! Each change carries its audit path (section 2.1.1), so it can be verified, stored and forwarded
//! without the others.

use peerage_types::codec;
use peerage_types::hash::sha256;
use peerage_types::id::DataCenterId;
use peerage_types::identity::{Domain, Keypair, SIGNATURE_LEN, SignatureError};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_bytes::{ByteArray, ByteBuf};

use crate::intern::InternCache;
use crate::vector::Dot;

/// Maximum number of changes per signature. Each doubling adds 32 bytes to every change in a full
/// batch.
pub(crate) const SIGNATURE_BATCH_MAX: usize = 64;

/// Maximum length of a Merkle audit path, in hashes.
const DEPTH_MAX: usize = SIGNATURE_BATCH_MAX.ilog2() as usize;
pub(super) const PATH_BYTES_MAX: usize = 32 * DEPTH_MAX;

/// A SHA-256.
pub(super) type Hash = [u8; 32];

/// The proof that a writer signed a change.
///
/// The encoding is `batch size (1 byte) | zero-based index in the batch (1 byte) | signature (64
/// bytes) | audit path (32 bytes per hash)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signature {
    bytes: [u8; SIGNATURE_LEN],
    /// The Merkle proof that the change belongs to the signed batch. `None` if the change was
    /// signed on its own.
    inclusion: Option<Box<InclusionProof>>,
}

/// A Merkle inclusion proof: the position of a change in its batch, and its audit path.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InclusionProof {
    index: u8,
    count: u8,
    /// Sibling hashes, from the leaf up to the root.
    path: Vec<Hash>,
}

impl Signature {
    /// Signs a batch of consecutive changes, given their body hashes and the dot of the first.
    /// Returns the signature of each change.
    pub(super) fn sign_batch(
        key: &Keypair,
        datacenter: DataCenterId,
        first: &Dot,
        bodies: &[Hash],
    ) -> Vec<Self> {
        let count = u8::try_from(bodies.len()).expect("SIGNED_TOGETHER_MAX is far less");
        let mut paths = Vec::from_iter(
            (0..bodies.len()).map(|index| Vec::with_capacity(audit_path_len(index, bodies.len()))),
        );
        let root = merkle_root(bodies, &mut paths);
        let bytes = key.sign(Domain::Change, &signed_message(datacenter, first, count, &root));
        (0..count).zip(paths).map(|(index, path)| Self::new(bytes, index, count, path)).collect()
    }

    fn new(bytes: [u8; SIGNATURE_LEN], index: u8, count: u8, path: Vec<Hash>) -> Self {
        let inclusion = (count > 1).then(|| Box::new(InclusionProof { index, count, path }));
        Self { bytes, inclusion }
    }

    /// Parses a signature from the start of `bytes`. Returns it and the remaining bytes.
    pub(super) fn parse_prefix(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[count, index], rest) = bytes.split_first_chunk()?;
        if usize::from(count) > SIGNATURE_BATCH_MAX || index >= count {
            return None;
        }
        let (signature, rest) = rest.split_first_chunk()?;
        let (path, rest) =
            rest.split_at_checked(32 * audit_path_len(index.into(), count.into()))?;
        Some((Self::new(*signature, index, count, path.as_chunks().0.to_vec()), rest))
    }

    /// Appends the encoded signature to `bytes`.
    pub(super) fn append_to(&self, bytes: &mut Vec<u8>) {
        let (index, count, path) = self.batch_position();
        for part in [&[count, index][..], &self.bytes, path.as_flattened()] {
            bytes.extend_from_slice(part);
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes);
        bytes
    }

    /// Returns the index in the batch, the batch size and the audit path.
    fn batch_position(&self) -> (u8, u8, &[Hash]) {
        match &self.inclusion {
            Some(proof) => (proof.index, proof.count, &proof.path),
            None => (0, 1, &[]),
        }
    }

    /// Verifies that the writer of `dot` signed the change whose body hash is `body`.
    pub(super) fn verify_change(
        &self,
        datacenter: DataCenterId,
        dot: &Dot,
        body: &Hash,
        cache: &mut SignatureCache,
    ) -> Result<(), SignatureError> {
        let (index, count, path) = self.batch_position();
        let first = Dot { seq: dot.seq.checked_sub(index.into()).ok_or(SignatureError)?, ..*dot };
        let root = cache.root_from_path(index.into(), count.into(), *body, path);
        let claim = (root, datacenter, first, count, self.bytes);
        let verified = cache.claims.get_or_try_insert(
            |cached| *cached == claim,
            || {
                let signed = signed_message(datacenter, &first, count, &root);
                dot.writer.node.verify(Domain::Change, &signed, &self.bytes).map(|()| claim)
            },
        );
        verified.map(drop)
    }
}

impl Serialize for Signature {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.encode())
    }
}

impl<'de> Deserialize<'de> for Signature {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = ByteBuf::deserialize(deserializer)?;
        match Self::parse_prefix(&bytes) {
            Some((signature, [])) => Ok(signature),
            _ => Err(de::Error::custom("invalid change signature")),
        }
    }
}

/// A cache for signature verification. Consecutive changes often share a signature and most of
/// their audit path.
#[derive(Debug, Default)]
pub struct SignatureCache {
    /// The most recently verified signatures, each with the data that it covers. Several members
    /// often forward the same change in quick succession. An entry is (Merkle root, cluster, first
    /// dot of the batch, batch size, signature).
    claims: InternCache<(Hash, DataCenterId, Dot, u8, [u8; SIGNATURE_LEN])>,
    /// The most recently hashed node at each tree level: its two children, and its hash.
    nodes: [Option<([Hash; 2], Hash)>; DEPTH_MAX],
}

impl SignatureCache {
    /// Computes the Merkle root from a leaf and its audit path. The path must have the length given
    /// by [`audit_path_len`].
    fn root_from_path(&mut self, index: usize, count: usize, body: Hash, path: &[Hash]) -> Hash {
        let Some((sibling, below)) = path.split_last() else { return body };
        let left_size = left_subtree_size(count);
        let children = if index < left_size {
            [self.root_from_path(index, left_size, body, below), *sibling]
        } else {
            [*sibling, self.root_from_path(index - left_size, count - left_size, body, below)]
        };
        let cached = &mut self.nodes[below.len()];
        if let Some((cached_children, hash)) = *cached
            && cached_children == children
        {
            return hash;
        }
        let hash = node_hash(&children[0], &children[1]);
        *cached = Some((children, hash));
        hash
    }
}

/// Returns the message that is signed. The sequence numbers of the batch follow from `first`.
fn signed_message(datacenter: DataCenterId, first: &Dot, count: u8, root: &Hash) -> Vec<u8> {
    codec::encode(&(datacenter, first, count, ByteArray::new(*root)))
}

/// Hashes an inner node. The 1 prefix distinguishes it from a leaf (RFC 6962).
fn node_hash(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

/// Returns the number of leaves in the left subtree: the largest power of two below `count`.
fn left_subtree_size(count: usize) -> usize {
    count.next_power_of_two() / 2
}

/// Computes the Merkle root of `bodies`, and extends the audit path of each leaf.
fn merkle_root(bodies: &[Hash], paths: &mut [Vec<Hash>]) -> Hash {
    if let [one] = bodies {
        return *one;
    }
    let (left, right) = bodies.split_at(left_subtree_size(bodies.len()));
    let (left_paths, right_paths) = paths.split_at_mut(left.len());
    let left_root = merkle_root(left, left_paths);
    let right_root = merkle_root(right, right_paths);
    for path in left_paths {
        path.push(right_root);
    }
    for path in right_paths {
        path.push(left_root);
    }
    node_hash(&left_root, &right_root)
}

/// Returns the audit path length for leaf `index` in a tree of `count` leaves.
fn audit_path_len(index: usize, count: usize) -> usize {
    if count == 1 {
        return 0;
    }
    let left_size = left_subtree_size(count);
    if index < left_size {
        1 + audit_path_len(index, left_size)
    } else {
        1 + audit_path_len(index - left_size, count - left_size)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::Writer;

    const DC: DataCenterId = DataCenterId([9; 16]);

    fn first_dot(key: &Keypair) -> Dot {
        Dot { writer: Writer { node: key.node_id(), incarnation: 5 }, seq: 7 }
    }

    #[test]
    fn each_change_in_a_batch_verifies_on_its_own() {
        let key = Keypair::from_seed([1; 32]);
        let bodies: Vec<Hash> = (0..SIGNATURE_BATCH_MAX as u8).map(|n| [n; 32]).collect();
        for count in 1..=bodies.len() {
            let signatures = Signature::sign_batch(&key, DC, &first_dot(&key), &bodies[..count]);
            for (index, signature) in signatures.iter().enumerate() {
                let bytes = [&signature.encode()[..], b"rest"].concat();
                assert_eq!(
                    Signature::parse_prefix(&bytes),
                    Some((signature.clone(), &b"rest"[..]))
                );
                let dot = Dot { seq: 7 + index as u64, ..first_dot(&key) };
                let check = |dot, body| {
                    signature.verify_change(DC, &dot, body, &mut SignatureCache::default())
                };
                assert_eq!(check(dot, &bodies[index]), Ok(()), "{index} of {count}");
                assert!(check(dot, &[99; 32]).is_err());
                assert!(check(Dot { seq: dot.seq + 1, ..dot }, &bodies[index]).is_err());
            }
        }
    }

    #[test]
    fn cache_does_not_validate_other_changes() {
        let key = Keypair::from_seed([1; 32]);
        let other = Keypair::from_seed([2; 32]);
        let bodies = [[1; 32], [2; 32], [3; 32]];
        let signatures = Signature::sign_batch(&key, DC, &first_dot(&key), &bodies);
        let mut cache = SignatureCache::default();
        assert_eq!(
            signatures[0].verify_change(DC, &first_dot(&key), &bodies[0], &mut cache),
            Ok(())
        );
        let second = Dot { seq: 8, ..first_dot(&key) };
        assert_eq!(signatures[1].verify_change(DC, &second, &bodies[1], &mut cache), Ok(()));
        assert!(signatures[1].verify_change(DC, &second, &bodies[2], &mut cache).is_err());
        assert!(
            signatures[0].verify_change(DC, &first_dot(&other), &bodies[0], &mut cache).is_err()
        );
        assert!(
            signatures[0]
                .verify_change(DataCenterId([8; 16]), &first_dot(&key), &bodies[0], &mut cache)
                .is_err()
        );
    }

    #[test]
    fn cache_keeps_only_valid_signatures() {
        let key = Keypair::from_seed([1; 32]);
        let mut cache = SignatureCache::default();
        let signed =
            |n: u8| Signature::sign_batch(&key, DC, &first_dot(&key), &[[n; 32]]).remove(0);
        for n in [1, 2, 1, 2] {
            assert_eq!(signed(n).verify_change(DC, &first_dot(&key), &[n; 32], &mut cache), Ok(()));
            assert!(
                signed(n + 1).verify_change(DC, &first_dot(&key), &[n; 32], &mut cache).is_err()
            );
        }
        assert_eq!(cache.claims.len(), 2, "each was verified once");
    }

    #[test]
    fn cache_does_not_accept_a_wrong_audit_path() {
        let key = Keypair::from_seed([1; 32]);
        let bodies: Vec<Hash> = (0..SIGNATURE_BATCH_MAX as u8 - 3).map(|n| [n; 32]).collect();
        let mut cache = SignatureCache::default();
        for (index, right) in
            Signature::sign_batch(&key, DC, &first_dot(&key), &bodies).iter().enumerate()
        {
            let dot = Dot { seq: 7 + index as u64, ..first_dot(&key) };
            for level in 0..right.batch_position().2.len() {
                assert_eq!(right.verify_change(DC, &dot, &bodies[index], &mut cache), Ok(()));
                let mut corrupted = right.clone();
                corrupted.inclusion.as_mut().unwrap().path[level][0] ^= 1;
                assert!(corrupted.verify_change(DC, &dot, &bodies[index], &mut cache).is_err());
            }
        }
    }

    #[test]
    fn parsing_rejects_invalid_batch_headers() {
        for count in 0..=255 {
            for index in 0..=255 {
                let read =
                    Signature::parse_prefix(&[&[count, index][..], &[7; 300]].concat()).is_some();
                assert_eq!(read, index < count && usize::from(count) <= SIGNATURE_BATCH_MAX);
                assert!(Signature::parse_prefix(&[count, index, 7]).is_none());
            }
        }
    }
}
