//! Finds the VMs on a storage by their records, and says what a takeover cannot bring back.

use std::collections::BTreeMap;

use peerage_guest::vm::{Firmware, StoredVm, VmId};
use peerage_vm::ownership::OwnerRecord;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::warn;

use super::disks::has_usual_name;
use super::parse_spec;
use crate::ownership::reading::read_at;
use crate::storage::locations;
use crate::worker::Worker;

/// Maximum length of a text from a record, in characters.
const TEXT_CHARS_MAX: usize = 200;

/// Returns every VM that has a record on a storage.
pub(crate) fn list(worker: &Worker, storage: &str) -> Result<Vec<StoredVm>> {
    let mut vms = Vec::new();
    for (id, record) in read_all(worker, storage, None)? {
        vms.push(describe(worker, storage, id, &record));
    }
    Ok(vms)
}

/// Returns one VM that has a record on a storage.
pub(crate) fn find(worker: &Worker, storage: &str, id: &VmId) -> Result<StoredVm> {
    match read_all(worker, storage, Some(id))?.remove(id) {
        Some(record) => Ok(describe(worker, storage, id.clone(), &record)),
        None => fail!(NotFound, "the storage {storage} has no record of the VM's hardware"),
    }
}

/// Reads a record again, and checks that it has the owner and the generation that were listed.
pub(super) fn read_unchanged(worker: &Worker, listed: &StoredVm) -> Result<OwnerRecord> {
    let record = read_all(worker, &listed.storage, Some(&listed.id))?.remove(&listed.id);
    match record {
        Some(record)
            if record.generation == listed.generation && record.owner_name() == listed.node =>
        {
            Ok(record)
        }
        _ => fail!(Refused, "another node has just taken the VM: see `peerage guest list`"),
    }
}

/// Returns the latest record of each VM on a storage, or of `only` one.
fn read_all(
    worker: &Worker,
    storage: &str,
    only: Option<&VmId>,
) -> Result<BTreeMap<VmId, OwnerRecord>> {
    // The volume need not exist: it only selects the storage, so its VM and index are arbitrary.
    let any_volume = locations::disk_volume(worker, storage, &VmId::from_random(0), 0)?;
    let mut records = BTreeMap::<VmId, OwnerRecord>::new();
    for (id, volume) in worker.driver(&any_volume).find_spec_copies()? {
        if only.is_some_and(|only| *only != id) {
            continue;
        }
        let record = match read_at(worker, &id, &volume) {
            Ok(Some(record)) => record,
            Ok(None) => continue,
            Err(error) if only.is_some() => return Err(error),
            Err(error) => {
                warn!(vm = %id, %error, "cannot read an owner record");
                // With an empty record the VM is still listed, as damaged.
                OwnerRecord::default()
            }
        };
        if records.get(&id).is_none_or(|other| other.version() < record.version()) {
            records.insert(id, record);
        }
    }
    Ok(records)
}

fn describe(worker: &Worker, storage: &str, id: VmId, record: &OwnerRecord) -> StoredVm {
    let mut has_adopted_disks = false;
    let warnings = match parse_spec(record, &id) {
        Ok(spec) => {
            for disk in spec.disks.iter().filter(|disk| disk.chain.volume.storage().is_some()) {
                let own_storage = disk.chain.volume.storage_label();
                if let Ok(usual) = locations::disk_volume(worker, own_storage, &id, disk.index) {
                    has_adopted_disks |= !has_usual_name(&usual, &disk.chain.volume);
                }
            }
            describe_losses(record, &spec, record.secrets.is_some())
        }
        Err(error) => vec![error.message],
    };
    StoredVm {
        name: shorten(record.spec["name"].as_str().unwrap_or(id.as_str())),
        storage: storage.to_owned(),
        generation: record.generation,
        revision: record.revision,
        node: record.owner_name(),
        node_id: record.owner.node_id.as_deref().map(shorten),
        cluster: record.owner.cluster.as_deref().map(shorten),
        has_adopted_disks,
        warnings,
        id,
    }
}

fn shorten(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(TEXT_CHARS_MAX).collect()
}

/// Returns a warning for each thing that the storage lacks.
pub(super) fn describe_losses(
    record: &OwnerRecord,
    spec: &VmSpec,
    has_secrets: bool,
) -> Vec<String> {
    let mut warnings = Vec::new();
    if record.generation == 0 {
        warnings.push(
            "the VM's record has no generation, so it may lack the last change of the hardware, \
             and lists no snapshots; those remain inside the disks",
        );
    }
    if !has_secrets && spec.platform.firmware != Firmware::Bios {
        warnings.push(
            "the storage lacks the UEFI variables, so the boot entries and the Secure Boot keys \
             return to their defaults",
        );
    }
    if !has_secrets && spec.platform.tpm {
        warnings.push(
            "the storage lacks the TPM's state, so the VM gets an empty TPM, and an encrypted \
             guest needs its recovery key",
        );
    }
    if !has_secrets && spec.cloud_init.is_some() {
        warnings.push(
            "the storage lacks cloud-init's password and user-data, which matters only to a guest \
             that has never booted, and to clones",
        );
    }
    if record.is_rolling_back {
        warnings.push(
            "a rollback was interrupted, so the VM is left stopped: roll back to the snapshot again",
        );
    }
    warnings.into_iter().map(str::to_owned).collect()
}
