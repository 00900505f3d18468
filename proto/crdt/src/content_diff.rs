//! Hash comparison between two replicas with equal version vectors, to find differences in their
//! content.

use super::{Path, Replica, SignedChange, VersionVector, is_seen};

/// Number of hash buckets into which documents are divided for comparison.
pub const DIFF_BUCKETS: usize = 256;

fn bucket_of(path: &Path) -> usize {
    let sum =
        path.as_str().bytes().fold(0_usize, |sum, byte| sum * 31 % 65_537 + usize::from(byte));
    sum % DIFF_BUCKETS
}

impl Replica {
    /// Returns an order-independent fingerprint of all changes that are not fully superseded.
    pub fn content_fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Like [`content_fingerprint`](Self::content_fingerprint), but salted and computed for each of
    /// the [`DIFF_BUCKETS`] buckets. The result is not cached; 10,000 changes take about a
    /// millisecond.
    ///
    /// For a node that equivocated, superseded changes are included too, because its two changes
    /// with the same dot may supersede different values.
    pub fn bucket_fingerprints(&self, salt: u64) -> Vec<u64> {
        let mut buckets = vec![0_u64; DIFF_BUCKETS];
        for (path, document) in &self.documents {
            let bucket = &mut buckets[bucket_of(path)];
            for (change, is_in_effect) in document.history() {
                if is_in_effect || self.equivocators.contains_key(&change.dot.writer.node) {
                    *bucket = bucket.wrapping_add(change.salted_fingerprint(salt));
                }
            }
        }
        buckets
    }

    /// Returns the changes in the buckets that differ from the peer's fingerprints `peer_buckets`.
    /// Includes only changes that the peer's vector `seen` covers and that are not fully
    /// superseded; [`delta`](Self::delta) provides the others.
    pub fn differing_changes(
        &self,
        peer_buckets: &[u64],
        salt: u64,
        seen: &VersionVector,
    ) -> Vec<SignedChange> {
        let differs: Vec<bool> = self
            .bucket_fingerprints(salt)
            .iter()
            .enumerate()
            .map(|(index, ours)| peer_buckets.get(index) != Some(ours))
            .collect();
        let documents = self.documents.iter().filter(|(path, _)| differs[bucket_of(path)]);
        let stored = documents.flat_map(|(_, document)| document.history());
        let stored = stored.filter(|(_, is_in_effect)| *is_in_effect).map(|(change, _)| change);
        // If any bucket differs, also send all changes of nodes that equivocated. The peer's change
        // with the same dot can be in a different document, and so in a different bucket.
        let of_equivocators = self.equivocators.keys().filter(|_| differs.contains(&true));
        let of_equivocators = of_equivocators.flat_map(|node| self.signed_by(*node));
        let mut changes: Vec<SignedChange> = stored
            .chain(of_equivocators)
            .filter(|change| !self.undurable.contains(&change.dot))
            .filter(|change| is_seen(seen, &self.watermark, &change.dot))
            .cloned()
            .collect();
        changes.sort_by_cached_key(|change| change.stamp());
        changes.dedup_by_key(|change| change.dot);
        changes
    }
}
