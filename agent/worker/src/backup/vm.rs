//! Backs the disks of a VM up, in full or as an increment.
//!
//! Each backup starts a *dirty bitmap*, in which QEMU records the later writes to the disks. The
//! bitmap has a random name, which is stored in the backup's manifest. While the disks still have
//! that bitmap, the backup can be the *base* of an incremental backup. No other state on the host
//! has to agree with the storage.

use std::fs::File;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupRef, RestoreOptions, VmDetails, VmId};
use peerage_vm::backup::{Catalog, SavedGuest};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::backend::{BackupContents, BackupSource, WriteBackup};
use super::bitmaps::{BaseBackup, DiskBitmaps};
use super::draft::Draft;
use super::transfer::Transfer;
use super::{remote, restore};
use crate::export::{Export, check_io_threads};
use crate::state::LockMode;
use crate::storage::disk_metadata::DiskEditor;
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::Worker;

pub(crate) struct VmBackups;

impl BackupContents for VmBackups {
    fn check(&self, worker: &Worker, id: &VmId) -> Result<()> {
        let (vm, _lock) = lock_vm(worker, id, LockMode::Exclusive)?;
        vm.check_own_disks()
    }

    fn lock<'a>(&self, worker: &'a Worker, id: &VmId) -> Result<(WriteBackup<'a>, File)> {
        let (vm, lock) = lock_vm(worker, id, LockMode::Exclusive)?;
        Ok((Box::new(move |draft, catalog| back_up(&vm, draft, catalog)), lock))
    }

    fn has_booted(&self, worker: &Worker, id: &VmId) -> Result<bool> {
        const PING_TIMEOUT_S: u32 = 3;
        Ok(worker.hypervisor.run_in_guest(id, "guest-ping", PING_TIMEOUT_S).is_ok())
    }

    fn restore(
        &self,
        worker: &Worker,
        id: &BackupRef,
        options: &RestoreOptions,
        source: BackupSource,
    ) -> Result<VmDetails> {
        restore::restore(worker, id, options, source)
    }

    fn send(&self, worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()> {
        remote::send(worker, id, frames)
    }
}

/// Exports the disks, copies them and commits the backup. The caller holds the VM's lock.
fn back_up(vm: &Vm, draft: &Draft<'_>, catalog: &Catalog) -> Result<()> {
    let Draft { worker, order, .. } = *draft;
    check_io_threads(worker, vm)?;
    let spec = spec_to_back_up(worker, vm)?;
    warn_of_omissions(worker, vm, &spec)?;

    let editor = DiskEditor::new(worker, &order.vm)?;
    let bitmaps = DiskBitmaps::inspect(&editor, &spec, &order.place())?;

    let possible_base = bitmaps.find_base(catalog, &worker.context.cluster, &draft.name);
    // Even a full backup keeps this bitmap until the commit, so that a failure does not prevent
    // the next backup from being incremental.
    let old_bitmap = possible_base.as_ref().ok().map(|base| base.bitmap);
    let base = if order.is_full { None } else { base_or_report_why_not(worker, possible_base) };
    bitmaps.remove_all_except(old_bitmap)?;

    let new_bitmap = bitmaps.generate_name();
    let excluded = vm.used_disks().filter(|disk| !disk.settings.backup);
    let mut manifest = draft.manifest(catalog, SavedGuest::Vm(spec.clone().into()));
    manifest.origin.parent = base.as_ref().map(|base| base.name.clone());
    manifest.bitmap = new_bitmap.clone();
    manifest.excluded_disks = excluded.map(|disk| disk.index).collect();

    // The export is QEMU's view of the disks at one point in time.
    let export = Export::new(worker, &editor, &spec, base.map(|base| base.bitmap))?;
    Transfer { draft, vm, spec: &spec }.copy_and_commit(export, manifest)?;

    // A failure here is only a warning, because the next backup also removes the old bitmap.
    if let Err(why) = bitmaps.remove_all_except(new_bitmap.as_deref()) {
        worker.channel.warn_of_error(&order.vm, &why);
    }
    Ok(())
}

/// Returns the VM's spec with only the disks that go into a backup.
fn spec_to_back_up(worker: &Worker, vm: &Vm) -> Result<VmSpec> {
    let mut spec = vm.used_spec(worker)?;
    let has_disks = !spec.disks.is_empty();
    spec.disks.retain(|disk| disk.settings.backup);
    if has_disks && spec.disks.is_empty() {
        fail!(
            Refused,
            "all disks of {name} are excluded from backups: include one with `peerage guest set \
             --set-disk DISK,backup=true`",
            name = spec.name
        );
    }
    Ok(spec)
}

fn base_or_report_why_not<'c>(
    worker: &Worker,
    possible_base: Result<BaseBackup<'c>>,
) -> Option<BaseBackup<'c>> {
    match possible_base {
        Ok(base) => Some(base),
        Err(why) => {
            worker.channel.report(format_args!("this is a full backup, because {why}"));
            None
        }
    }
}

/// Warns of the parts of a VM that are not in `spec`, and so not in the backup.
fn warn_of_omissions(worker: &Worker, vm: &Vm, spec: &VmSpec) -> Result<()> {
    for disk in vm.spec.disks.iter().filter(|disk| spec.disk_on(&disk.volume_id()).is_none()) {
        let name = disk.name();
        if disk.settings.backup {
            worker.channel.warn(format_args!("{} is detached, so it is not in the backup", name));
        } else {
            worker.channel.report(format_args!("{name} is excluded from backups"));
        }
    }
    if let Some(edits) = vm.edits()? {
        worker.channel.warn(format_args!(
            "the backup lacks the changes that were made outside of peerage ({edits})"
        ));
    }
    Ok(())
}
