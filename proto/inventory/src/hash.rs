//! The hash for guest identities.

use sha2::{Digest, Sha256};

/// Returns a hash that is stable across nodes and versions.
pub(super) fn stable_hash(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(*Sha256::digest(bytes).first_chunk().expect("SHA-256 has 32 bytes"))
}
