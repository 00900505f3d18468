//! Signatures of changes. One signature covers up to [`SIGNED_TOGETHER_MAX`] changes that their
//! writer made one after the other, so that many changes cost little more than one.
//!
//! It covers the root of a Merkle tree over the hashes of their bodies (RFC 6962, section 2.1). Each
//! change brings the hashes that lead from its own to the root (the audit path, section 2.1.1). So
//! it can be checked, kept and passed on without the others.

use peerage_types::codec;
use peerage_types::hash::sha256;
use peerage_types::id::DataCenterId;
use peerage_types::identity::{BadSignature, Domain, Keypair, SIGNATURE_LEN};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use serde_bytes::{ByteArray, ByteBuf};

use crate::recent::Recent;
use crate::vector::Dot;

/// How many changes one signature covers at most. Each of them is longer by 32 bytes for every time
/// that this doubles.
pub(crate) const SIGNED_TOGETHER_MAX: usize = 64;

/// How many hashes an audit path has at most, and how many bytes.
const DEPTH_MAX: usize = SIGNED_TOGETHER_MAX.ilog2() as usize;
pub(super) const PATH_BYTES_MAX: usize = 32 * DEPTH_MAX;

/// A SHA-256.
pub(super) type Hash = [u8; 32];

/// What shows that a writer signed a change.
///
/// Its binary form is `how many were signed together (1 byte) | which of them it is, from 0 (1 byte) |
/// signature (64 bytes) | audit path (32 bytes for each hash)`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Signature {
    bytes: [u8; SIGNATURE_LEN],
    /// None where the change was signed alone.
    among: Option<Box<Among>>,
}

/// The place of a change among those that were signed together.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Among {
    index: u8,
    count: u8,
    /// From the neighbour of the change up to the neighbour below the root.
    path: Vec<Hash>,
}

impl Signature {
    /// Signs changes with one signature: those whose bodies have these hashes, from the number of
    /// `first` on. Answers with the signature of each.
    pub(super) fn of_all(
        key: &Keypair,
        datacenter: DataCenterId,
        first: &Dot,
        bodies: &[Hash],
    ) -> Vec<Self> {
        let count = u8::try_from(bodies.len()).expect("SIGNED_TOGETHER_MAX is far less");
        let mut paths = Vec::from_iter(
            (0..bodies.len()).map(|index| Vec::with_capacity(depth(index, bodies.len()))),
        );
        let root = root(bodies, &mut paths);
        let bytes = key.sign(Domain::Change, &signed(datacenter, first, count, &root));
        let among = |(index, path)| (count > 1).then(|| Box::new(Among { index, count, path }));
        (0..count).zip(paths).map(among).map(|among| Self { bytes, among }).collect()
    }

    /// Reads the signature with which these bytes begin. Answers with the bytes behind it, too.
    pub(super) fn split(bytes: &[u8]) -> Option<(Self, &[u8])> {
        let (&[count, index], rest) = bytes.split_first_chunk()?;
        if usize::from(count) > SIGNED_TOGETHER_MAX || index >= count {
            return None;
        }
        let (signature, rest) = rest.split_first_chunk()?;
        let (path, rest) = rest.split_at_checked(32 * depth(index.into(), count.into()))?;
        let path = path.as_chunks().0.to_vec();
        let among = (count > 1).then(|| Box::new(Among { index, count, path }));
        Some((Self { bytes: *signature, among }, rest))
    }

    /// Appends the binary form.
    pub(super) fn append(&self, bytes: &mut Vec<u8>) {
        let (index, count, path) = self.place();
        for part in [&[count, index][..], &self.bytes, path.as_flattened()] {
            bytes.extend_from_slice(part);
        }
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.append(&mut bytes);
        bytes
    }

    /// Which of how many changes it is, and its audit path.
    fn place(&self) -> (u8, u8, &[Hash]) {
        self.among.as_ref().map_or((0, 1, &[]), |among| (among.index, among.count, &among.path))
    }

