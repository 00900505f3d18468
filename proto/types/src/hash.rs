//! SHA-256 (FIPS 180-4), which every node computes for every change.
//!
//! Uses AWS-LC, whose assembly is faster than the `sha2` crate on CPUs without SHA instructions.

use aws_lc_rs::digest::{Context, SHA256};

/// Returns the SHA-256 of the concatenation of `parts`.
pub fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    parts.iter().for_each(|part| context.update(part));
    context.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
}
