//! Makes a backup of a VM. If a scheduled *job* has ordered the backup, this then also verifies and
//! prunes that job's backups.
//!
//! Each backup starts a *dirty bitmap*, in which QEMU records the later writes to the disks. The
//! bitmap has a random name, which is stored in the backup's manifest. While the disks still have
//! that bitmap, the backup can be the *base* of an incremental backup. No other state on the host
//! has to agree with the storage.
//!
//! The closures for `storage.run` run on a separate thread, because the storage can hang.

use std::collections::BTreeMap;
use std::fs::File;

use peerage_guest::vm::{BackupName, BackupOrder, BackupReport, VmId};
use peerage_vm::backup::{Catalog, Manifest, SavedGuest, backup_name};
use peerage_vm::format::FIRST_FORMAT;
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::bitmaps::{BaseBackup, DiskBitmaps};
use super::container;
use super::maintenance::verify_and_prune;
use super::origin::{describe_origin, wait_for_unused_time};
use super::repository::Repository;
use super::storage_thread::StorageThread;
use super::transfer::NewBackup;
use crate::container::Containers;
use crate::container::record::Record;
use crate::export::{Export, check_io_threads};
use crate::state::LockMode;
use crate::storage::disk_metadata::DiskEditor;
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

enum Guest {
    Vm(Box<Vm>),
    Container(Box<Record>),
}

fn lock_guest(worker: &Worker, id: &VmId) -> Result<(Guest, File)> {
    if id.is_container() {
        let (record, lock) = Containers::new(worker)?.lock(id, LockMode::Exclusive)?;
        return Ok((Guest::Container(record.into()), lock));
    }
    let (vm, lock) = lock_vm(worker, id, LockMode::Exclusive)?;
    Ok((Guest::Vm(vm.into()), lock))
}

/// Makes a backup, unless the storage already has one from the same run of the job.
pub(super) fn create(worker: &Worker, order: &BackupOrder) -> Result<BackupReport> {
    let storage = StorageThread::start(worker, &order.storage, &order.vm)?;
    if worker.context.is_dry_run {
        if let (Guest::Vm(vm), _lock) = lock_guest(worker, &order.vm)? {
            vm.check_own_disks()?;
        }
        return Ok(BackupReport::default());
    }

    // Lock the storage before the VM. Otherwise a hung storage would keep the VM locked.
    storage.run(|repository| repository.lock_for_writing())?;
    let (guest, vm_lock) = lock_guest(worker, &order.vm)?;
    let cluster = worker.context.cluster.clone();
    let catalog = storage.run(move |repository| {
        let catalog = repository.catalog()?;
        discard_incomplete(repository, &catalog, &cluster)?;
        Ok(catalog)
    })?;

    let backup_of_run = match &order.job {
        Some(job) => catalog.backup_of_run(&worker.context.cluster, job, now_ms()),
        None => None,
    };
    let name = match backup_of_run.cloned() {
        Some(name) => {
            worker.channel.report("the storage already has the backup of this run");
            // The earlier attempt may have failed to sync this backup. It must be durable before
            // older backups are pruned.
            let existing = name.clone();
            storage.run(move |repository| repository.sync(&existing))?;
            name
        }
        None => match guest {
            Guest::Vm(vm) => back_up(worker, &vm, order, &storage, &catalog)?,
            Guest::Container(record) => {
                container::back_up(&Containers::new(worker)?, *record, order, &storage, &catalog)?
            }
        },
    };
    drop(vm_lock);

    let order = order.clone();
    storage.run(move |repository| maintain_and_report(repository, &order, name))
}

/// Verifies and prunes if a job has ordered the backup, and lists the remaining backups. The new
/// backup is already committed, so failed maintenance is only a problem in the report.
fn maintain_and_report(
    repository: &mut Repository,
    order: &BackupOrder,
    created: BackupName,
) -> Result<BackupReport> {
    let mut problem = None;
    if let Some(job) = &order.job
        && let Err(error) = verify_and_prune(repository, job, &created)
    {
        warn!(vm = %order.vm, %error, "cannot verify and prune the backups");
        problem = Some(error.message);
    }
    Ok(BackupReport {
        backups: repository.catalog()?.to_api(&order.storage, &order.vm),
        created: Some(created),
        problem,
        is_partial: false,
    })
}

/// Discards what this cluster's interrupted backups and deletions have left.
fn discard_incomplete(repository: &Repository, catalog: &Catalog, cluster: &str) -> Result<()> {
    // A backup's name is its time in UTC, followed by the start of its cluster's ID.
    let suffix = format!("Z-{:.8}", cluster);
    for name in repository.names()? {
        let is_of_this_cluster = name.as_str().ends_with(&suffix);
        let is_committed = catalog.0.contains_key(&name);
        if is_of_this_cluster && !is_committed {
            repository.discard(&name)?;
        }
    }
    Ok(())
}

/// Exports the disks, copies them and commits the backup. The caller holds the VM's lock.
fn back_up(
    worker: &Worker,
    vm: &Vm,
    order: &BackupOrder,
    storage: &StorageThread,
    catalog: &Catalog,
) -> Result<BackupName> {
    check_io_threads(worker, vm)?;
    let spec = spec_to_back_up(worker, vm)?;
    warn_of_omissions(worker, vm, &spec)?;
    let time_ms = wait_for_unused_time(worker, storage)?;
    let name = backup_name(&worker.context.cluster, time_ms)?;
    info!(vm = %order.vm, backup = %name, "backup begun");

    let editor = DiskEditor::new(worker, &order.vm)?;
    let bitmaps = DiskBitmaps::inspect(&editor, &spec, &order.storage)?;

    let possible_base = bitmaps.find_base(catalog, &worker.context.cluster, &name);
    // Even a full backup keeps this bitmap until the commit, so that a failure does not prevent
    // the next backup from being incremental.
    let old_bitmap = possible_base.as_ref().ok().map(|base| base.bitmap);
    let base = if order.is_full { None } else { base_or_report_why_not(worker, possible_base) };
    bitmaps.remove_all_except(old_bitmap)?;

    let new_bitmap = bitmaps.generate_name();
    let excluded = vm.used_disks().filter(|disk| !disk.settings.backup);
    let manifest = Manifest {
        // The format and the files are filled in once the contents are known.
        format: FIRST_FORMAT,
        files: BTreeMap::new(),
        origin: describe_origin(worker, order, time_ms, base.as_ref()),
        run_ms: order.job.as_ref().map(|job| job.run_ms),
        sequence: Some(catalog.next_sequence()),
        bitmap: new_bitmap.clone(),
        guest: SavedGuest::Vm(spec.clone().into()),
        excluded_disks: excluded.map(|disk| disk.index).collect(),
    };

    // The export is QEMU's view of the disks at one point in time.
    let export = Export::new(worker, &editor, &spec, base.map(|base| base.bitmap))?;
    let backup = NewBackup { worker, vm, spec: &spec, order, storage, name: &name };
    backup.copy_and_commit(export, manifest)?;

    // A failure here is only a warning, because the next backup also removes the old bitmap.
    if let Err(why) = bitmaps.remove_all_except(new_bitmap.as_deref()) {
        worker.channel.warn_of_error(&order.vm, &why);
    }
    Ok(name)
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