    /// Checks that the writer of this change signed it: the one whose body has that hash.
    pub(super) fn check(
        &self,
        datacenter: DataCenterId,
        dot: &Dot,
        body: &Hash,
        checked: &mut Checked,
    ) -> Result<(), BadSignature> {
        let (index, count, path) = self.place();
        let first = Dot { seq: dot.seq.checked_sub(index.into()).ok_or(BadSignature)?, ..*dot };
        let root = checked.climb(index.into(), count.into(), *body, path);
        let claim = (root, datacenter, first, count, self.bytes);
        let verified = || {
            let signed = signed(datacenter, &first, count, &root);
            dot.writer.node.verify(Domain::Change, &signed, &self.bytes).map(|()| claim)
        };
        checked.claims.find_or(|known| *known == claim, verified).map(drop)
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
        match Self::split(&bytes) {
            Some((signature, [])) => Ok(signature),
            _ => Err(de::Error::custom("no signature of a change")),
        }
    }
}

/// What was worked out for the changes that were checked last. The next change often has the same
/// signature, and most of the same way to the root.
#[derive(Debug, Default)]
pub struct Checked {
    /// The last signatures that held, each behind all that it covers. Several members pass on the same
    /// change, each a moment after the other.
    claims: Recent<(Hash, DataCenterId, Dot, u8, [u8; SIGNATURE_LEN])>,
    /// For each length of an audit path, the last node at its end: its left and its right child, and its hash.
    nodes: [Option<[Hash; 3]>; DEPTH_MAX],
}

impl Checked {
    /// The root to which an audit path leads. The path is as long as [`depth`] says.
    fn climb(&mut self, index: usize, count: usize, body: Hash, path: &[Hash]) -> Hash {
        let Some((beside, below)) = path.split_last() else { return body };
        let (left, right) = match left_of(count) {
            left if index < left => (self.climb(index, left, body, below), *beside),
            left => (*beside, self.climb(index - left, count - left, body, below)),
        };
        match &mut self.nodes[below.len()] {
            Some([l, r, hash]) if (*l, *r) == (left, right) => *hash,
            known => known.insert([left, right, node(&left, &right)])[2],
        }
    }
}

/// What a signature covers. The numbers of the changes follow from that of the first.
fn signed(datacenter: DataCenterId, first: &Dot, count: u8, root: &Hash) -> Vec<u8> {
    codec::encode(&(datacenter, first, count, ByteArray::new(*root)))
}

fn node(left: &Hash, right: &Hash) -> Hash {
    sha256(&[&[1], left, right])
}

/// How many of `count` leaves are left of the root: the largest power of two below `count`.
fn left_of(count: usize) -> usize {
    count.next_power_of_two() / 2
}

/// The root over these leaves. Adds to the audit path of each.
fn root(bodies: &[Hash], paths: &mut [Vec<Hash>]) -> Hash {
    if let [one] = bodies {
        return *one;
    }
    let (left, right) = bodies.split_at(left_of(bodies.len()));
    let (of_left, of_right) = paths.split_at_mut(left.len());
    let (left, right) = (root(left, of_left), root(right, of_right));
    of_left.iter_mut().for_each(|path| path.push(right));
    of_right.iter_mut().for_each(|path| path.push(left));
    node(&left, &right)
}

