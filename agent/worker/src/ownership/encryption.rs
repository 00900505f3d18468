//! Encrypts the parts of an owner record that have secrets, so that a shared storage does not reveal them.
//!
//! An encrypted part is [`MAGIC`], the key's ID, a newline, a random nonce, and the ciphertext of
//! ChaCha20-Poly1305 (RFC 8439). The VM's UUID is the associated data. Any other part is plain JSON.

use std::fs;
use std::path::Path;

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use peerage_base::atomic_file::Replacement;
use peerage_guest::vm::VmId;
use peerage_inventory::record_keys::RecordKey;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use crate::error::{AtPath as _, optional};
use crate::state::durable;
use crate::worker::Worker;

/// The start of an encrypted part, with the number of its format.
const MAGIC: &[u8] = b"peerage-encrypted-1 ";

/// The extension of a key's copy in the state directory, which serves a recovery in another cluster.
const KEY_EXTENSION: &str = "key";

const KEY_ID_DIGITS: usize = 16;

/// A key with its ID.
pub(crate) struct PartKey {
    pub(crate) id: String,
    key: RecordKey,
}

impl PartKey {
    /// Returns the key that encrypts a VM's secrets. A VM on local storages has none: whoever can read
    /// those can also read libvirt's own files, and a reinstalled host has lost the key.
    pub(crate) fn for_vm(worker: &Worker, spec: &VmSpec) -> Option<Self> {
        let context = &worker.context;
        let is_local = spec.disks.iter().all(|disk| {
            let Some(id) = disk.chain.volume.storage() else { return true };
            context.storages.iter().any(|storage| storage.id == id && !storage.is_shared)
        });
        if is_local {
            return None;
        }
        let id = context.record_keys.current.clone().filter(|id| is_key_id(id))?;
        Some(Self { key: context.record_keys.all.get(&id)?.clone(), id })
    }

    /// Finds a key among those of the cluster, or else in the state directory.
    pub(crate) fn find(worker: &Worker, id: &str) -> Result<Option<Self>> {
        if !is_key_id(id) {
            return Ok(None);
        }
        if let Some(key) = worker.context.record_keys.all.get(id) {
            return Ok(Some(Self { id: id.to_owned(), key: key.clone() }));
        }
        let path = Self::copy_path(worker, id);
        let Some(bytes) = optional(fs::read(&path).at(&path))? else { return Ok(None) };
        let Ok(key) = bytes.try_into() else { fail!(Failed, "{path} is damaged") };
        Ok(Some(Self { id: id.to_owned(), key: RecordKey(key) }))
    }

    /// Returns the path of a key's copy on each host that has encrypted with it.
    pub(crate) fn copy_path(worker: &Worker, id: &str) -> String {
        worker.state.path(id, KEY_EXTENSION)
    }

    /// Returns a digest that reveals nothing of `plain`.
    pub(crate) fn digest(&self, plain: &[u8]) -> blake3::Hash {
        let digest_key =
            blake3::derive_key("peerage digest of an owner record's part", &self.key.0);
        blake3::keyed_hash(&digest_key, plain)
    }

    /// Encrypts a part, after keeping a copy of the key.
    pub(crate) fn encrypt(&self, worker: &Worker, vm: &VmId, plain: &[u8]) -> Result<Vec<u8>> {
        let path = Self::copy_path(worker, &self.id);
        if !Path::new(&path).exists() {
            let replacement = Replacement::new(&path).temp_path(format!("{path}.{vm}"));
            durable::replace(replacement, &self.key.0, &path)?;
        }

        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut data = plain.to_vec();
        let sealed = self.cipher().seal_in_place_append_tag(
            Nonce::assume_unique_for_key(nonce),
            Aad::from(vm.as_str()),
            &mut data,
        );
        sealed.expect("a part is far below the cipher's limit of 256 GiB");
        Ok([MAGIC, self.id.as_bytes(), b"\n", &nonce, &data].concat())
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.key.0);
        LessSafeKey::new(key.expect("the key has 32 bytes"))
    }
}

/// Returns whether text from the agent or a storage is the ID of a key, and so can name a file.
pub(crate) fn is_key_id(text: &str) -> bool {
    text.len() == KEY_ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the plain text of a part. Returns `None` if it is damaged, or its key is missing.
pub(crate) fn decrypt(worker: &Worker, vm: &VmId, part: Vec<u8>) -> Result<Option<Vec<u8>>> {
    let Some(rest) = part.strip_prefix(MAGIC) else { return Ok(Some(part)) };
    let Some(id_end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
    let Some((nonce, ciphertext)) = rest[id_end + 1..].split_first_chunk() else { return Ok(None) };
    let Some(key) = PartKey::find(worker, &String::from_utf8_lossy(&rest[..id_end]))? else {
        return Ok(None);
    };

    let mut data = ciphertext.to_vec();
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let plain = key.cipher().open_in_place(nonce, Aad::from(vm.as_str()), &mut data);
    Ok(plain.ok().map(|plain| plain.to_vec()))
}
