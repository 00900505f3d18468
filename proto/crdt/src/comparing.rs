//! What two replicas compare that have seen the same changes, to find out whether they hold the same, too.

use super::{Path, Replica, SignedChange, Vector, is_seen};

/// Into how many parts the documents are divided where two replicas look for what differs.
pub const PARTS: usize = 256;

fn part_of(path: &Path) -> usize {
    let sum =
        path.as_str().bytes().fold(0_usize, |sum, byte| sum * 31 % 65_537 + usize::from(byte));
    sum % PARTS
}

impl Replica {
    /// A number that is the same for the same changes, without those that are wholly superseded.
    pub fn contents(&self) -> u64 {
        self.contents
    }

    /// As [`contents`](Self::contents), for each of [`PARTS`] parts of the documents, with a salt. It is
    /// not kept up to date, but made anew: 10,000 changes take about a millisecond.
    ///
    /// Of a node that signed twice, superseded changes count, too: its two changes under one number may
    /// supersede different values.
    pub fn parts(&self, salt: u64) -> Vec<u64> {
        let mut parts = vec![0_u64; PARTS];
        for (path, document) in &self.documents {
            let part = &mut parts[part_of(path)];
            for (change, counts) in document.history() {
                if counts || self.twice.contains_key(&change.dot.writer.node) {
                    *part = part.wrapping_add(change.salted_mark(salt));
                }
            }
        }
        parts
    }

    /// The changes in the parts that differ from a peer's with the same salt, as far as the peer counts
    /// them as seen and they are not wholly superseded. [`delta`](Self::delta) has the others.
    pub fn differing(&self, theirs: &[u64], salt: u64, seen: &Vector) -> Vec<SignedChange> {
        let differs: Vec<bool> = self
            .parts(salt)
            .iter()
            .enumerate()
            .map(|(at, ours)| theirs.get(at) != Some(ours))
            .collect();
        let documents = self.documents.iter().filter(|(path, _)| differs[part_of(path)]);
        let kept = documents.flat_map(|(_, document)| document.history());
        let kept = kept.filter(|(_, counts)| *counts).map(|(change, _)| change);
        // If a node signed twice, a part may differ because the peer holds another change under the
        // same number elsewhere.
        let twice = self.twice.keys().filter(|_| differs.contains(&true));
        let twice = twice.flat_map(|node| self.signed_by(*node));
        let mut changes: Vec<SignedChange> = kept
            .chain(twice)
            .filter(|change| !self.undurable.contains(&change.dot))
            .filter(|change| is_seen(seen, &self.floor, &change.dot))
            .cloned()
            .collect();
        changes.sort_by_cached_key(|change| change.stamp());
        changes.dedup_by_key(|change| change.dot);
        changes
    }
}
