//! The names and the contents of the parts that accompany an owner record.

use peerage_guest::vm::snapshot::Snapshot;
use peerage_vm::Result;
use peerage_vm::cloud_init::CloudInit;
use peerage_vm::ownership::OwnerRecord;
use peerage_vm::spec::VmSpec;
use serde::{Deserialize, Serialize};

use super::encryption::{PartKey, is_key_id};
use crate::error::AtPath as _;
use crate::records::snapshot_records::SavedVm;
use crate::records::state_files::StateFiles;
use crate::state::WithFormat;
use crate::storage_driver::OWNER_PART;
use crate::worker::Worker;

pub(super) const RECORD: &str = OWNER_PART;
pub(crate) const SECRETS_PREFIX: &str = "secrets-";

/// What a VM needs besides its spec and its disks.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Secrets {
    pub(crate) cloud_init: Option<CloudInit>,
    pub(crate) files: StateFiles,
}

pub(super) fn encode_secrets(worker: &Worker, spec: &VmSpec) -> Result<Vec<u8>> {
    let files = StateFiles::read_firmware(worker, spec)?;
    serde_json::to_vec(&Secrets { cloud_init: spec.cloud_init.clone(), files }).at(&spec.id)
}

/// Returns the name of a snapshot's part. It differs with its secrets and their key, since a part is
/// never rewritten.
pub(crate) fn snapshot_name(record: &OwnerRecord, snapshot: &Snapshot) -> String {
    let name = SavedVm::extension(snapshot);
    match key_id(record) {
        Some(id) => format!("{name}-secrets-{id}"),
        None if record.secrets.is_some() => format!("{name}-secrets"),
        None => name,
    }
}

/// Returns what a record says of its secrets: their digest, and after a hyphen the ID of their key.
pub(super) fn secrets_label(secrets: &[u8], key: Option<&PartKey>) -> String {
    match key {
        Some(key) => format!("{:.16}-{}", key.digest(secrets).to_hex().as_str(), key.id),
        None => blake3::hash(secrets).to_hex()[..16].to_owned(),
    }
}

/// Returns the ID of the key with which a record's secrets are encrypted.
pub(crate) fn key_id(record: &OwnerRecord) -> Option<&str> {
    let (_digest, id) = record.secrets.as_ref()?.split_once('-')?;
    is_key_id(id).then_some(id)
}

pub(super) fn encode_snapshot(record: &OwnerRecord, mut saved: SavedVm) -> Result<Vec<u8>> {
    if record.secrets.is_none() {
        saved.spec = saved.spec.without_secrets();
        saved.files = StateFiles::default();
    }
    serde_json::to_vec(&WithFormat::new(&saved)).at(&saved.spec.id)
}
