//! Plans the restore of one disk of a backup, as an additional disk of an existing VM.
//!
//! Only the data comes from the backup. The copy has neither the serial number of its original nor a
//! place in the boot order, so the VM does not take it for that disk.
//!
//! It does have the file system UUIDs and volume groups of its original, so a guest that boots with both
//! may mount the wrong one. Beside its original, the copy is therefore detached in the spec.

use peerage_guest::vm::hardware::HardwareSettings;
use peerage_guest::vm::{DiskOptions, DiskRestore};

use super::disks::DiskContent;
use super::draft::{Draft, Plan};
use super::host::PlanHost;
use super::restore::RestoreSource;
use crate::spec::{Disk, VmSpec};
use crate::{Result, fail, fail_at};

/// Plans `target` with one more disk, on `storage` or else beside its first disk.
///
/// # Errors
/// The backup lacks that disk, or the VM or the storage cannot take it.
pub fn plan_disk_restore(
    host: &dyn PlanHost,
    source: &RestoreSource<'_>,
    target: &VmSpec,
    request: &DiskRestore,
    storage: Option<&str>,
) -> Result<Plan> {
    if target.template {
        fail!(
            Refused,
            "{name} is a template, whose disks cannot change: change a clone, or convert it to a \
             VM first",
            name = target.name
        );
    }
    let saved = source.spec.disks.iter().find(|disk| disk.name() == request.name);
    let Some(chain) = saved.and_then(|disk| source.chains.get(&disk.index)) else {
        let names: Vec<String> = source.spec.disks.iter().map(Disk::name).collect();
        fail_at!(
            "disk",
            NotFound,
            "the backup has no disk {name:?}: choose from {names}",
            name = format!("{:.40}", request.name),
            names = names.join(", ")
        );
    };

    let first_storage = target.disks.first().and_then(|disk| disk.chain.volume.storage());
    let options = DiskOptions {
        storage: storage.or(first_storage).map(str::to_owned),
        size: Some(chain.size),
        bus: request.bus,
        backup: Some(false),
        ..DiskOptions::default()
    };
    let mut draft = Draft::new(host, target.clone());
    draft.add_disk(&options, DiskContent::CopyOf(chain))?;
    draft.place_built_in_devices(Some(target), &HardwareSettings::default())?;
    let has_original = target.id == source.spec.id
        && target.attached_disks().any(|disk| disk.name() == request.name);
    for disk in &mut draft.spec.disks {
        disk.is_detached |= has_original && target.disk_on(&disk.volume_id()).is_none();
    }
    draft.finish()
}
