//! The BLAKE3 checksum of a file whose first cluster is written last.
//!
//! BLAKE3 is a binary tree. After the first cluster, each range from one power of two to the next
//! is a subtree of its own (section 2.1 of its specification), so the file need not be read again.

use blake3::Hasher;
use blake3::hazmat::{
    ChainingValue, HasherExt as _, Mode, merge_subtrees_non_root, merge_subtrees_root,
};
use peerage_vm::backup::CLUSTER_BYTES;

/// Hashes a file from its second cluster on, and takes the first cluster at the end.
pub(crate) struct TailHasher {
    /// The hashes of the finished subtrees, from left to right.
    subtrees: Vec<ChainingValue>,
    current: Hasher,
    /// The offset of the current subtree, which is also its full length.
    start: u64,
}

impl TailHasher {
    pub(crate) fn new() -> Self {
        let start = CLUSTER_BYTES as u64;
        Self { subtrees: Vec::new(), current: Hasher::new().set_input_offset(start).clone(), start }
    }

    /// Adds bytes after the first cluster.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.current.count() == self.start {
                self.subtrees.push(self.current.finalize_non_root());
                self.start *= 2;
                self.current = Hasher::new().set_input_offset(self.start).clone();
            }

            let room = self.start - self.current.count();
            let part_length = room.min(bytes.len() as u64) as usize;
            let (part, rest) = bytes.split_at(part_length);
            self.current.update(part);
            bytes = rest;
        }
    }

    /// Returns the checksum in hex. At least one byte must have been added.
    pub(crate) fn finish(&self, first_cluster: &[u8]) -> String {
        let mut left = Hasher::new().update(first_cluster).finalize_non_root();
        for right in &self.subtrees {
            left = merge_subtrees_non_root(&left, right, Mode::Hash);
        }
        merge_subtrees_root(&left, &self.current.finalize_non_root(), Mode::Hash).to_string()
    }
}
