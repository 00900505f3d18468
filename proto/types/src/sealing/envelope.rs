//! A text that is sealed for some nodes alone, under a key that seals nothing else.

use std::collections::BTreeMap;

use rand::CryptoRng;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keys::{SealingId, SealingKey};
use super::sealed::{EpochKey, Place, epoch_of};
use crate::id::NodeId;

/// A sealed text, and its key wrapped for each node that may read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    sealed: Value,
    wraps: BTreeMap<NodeId, String>,
}

impl Envelope {
    /// Seals a text for its place and for these nodes.
    pub fn seal(
        place: Place,
        text: &str,
        nodes: impl IntoIterator<Item = (NodeId, SealingId)>,
        rng: &mut impl CryptoRng,
    ) -> Self {
        let key = EpochKey::random(rng);
        let sealed = key.seal(place, &text.into(), rng);
        let wrap = |(node, to)| Some((node, key.wrap(place.datacenter, &node, &to, rng)?));
        Self { sealed, wraps: nodes.into_iter().filter_map(wrap).collect() }
    }

    /// The text; `None` where it was sealed for other nodes or for another place.
    pub fn open(&self, place: Place, me: &NodeId, own: &SealingKey) -> Option<String> {
        let key =
            own.unwrap(place.datacenter, me, &epoch_of(&self.sealed)?, self.wraps.get(me)?)?;
        serde_json::from_value(key.open(place, &self.sealed)?).ok()
    }
}
