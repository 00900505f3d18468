//! What bytes say that they are, before anybody checked it: enough to find out that the change is
//! known here. A signature takes fifty times as long to check.

use peerage_types::codec;
use peerage_types::id::DataCenterId;
use serde::Deserialize;

use super::signing::Signature;
use super::{CHANGE_BYTES_MAX, Envelope, SignedChange};
use crate::vector::Dot;

/// What an unverified change says of itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glance {
    /// Its Data Center.
    pub datacenter: DataCenterId,
    /// Its writer, and its number among that writer's changes.
    pub dot: Dot,
    signature: Signature,
}

/// The fields of a body that are looked at.
#[derive(Deserialize)]
struct Head {
    #[serde(rename = "dc")]
    datacenter: DataCenterId,
    dot: Dot,
}

impl Glance {
    /// What these bytes say that they are; `None` where they do not read.
    pub fn at(bytes: &[u8]) -> Option<Self> {
        let (Envelope { signature, body }, _) = Envelope::of(bytes).ok()?;
        let Head { datacenter, dot } = codec::decode(body, CHANGE_BYTES_MAX).ok()?;
        Some(Self { datacenter, dot, signature })
    }

    /// Whether these may be the bytes of this change: its writer signed no other ones with that
    /// signature.
    pub(crate) fn is_of(&self, change: &SignedChange) -> bool {
        change.0.signature.get() == Some(&self.signature)
    }
}