/// How many hashes the audit path has of one of `count` changes.
fn depth(index: usize, count: usize) -> usize {
    match left_of(count) {
        _ if count == 1 => 0,
        left if index < left => 1 + depth(index, left),
        left => 1 + depth(index - left, count - left),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vector::Writer;

    const DC: DataCenterId = DataCenterId([9; 16]);

    fn first(key: &Keypair) -> Dot {
        Dot { writer: Writer { node: key.node_id(), incarnation: 5 }, seq: 7 }
    }

    #[test]
    fn each_of_any_number_can_be_checked_alone_and_only_as_what_it_is() {
        let key = Keypair::from_seed([1; 32]);
        let bodies: Vec<Hash> = (0..SIGNED_TOGETHER_MAX as u8).map(|n| [n; 32]).collect();
        for count in 1..=bodies.len() {
            let signatures = Signature::of_all(&key, DC, &first(&key), &bodies[..count]);
            for (index, signature) in signatures.iter().enumerate() {
                let bytes = [&signature.encode()[..], b"rest"].concat();
                assert_eq!(Signature::split(&bytes), Some((signature.clone(), &b"rest"[..])));
                let dot = Dot { seq: 7 + index as u64, ..first(&key) };
                let check = |dot, body| signature.check(DC, &dot, body, &mut Checked::default());
                assert_eq!(check(dot, &bodies[index]), Ok(()), "{index} of {count}");
                assert!(check(dot, &[99; 32]).is_err());
                assert!(check(Dot { seq: dot.seq + 1, ..dot }, &bodies[index]).is_err());
            }
        }
    }

    #[test]
    fn what_was_checked_counts_for_nothing_else() {
        let (key, other) = (Keypair::from_seed([1; 32]), Keypair::from_seed([2; 32]));
        let bodies = [[1; 32], [2; 32], [3; 32]];
        let signatures = Signature::of_all(&key, DC, &first(&key), &bodies);
        let mut checked = Checked::default();
        assert_eq!(signatures[0].check(DC, &first(&key), &bodies[0], &mut checked), Ok(()));
        let second = Dot { seq: 8, ..first(&key) };
        assert_eq!(signatures[1].check(DC, &second, &bodies[1], &mut checked), Ok(()));
        assert!(signatures[1].check(DC, &second, &bodies[2], &mut checked).is_err());
        assert!(signatures[0].check(DC, &first(&other), &bodies[0], &mut checked).is_err());
        assert!(
            signatures[0]
                .check(DataCenterId([8; 16]), &first(&key), &bodies[0], &mut checked)
                .is_err()
        );
    }

    #[test]
    fn the_latest_signatures_are_kept_in_mind_and_no_wrong_one() {
        let (key, mut checked) = (Keypair::from_seed([1; 32]), Checked::default());
        let signed = |n: u8| Signature::of_all(&key, DC, &first(&key), &[[n; 32]]).remove(0);
        for n in [1, 2, 1, 2] {
            assert_eq!(signed(n).check(DC, &first(&key), &[n; 32], &mut checked), Ok(()));
            assert!(signed(n + 1).check(DC, &first(&key), &[n; 32], &mut checked).is_err());
        }
        assert_eq!(checked.claims.len(), 2, "each was verified once");
    }

    #[test]
    fn after_its_neighbour_a_change_holds_with_no_other_audit_path() {
        let key = Keypair::from_seed([1; 32]);
        let bodies: Vec<Hash> = (0..SIGNED_TOGETHER_MAX as u8 - 3).map(|n| [n; 32]).collect();
        let mut checked = Checked::default();
        for (index, right) in Signature::of_all(&key, DC, &first(&key), &bodies).iter().enumerate()
        {
            let dot = Dot { seq: 7 + index as u64, ..first(&key) };
            for level in 0..right.place().2.len() {
                assert_eq!(right.check(DC, &dot, &bodies[index], &mut checked), Ok(()));
                let mut wrong = right.clone();
                wrong.among.as_mut().unwrap().path[level][0] ^= 1;
                assert!(wrong.check(DC, &dot, &bodies[index], &mut checked).is_err());
            }
        }
    }

    #[test]
    fn bytes_of_any_content_do_no_harm() {
        for count in 0..=255 {
            for index in 0..=255 {
                let read = Signature::split(&[&[count, index][..], &[7; 300]].concat()).is_some();
                assert_eq!(read, index < count && usize::from(count) <= SIGNED_TOGETHER_MAX);
                assert!(Signature::split(&[count, index, 7]).is_none());
            }
        }
    }
}
