//! Storage for private keys and chains.
//!
//! For a per-node certificate they are in a file on that node, named after the key id. For a shared
//! certificate they are in its record, with the key sealed for the recipient nodes.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use peerage_base::atomic_file::{Replacement, sync_parent_dir};
use peerage_base::task::spawn_blocking;
use peerage_certs_proto::{CertCase, Key, KeyType, Material, Slot};
use peerage_crdt::Replica;
use peerage_node::replica::ReplicaHandle;
use peerage_types::sealing::Envelope;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;

use super::x509;
use crate::CertError;

/// Minimum age of an unreferenced key file before it is removed. A new file is briefly
/// unreferenced, because it is written before its record.
const ORPHAN_MIN_AGE: Duration = Duration::from_secs(600);

/// Length of the ids that [`x509::key_id`] returns.
const KEY_ID_HEX_DIGITS: usize = 32;

/// A private key and its chain, in PEM.
#[derive(Clone, Serialize, Deserialize)]
pub struct KeyAndChain {
    /// The private key.
    pub key: String,
    /// The chain; empty until the certificate is issued.
    pub chain: String,
}

/// This node's store of certificate keys.
pub struct Vault {
    folder: PathBuf,
    replica: ReplicaHandle,
    /// Serializes key generation, so that RSA does not occupy all threads and CPUs.
    keygen_lock: Mutex<()>,
}

impl Vault {
    pub(super) fn new(folder: PathBuf, replica: ReplicaHandle) -> Self {
        Self { folder, replica, keygen_lock: Mutex::default() }
    }

    pub(super) async fn generate_key(&self, kind: KeyType) -> Result<String, CertError> {
        let _guard = self.keygen_lock.lock().await;
        spawn_blocking(move || x509::generate(kind)).await.map_err(x509::generation_error)?
    }

    /// Stores a key and chain, and returns the data to write to the record.
    pub async fn store_key_and_chain(
        &self,
        case: &CertCase<'_>,
        pair: KeyAndChain,
    ) -> Result<(Key, Material), CertError> {
        let id = x509::key_id(&pair.key)?;
        let kind = Some(case.spec.key_type);
        let key = Key { id, kind, nodes: case.recipients() };
        if case.slot.node.is_some() {
            let id = key.id.clone();
            self.run_blocking(move |folder| write_key_file(folder, &id, &pair)).await?;
            return Ok((key, Material::default()));
        }

        // A shared key is sealed for each recipient, and stored in the record.
        let reading =
            self.replica.read(|replica| (replica.datacenter(), replica.keyring().own().public()));
        let (datacenter, own_public_key) = reading.await?;
        let mut recipients = Vec::new();
        for &node in &key.nodes {
            if node == case.fleet.me {
                recipients.push((node, own_public_key));
            } else if let Some(member) = case.fleet.roster.member(&node) {
                recipients.extend(member.sealing.map(|public_key| (node, public_key)));
            }
        }
        let path = case.slot.path();
        let KeyAndChain { key: text, chain } = pair;
        let sealed = spawn_blocking(move || {
            let location = Material::key_location(datacenter, &path);
            Envelope::seal(location, &text, recipients, &mut rand::rng())
        });
        let sealed = sealed.await.map_err(x509::generation_error)?;
        Ok((key, Material { key: Some(sealed), chain: Some(chain) }))
    }

    /// Loads a key and its chain. Returns `None` if this node does not have the key.
    pub(super) async fn load_key_and_chain(
        &self,
        slot: &Slot,
        key: &Key,
    ) -> Result<Option<KeyAndChain>, CertError> {
        let id = key.id.clone();
        let path = slot.path();
        if slot.node.is_some() {
            return self.run_blocking(move |folder| read_key_file(folder, &id)).await;
        }
        Ok(self.replica.read(move |replica| open_shared_key(replica, &path, &id)).await?)
    }

    /// Removes the files of all keys except `ids`. A file with an unexpired certificate is kept
    /// anyway, in case its record is damaged.
    pub(super) async fn remove_keys_except(
        &self,
        ids: BTreeSet<String>,
        now_ms: u64,
    ) -> Result<(), CertError> {
        self.run_blocking(move |folder| remove_key_files_except(folder, &ids, now_ms)).await
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, CertError> {
        let folder = self.folder.clone();
        let result = spawn_blocking(move || work(&folder)).await.map_err(io::Error::from).flatten();
        result
            .map_err(|error| CertError::Unavailable(format!("{}: {error}", self.folder.display())))
    }
}

fn write_key_file(folder: &Path, id: &str, pair: &KeyAndChain) -> io::Result<()> {
    if !folder.exists() {
        DirBuilder::new().mode(0o700).recursive(true).create(folder)?;
        sync_parent_dir(folder)?;
    }
    // Two certificates with the same key can be stored at once.
    let temp_path = folder.join(format!(".tmp{:x}", rand::random::<u64>()));
    Replacement::new(folder.join(id)).temp_path(temp_path).write(&serde_json::to_vec(pair)?)
}

fn read_key_file(folder: &Path, id: &str) -> io::Result<Option<KeyAndChain>> {
    // Validate the id, because any member can write it to a record.
    if id.len() != KEY_ID_HEX_DIGITS || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Ok(None);
    }
    match fs::read(folder.join(id)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => Ok(serde_json::from_slice(&bytes?).ok()),
    }
}

fn remove_key_files_except(folder: &Path, ids: &BTreeSet<String>, now_ms: u64) -> io::Result<()> {
    // The directory does not exist until the first key is stored.
    let Ok(entries) = fs::read_dir(folder) else { return Ok(()) };
    for entry in entries.flatten() {
        let age = entry.metadata()?.modified()?.elapsed().unwrap_or_default();
        let id = entry.file_name().to_string_lossy().into_owned();
        if age <= ORPHAN_MIN_AGE || ids.contains(&id) {
            continue;
        }

        let chain = read_key_file(folder, &id)?
            .and_then(|pair| x509::Chain::checked(&pair.chain, &pair.key).ok());
        if chain.is_none_or(|chain| chain.leaf.until_ms <= now_ms) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Decrypts the key `id` in the record of a shared certificate.
fn open_shared_key(replica: &Replica, path: &peerage_crdt::Path, id: &str) -> Option<KeyAndChain> {
    let Material { key, chain } = Material::of(replica.document(path)?, id)?;
    let location = Material::key_location(replica.datacenter(), path);
    let key = key?.open(location, &replica.node_id(), replica.keyring().own())?;
    Some(KeyAndChain { key, chain: chain.unwrap_or_default() })
}
