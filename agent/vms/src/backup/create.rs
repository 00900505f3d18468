//! Makes a backup, and then verifies and prunes for its job.
//!
//! Each backup starts a dirty bitmap with a random name, which its manifest records. The next
//! backup is incremental only if the disks still have that very bitmap. The base's bitmap is
//! removed only after the commit, so a failed backup does not end the chain, and no state on the
//! host has to agree with the storage.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{BackupName, BackupOrder, BackupOrigin, BackupReport};
use peerage_vm::Result;
use peerage_vm::backup::{Catalog, Manifest, backup_name};
use peerage_vm::format::FIRST_FORMAT;
use peerage_vm::spec::VmSpec;
use tracing::{info, warn};

use super::bitmaps::{bitmap_prefix, find_base, keep_only_bitmap};
use super::maintenance::{is_of_job, verify_and_prune};
use super::repository::Repository;
use super::storage_thread::StorageThread;
use super::transfer::NewBackup;
use crate::backup_export::Export;
use crate::disk_metadata::{DiskEditor, DiskMetadata};
use crate::state::LockMode;
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

/// Makes a backup, unless the storage already has one from the same run of the job.
pub(super) fn create(worker: &Worker, order: &BackupOrder) -> Result<BackupReport> {
    let storage = StorageThread::start(worker, &order.storage, &order.vm)?;
    if worker.context.is_dry_run {
        let (vm, _lock) = lock_vm(worker, &order.vm, LockMode::Exclusive)?;
        vm.check_own_disks()?;
        return Ok(BackupReport::default());
    }

    // The storage comes first, so that a storage that already hangs does not get to lock the VM.
    storage.run(|repository| repository.lock_for_writing())?;
    let (vm, vm_lock) = lock_vm(worker, &order.vm, LockMode::Exclusive)?;
    let cluster = worker.context.cluster.clone();
    let catalog = storage.run(move |repository| {
        let catalog = repository.catalog()?;
        discard_incomplete(repository, &catalog, &cluster)?;
        Ok(catalog)
    })?;

    let name = match find_backup_of_run(&catalog, &worker.context.cluster, order) {
        Some(name) => {
            worker.channel.report("the storage already has the backup of this run");
            // The earlier attempt may have failed to sync its commit, and pruning relies on that.
            let existing = name.clone();
            storage.run(move |repository| repository.sync(&existing))?;
            name
        }
        None => back_up(worker, &vm, order, &storage, &catalog)?,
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
        if name.as_str().ends_with(&suffix) && !catalog.0.contains_key(&name) {
            repository.discard(&name)?;
        }
    }
    Ok(())
}

/// Returns the undamaged backup that an earlier attempt at the same run of a job has made.
fn find_backup_of_run(catalog: &Catalog, cluster: &str, order: &BackupOrder) -> Option<BackupName> {
    let job = order.job.as_ref()?;
    for (name, manifest) in catalog.of_cluster(cluster) {
        let is_of_run = is_of_job(manifest, job) && manifest.run_ms == Some(job.run_ms);
        if is_of_run && catalog.check(name).is_ok() {
            return Some(name.clone());
        }
    }
    None
}

