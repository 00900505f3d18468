//! Envelope encryption of a string for specific nodes, with a single-use key.

use std::collections::BTreeMap;

use rand::CryptoRng;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keys::{SealingId, SealingKey};
use super::sealed::{EpochKey, SecretLocation, epoch_of};
use crate::id::NodeId;

/// An encrypted string, with its key wrapped for each node that may read it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    sealed: Value,
    wraps: BTreeMap<NodeId, String>,
}

impl Envelope {
    /// Encrypts `text` so that only `nodes` can decrypt it, and only for the same document and
    /// field.
    pub fn seal(
        location: SecretLocation,
        text: &str,
        nodes: impl IntoIterator<Item = (NodeId, SealingId)>,
        rng: &mut impl CryptoRng,
    ) -> Self {
        let key = EpochKey::random(rng);
        let sealed = key.seal(location, &text.into(), rng);
        let wrap =
            |(node, to)| Some((node, key.wrap_for_node(location.datacenter, &node, &to, rng)?));
        Self { sealed, wraps: nodes.into_iter().filter_map(wrap).collect() }
    }

    /// Decrypts the string. Returns `None` if it was sealed for other nodes or another location.
    pub fn open(
        &self,
        location: SecretLocation,
        me: &NodeId,
        own_key: &SealingKey,
    ) -> Option<String> {
        let epoch = epoch_of(&self.sealed)?;
        let key = own_key.unwrap_epoch_key(location.datacenter, me, &epoch, self.wraps.get(me)?)?;
        serde_json::from_value(key.open(location, &self.sealed)?).ok()
    }
}
