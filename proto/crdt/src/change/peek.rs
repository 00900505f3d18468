//! Peeks at the header of an encoded change without verifying it, to skip changes that are already
//! stored. Verifying a signature takes about fifty times as long.

use peerage_types::codec;
use peerage_types::id::DataCenterId;
use serde::Deserialize;

use super::signing::Signature;
use super::{CHANGE_BYTES_MAX, Envelope, SignedChange};
use crate::vector::Dot;

/// The identity that an unverified change claims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnverifiedHeader {
    /// The cluster ID.
    pub datacenter: DataCenterId,
    /// The writer and sequence number.
    pub dot: Dot,
    signature: Signature,
}

/// The subset of the body's fields that is decoded.
#[derive(Deserialize)]
struct HeaderFields {
    #[serde(rename = "dc")]
    datacenter: DataCenterId,
    dot: Dot,
}

impl UnverifiedHeader {
    /// Decodes the header of an encoded change. Returns `None` if it is malformed.
    pub fn peek(bytes: &[u8]) -> Option<Self> {
        let (Envelope { signature, body }, _) = Envelope::split_from_values(bytes).ok()?;
        let HeaderFields { datacenter, dot } = codec::decode(body, CHANGE_BYTES_MAX).ok()?;
        Some(Self { datacenter, dot, signature })
    }

    /// Returns whether the header has the same signature as `change`. If so, no other valid change
    /// can have this header.
    pub(crate) fn has_signature_of(&self, change: &SignedChange) -> bool {
        change.0.signature.get() == Some(&self.signature)
    }
}