/// Exports the disks, copies them and commits the backup. The caller holds the VM's lock.
fn back_up(
    worker: &Worker,
    vm: &Vm,
    order: &BackupOrder,
    storage: &StorageThread,
    catalog: &Catalog,
) -> Result<BackupName> {
    let (name, mut manifest) = draft_manifest(worker, vm, order, storage)?;
    info!(vm = %order.vm, backup = %name, "backup begun");
    let spec = manifest.spec.clone();
    let editor = DiskEditor::new(worker, &order.vm)?;
    let mut metadata = Vec::new();
    for disk in &spec.disks {
        metadata.push(editor.inspect(disk)?);
    }

    let base_bitmap = choose_base(worker, order, catalog, &metadata, &mut manifest);

    // A template gets no bitmap, because its linked clones keep its disks locked.
    let prefix = bitmap_prefix(&order.storage);
    if !spec.template && metadata.iter().all(|disk| disk.supports_bitmaps) {
        manifest.bitmap = Some(format!("{prefix}{:016x}", rand::random::<u64>()));
    }
    let new_bitmap = manifest.bitmap.clone();
    // Even a full backup keeps the base's bitmap until the commit, in case it fails.
    keep_only_bitmap(&editor, &spec, &metadata, &prefix, base_bitmap)?;

    let changes_since = if order.is_full { None } else { base_bitmap };
    let export = Export::new(worker, &editor, &spec, changes_since)?;
    let backup = NewBackup { worker, vm, order, storage, name: &name };
    backup.write(export, manifest)?;

    // The backup is committed, and the next one removes a bitmap that is left here.
    if let Err(why) = keep_only_bitmap(&editor, &spec, &metadata, &prefix, new_bitmap.as_deref()) {
        worker.channel.warn_of_error(&order.vm, &why);
    }
    Ok(name)
}

/// Looks for a base, and returns its bitmap. Unless a full backup was ordered, this also makes the
/// base the parent in `manifest`, or tells the user why there is none.
fn choose_base<'c>(
    worker: &Worker,
    order: &BackupOrder,
    catalog: &'c Catalog,
    metadata: &[DiskMetadata],
    manifest: &mut Manifest,
) -> Option<&'c str> {
    match find_base(catalog, manifest, metadata) {
        Ok((base_name, base)) => {
            if !order.is_full {
                manifest.origin.parent = Some(base_name.clone());
            }
            base.bitmap.as_deref()
        }
        Err(why) => {
            if !order.is_full {
                worker.channel.report(format_args!("this is a full backup, because {why}"));
            }
            None
        }
    }
}

/// Returns an unused name, and the manifest of a full backup without its files.
fn draft_manifest(
    worker: &Worker,
    vm: &Vm,
    order: &BackupOrder,
    storage: &StorageThread,
) -> Result<(BackupName, Manifest)> {
    let spec = vm.used_spec(worker)?;
    let context = worker.context.clone();
    warn_of_omissions(worker, vm, &spec)?;
    let time_ms = wait_for_unused_time(worker, storage)?;
    let name = backup_name(&context.cluster, time_ms)?;

    let job = order.job.as_ref();
    let manifest = Manifest {
        // The commit sets the format, once the contents are known.
        format: FIRST_FORMAT,
        origin: BackupOrigin {
            time_ms,
            cluster: context.cluster,
            node: context.node,
            node_id: context.node_id,
            job: job.map(|job| job.id.clone()),
            ..BackupOrigin::default()
        },
        run_ms: job.map(|job| job.run_ms),
        bitmap: None,
        spec,
        files: BTreeMap::new(),
    };
    Ok((name, manifest))
}

/// Warns of the parts of a VM that are not in `spec`, and so not in the backup.
fn warn_of_omissions(worker: &Worker, vm: &Vm, spec: &VmSpec) -> Result<()> {
    for disk in vm.spec.disks.iter().filter(|disk| spec.disk_on(&disk.volume_id()).is_none()) {
        worker
            .channel
            .warn(format_args!("{} is detached, so it is not in the backup", disk.name()));
    }
    if let Some(edits) = vm.edits()? {
        worker.channel.warn(format_args!(
            "the backup lacks the changes that were made outside of peerage ({edits})"
        ));
    }
    Ok(())
}

/// Returns the current time in milliseconds, as soon as no backup is named after it.
fn wait_for_unused_time(worker: &Worker, storage: &StorageThread) -> Result<u64> {
    // Names have a resolution of one second, so wait for the next second if this name is taken.
    let taken_names = storage.run(|repository| repository.names())?;
    let mut time_ms = now_ms();
    while taken_names.contains(&backup_name(&worker.context.cluster, time_ms)?) {
        worker.channel.check_cancelled()?;
        thread::sleep(Duration::from_millis(1000 - time_ms % 1000));
        time_ms = now_ms();
    }
    Ok(time_ms)
}
