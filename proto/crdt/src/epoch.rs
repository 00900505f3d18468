//! Decryption of encrypted field values with the epoch keys that the replica holds. An epoch is one
//! generation of the cluster's encryption key.
//!
//! Each epoch is stored as the document `@epoch/<id>`. It has one field `key:<node id>` for each
//! node that the key was wrapped for. `peerage_cluster::secrets` decides which nodes those are.

use peerage_types::id::NodeId;
use peerage_types::sealing::{EpochId, EpochKey, SecretLocation, epoch_of};
use serde_json::Value;

use crate::{Document, Field, Path, Replica};

/// The path prefix of the documents that store the encryption key of each epoch (key generation).
pub const ROOT: &str = "@epoch/";

/// The name prefix of the fields that hold a wrapped key.
pub const KEY: &str = "key:";

/// The reason that a sealed value cannot be decrypted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DecryptError {
    /// This node does not have the epoch's key. The listed nodes do.
    NoKey(Vec<NodeId>),
    /// The value was sealed for another field, document or cluster, or was tampered with.
    Strange,
}

/// Returns the path of an epoch's document.
pub fn epoch_path(id: &EpochId) -> Path {
    format!("{ROOT}{id}").parse().expect("hex digits are a well-formed part of a path")
}

/// Returns the field that holds the key wrapped for `node`.
pub fn key_field(node: &NodeId) -> Field {
    format!("{KEY}{node}").parse().expect("an id in hex is a well-formed part of a name")
}

/// Returns the key of an epoch, if it was wrapped for this node. Superseded values of the field
/// count as well, because a member may have overwritten it with one that does not decrypt.
pub fn epoch_key(replica: &Replica, id: &EpochId, epoch: &Document) -> Option<EpochKey> {
    let me = replica.node_id();
    let field = key_field(&me);
    let ring = replica.keyring();
    ring.key(id, || {
        let changes: Vec<_> = epoch.history().map(|(change, _)| change).collect();
        let mut wraps = changes.iter().rev().filter_map(|change| change.set.get(&field)?.as_str());
        wraps.find_map(|wrap| ring.own().unwrap_epoch_key(replica.datacenter(), &me, id, wrap))
    })
}

impl Replica {
    /// Decrypts a sealed value.
    ///
    /// # Errors
    /// [`DecryptError`] if the key is missing or the value is invalid.
    pub fn open(&self, path: &Path, field: &Field, value: &Value) -> Result<Value, DecryptError> {
        let id = epoch_of(value).ok_or(DecryptError::Strange)?;
        let document = self.document(&epoch_path(&id)).ok_or(DecryptError::NoKey(Vec::new()))?;
        let Some(key) = epoch_key(self, &id, document) else {
            let holders = document
                .fields()
                .filter_map(|(field, ..)| field.as_str().strip_prefix(KEY)?.parse().ok());
            let others = holders.filter(|node| *node != self.node_id());
            return Err(DecryptError::NoKey(others.collect()));
        };
        let location = SecretLocation {
            datacenter: self.datacenter(),
            path: path.as_str(),
            field: field.as_str(),
        };
        key.open(location, value).ok_or(DecryptError::Strange)
    }
}
