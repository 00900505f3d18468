//! The keys that encrypt a VM's secrets beside its disks on a shared storage.
//!
//! Each key is a secret of the cluster, in a record of its own. It encrypts only once a second node has
//! stored it, because a recovery needs it after its author has died. A key that a former member knows
//! is succeeded by a new one. No key is deleted: the records of a stopped host may still need it.

use std::collections::BTreeMap;
use std::fmt;

use data_encoding::HEXLOWER;
use peerage_cluster::roster::Roster;
use peerage_cluster::secrets::{Sealer, has_safe_key};
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use rand::CryptoRng;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The prefix of the records' paths. The key's ID follows.
pub const RECORDS: &str = "@vm-key/";

/// The field with the sealed key.
const KEY: &str = "key";

/// The field that says that a second node has stored the key.
const IS_REPLICATED: &str = "replicated";

/// A key for ChaCha20-Poly1305.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKey(pub [u8; 32]);

impl fmt::Debug for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecordKey")
    }
}

/// The keys that this node can decrypt.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordKeys {
    /// The keys by their IDs, which are hex digits.
    pub all: BTreeMap<String, RecordKey>,
    /// The ID of the key that encrypts. Without one, secrets are stored in plain text.
    pub current: Option<String>,
}

/// What remains to be done until the cluster has a key that only its members know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyProgress {
    /// A key must be created.
    Missing,
    /// A second node must store the key with this ID.
    Unconfirmed(String),
    /// Nothing.
    Ready,
}

impl RecordKeys {
    /// Reads the keys.
    pub fn read(replica: &Replica, roster: &Roster) -> (Self, KeyProgress) {
        let mut keys = Self::default();
        let mut progress = KeyProgress::Missing;
        let field = system_record::field(KEY);
        for (path, document) in replica.documents(RECORDS) {
            let Some(id) = path.as_str().strip_prefix(RECORDS) else { continue };
            let Some(sealed) = document.value(KEY) else { continue };
            let Ok(value) = replica.open(path, &field, sealed) else { continue };
            let Ok(key) = serde_json::from_value(value) else { continue };
            keys.all.insert(id.to_owned(), key);
            if progress == KeyProgress::Ready {
                continue;
            }

            // A key that a former member knows is better than none, until its successor is ready.
            let is_replicated = system_record::read(document, IS_REPLICATED) == Some(true);
            if is_replicated {
                keys.current = Some(id.to_owned());
            }
            let is_known_only_to_members = has_safe_key(replica, roster, sealed);
            if is_known_only_to_members {
                progress = if is_replicated {
                    KeyProgress::Ready
                } else {
                    KeyProgress::Unconfirmed(id.to_owned())
                };
            }
        }
        (keys, progress)
    }

    /// Returns whether there is no key.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }
}

/// Returns the ID of a key that awaits its confirmation, and the edits that store it. It is a new key
/// unless the cluster already has an unconfirmed one.
pub fn propose_key(
    replica: &Replica,
    roster: &Roster,
    rng: &mut impl CryptoRng,
) -> (String, Vec<(Path, Edit)>) {
    let (mut keys, progress) = RecordKeys::read(replica, roster);
    let mut id_bytes = [0; 8];
    let mut key = RecordKey([0; 32]);
    rng.fill_bytes(&mut id_bytes);
    rng.fill_bytes(&mut key.0);
    let mut id = HEXLOWER.encode(&id_bytes);
    if let KeyProgress::Unconfirmed(existing) = progress
        && let Some(existing_key) = keys.all.remove(&existing)
    {
        id = existing;
        key = existing_key;
    }

    let path = record_path(&id);
    let mut sealer = Sealer::new(replica, roster);
    let sealed = sealer.seal_with_current_key(&path, &system_record::field(KEY), &json!(key), rng);
    let mut edits = Vec::from_iter(sealer.into_new_epoch());
    edits.push(system_record::set(path, KEY, &sealed));
    (id, edits)
}

/// Returns the edit that lets a key encrypt.
pub fn confirmation_edit(id: &str) -> (Path, Edit) {
    system_record::set(record_path(id), IS_REPLICATED, &true)
}

fn record_path(id: &str) -> Path {
    system_record::path(&format!("{RECORDS}{id}"))
}
