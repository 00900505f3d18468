//! Makes a backup, and then verifies and prunes for its job.
//!
//! Each backup starts a dirty bitmap with a random name, which its manifest records. The next
//! backup is incremental only if the disks still have that very bitmap. The base's bitmap is
//! removed only after the commit, so a failed backup does not end the chain, and no state on the
//! host has to agree with the storage.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{
    BackupName, BackupOrder, BackupOrigin, BackupReport, Consistency, JobOrder, VmErrorKind,
};
use peerage_vm::backup::{
    BackupFile, CHAIN_LENGTH_MAX, Catalog, CatalogEntry, Manifest, backup_name, disk_file,
};
use peerage_vm::format::FIRST_FORMAT;
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::{Result, fail};
use tracing::{info, warn};

use super::copy::{copy_disk, read_error};
use super::nbd::NbdClient;
use super::repository::{Repository, unreadable_manifest};
use super::storage_thread::StorageThread;
use crate::backup_export::{Export, Freeze};
use crate::disk_metadata::{BITMAP_PREFIX, DiskEditor, DiskMetadata};
use crate::state::LockMode;
use crate::state_files::StateFiles;
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

const DAY_MS: u64 = 86_400_000;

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
            let found = name.clone();
            storage.run(move |repository| repository.sync(&found))?;
            name
        }
        None => back_up(worker, &vm, order, &storage, &catalog)?,
    };
    drop(vm_lock);

    let order = order.clone();
    storage.run(move |repository| {
        let maintained = match &order.job {
            Some(job) => verify_and_prune(repository, job, &name),
            None => Ok(()),
        };
        if let Err(error) = &maintained {
            warn!(vm = %order.vm, %error, "cannot verify and prune the backups");
        }
        Ok(BackupReport {
            backups: repository.catalog()?.to_api(&order.storage, &order.vm),
            created: Some(name),
            problem: maintained.err().map(|error| error.message),
            is_partial: false,
        })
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

fn is_of_job(manifest: &Manifest, job: &JobOrder) -> bool {
    manifest.origin.job.as_ref() == Some(&job.id)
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

    // Even a full backup keeps the base's bitmap until the commit, in case it fails.
    let mut base_bitmap = None;
    match find_base(catalog, &manifest, &metadata) {
        Ok((base_name, base)) => {
            base_bitmap = base.bitmap.as_deref();
            if !order.is_full {
                manifest.origin.parent = Some(base_name.clone());
            }
        }
        Err(_) if order.is_full => {}
        Err(why) => worker.channel.report(format_args!("this is a full backup, because {why}")),
    }

    // A template gets no bitmap, because its linked clones keep its disks locked.
    let prefix = bitmap_prefix(&order.storage);
    if !spec.template && metadata.iter().all(|disk| disk.supports_bitmaps) {
        manifest.bitmap = Some(format!("{prefix}{:016x}", rand::random::<u64>()));
    }
    let new_bitmap = manifest.bitmap.clone();
    keep_only_bitmap(&editor, &spec, &metadata, &prefix, base_bitmap)?;

    // The export must be ended even if the copy fails, so errors are handled only afterwards.
    let changes_since = if order.is_full { None } else { base_bitmap };
    let freeze = if order.freezes { Freeze::IfPossible } else { Freeze::Never };
    let export = Export::new(worker, &editor, &spec, changes_since)?;
    let copied = match export.begin(new_bitmap.as_deref(), freeze) {
        Ok(consistency) => {
            // A VM with a saved memory state has not flushed its caches.
            manifest.origin.consistency =
                if vm.is_saved { Consistency::Crash } else { consistency };
            worker.hypervisor.disconnect();
            info!(vm = %order.vm, backup = %name, "copying the exported disks");
            copy_files(worker, &export, storage, &name, &manifest)
        }
        Err(why) => Err(why),
    };
    let ended = export.end();

    let committed = match copied {
        Ok(files) => check_and_commit(storage, name.clone(), Manifest { files, ..manifest }),
        Err(why) => Err(why),
    };
    if let Err(cause) = committed {
        warn!(vm = %order.vm, backup = %name, error = %cause, "backup failed");
        // The next backup repeats a failed cleanup.
        if let Err(error) = storage.clean_up(move |repository| repository.discard(&name)) {
            warn!(vm = %order.vm, %error, "cannot discard the failed backup");
        }
        return Err(match ended {
            Ok(()) => cause,
            Err(why) => why.kind.error(format_args!("{cause}; {why}")),
        });
    }
    info!(vm = %order.vm, backup = %name, "backup committed");
    ended?;

    if let Err(why) = keep_only_bitmap(&editor, &spec, &metadata, &prefix, new_bitmap.as_deref()) {
        worker.channel.warn_of_error(&order.vm, &why);
    }
    Ok(name)
}

fn check_and_commit(storage: &StorageThread, name: BackupName, manifest: Manifest) -> Result<()> {
    storage.run(move |repository| {
        repository.check_images(&name, &manifest)?;
        repository.commit(&name, &manifest)
    })
}

/// Returns the start of the names of a storage's bitmaps. Each storage has its own chain.
fn bitmap_prefix(storage: &str) -> String {
    let hash = blake3::hash(storage.as_bytes()).to_hex();
    format!("{BITMAP_PREFIX}{:.8}-", hash.as_str())
}

/// Removes the bitmaps whose names start with `prefix` from the disks, except for `kept_bitmap`.
fn keep_only_bitmap(
    editor: &DiskEditor<'_>,
    spec: &VmSpec,
    metadata: &[DiskMetadata],
    prefix: &str,
    kept_bitmap: Option<&str>,
) -> Result<()> {
    if spec.template {
        return Ok(());
    }
    let is_obsolete = |bitmap: &str| bitmap.starts_with(prefix) && Some(bitmap) != kept_bitmap;
    for (disk, disk_metadata) in spec.disks.iter().zip(metadata) {
        if disk_metadata.bitmaps.keys().any(|bitmap| is_obsolete(bitmap)) {
            editor.remove_bitmaps(disk, is_obsolete)?;
        }
    }
    Ok(())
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

    // Names have a resolution of one second, so wait for the next second if this name is taken.
    let taken_names = storage.run(|repository| repository.names())?;
    let mut time_ms = now_ms();
    while taken_names.contains(&backup_name(&context.cluster, time_ms)?) {
        worker.channel.check_cancelled()?;
        thread::sleep(Duration::from_millis(1000 - time_ms % 1000));
        time_ms = now_ms();
    }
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

/// Returns the backup that `next` can be based on, or why there is none.
fn find_base<'c>(
    catalog: &'c Catalog,
    next: &Manifest,
    metadata: &[DiskMetadata],
) -> Result<(&'c BackupName, &'c Manifest)> {
    if next.spec.template {
        fail!(Refused, "the disks of a template have no dirty bitmaps");
    }
    for (disk, disk_metadata) in next.spec.disks.iter().zip(metadata) {
        if !disk_metadata.supports_bitmaps {
            fail!(Refused, "{} is not a qcow2 image that can hold a dirty bitmap", disk.name());
        }
    }

    // Only a tracked backup can be the base. Without one, the newest backup gives the reason.
    let cluster = &next.origin.cluster;
    let tracked = catalog.of_cluster(cluster).find(|(_, backup)| is_tracked(backup, metadata));
    let newest = catalog.of_cluster(cluster).next();
    let Some((name, base)) = tracked.or(newest) else {
        fail!(Refused, "the storage has no earlier one");
    };

    let layout = |disk: &Disk| (disk.index, disk.volume_id(), disk.chain.size);
    let base_layout = base.spec.disks.iter().map(layout);
    let next_layout = next.spec.disks.iter().map(layout);
    if !base_layout.eq(next_layout) {
        fail!(Refused, "a disk was added, removed, grown, moved or restored");
    }
    if catalog.check(name).is_err() {
        fail!(Refused, "the last one is damaged");
    }
    if catalog.lineage(name).count() >= CHAIN_LENGTH_MAX {
        fail!(Refused, "the chain has reached {CHAIN_LENGTH_MAX} backups");
    }
    // This check is last. In the cases above, a failed attempt has also removed the bitmap, which
    // would hide the real reason.
    if !is_tracked(base, metadata) {
        fail!(
            Refused,
            "the dirty bitmap of the last one is gone, as after a crash, a migration or a rollback"
        );
    }
    Ok((name, base))
}

/// Returns whether the dirty bitmap that a backup has started is still valid on every disk.
fn is_tracked(backup: &Manifest, metadata: &[DiskMetadata]) -> bool {
    let Some(bitmap) = &backup.bitmap else { return false };
    metadata.iter().all(|disk| disk.bitmaps.get(bitmap) == Some(&true))
}

/// Marks the backup as incomplete, and writes its firmware files and its disks. Returns the lengths
/// and checksums, by file name.
fn copy_files(
    worker: &Worker,
    export: &Export<'_>,
    storage: &StorageThread,
    name: &BackupName,
    manifest: &Manifest,
) -> Result<BTreeMap<String, BackupFile>> {
    let firmware = StateFiles::read_firmware(worker, &manifest.spec)?.into_named();
    let check_space = || export.check_scratch_space();
    let backup = name.clone();
    let mut files = storage.run_while(check_space, move |repository| {
        repository.begin(&backup)?;
        let mut files = BTreeMap::new();
        for (file_name, bytes) in firmware {
            files.insert(file_name.to_owned(), repository.write(&backup, file_name, &bytes)?);
        }
        Ok(files)
    })?;

    let total: u64 = manifest.spec.disks.iter().map(|disk| disk.chain.size.0).sum();
    let mut done = 0;
    for disk in &manifest.spec.disks {
        worker.channel.report(format_args!("backing up {} ({})", disk.name(), disk.chain.size));
        let name = name.clone();
        let parent = manifest.origin.parent.clone();
        let source = disk.clone();
        let copied = export.read_disk(disk, |stream, bitmap| {
            storage.run_while(check_space, move |repository| {
                let client = open_export(stream, &source, bitmap.as_deref())?;
                let target = repository.layer(&name, &disk_file(&source));
                let backing = parent.map(|base| repository.backing_name(&name, &base, &source));
                copy_disk(client, &target, backing, |offset| {
                    repository.channel.progress((done + offset).min(total), total);
                    repository.note_progress()
                })
            })
        });
        files.insert(disk_file(disk), copied?);
        done += disk.chain.size.0;
    }
    Ok(files)
}

/// Opens the NBD export of a disk, and checks that it has the size in the spec.
fn open_export(stream: UnixStream, disk: &Disk, bitmap: Option<&str>) -> Result<NbdClient> {
    let client = NbdClient::open(stream, &disk.name(), bitmap).map_err(read_error)?;
    if client.size != disk.chain.size.0 {
        fail!(Failed, "{} was resized outside of peerage: stop and start the VM", disk.name());
    }
    Ok(client)
}

/// Verifies those of a job's backups that are due. Unless that finds new damage, it then deletes
/// the expired backups.
fn verify_and_prune(repository: &mut Repository, job: &JobOrder, new: &BackupName) -> Result<()> {
    let mut catalog = repository.catalog()?;
    let cluster = &catalog.check(new)?.origin.cluster;
    let due = due_for_verification(&catalog, cluster, job);
    let old_entries = catalog.0.clone();
    repository.verify(&mut catalog, &due)?;

    // Damage is reported only by the first verification that finds it.
    for name in &due {
        let old_entry = &old_entries[name];
        let was_reported = old_entry.verified_ms.is_some() && old_entry.damage.is_some();
        if !was_reported && let Some(why) = &catalog.0[name].damage {
            fail!(Failed, "{why}");
        }
    }

    match repository.lock_for_deletion() {
        Ok(()) => {
            for name in repository.catalog()?.expired(job, new) {
                repository.channel.report(format_args!("pruning the backup {name}"));
                repository.delete(&name)?;
            }
        }
        // The job's next run prunes instead.
        Err(why) if why.kind == VmErrorKind::Busy => {
            repository.channel.warn_of_error(&repository.vm, &why)
        }
        Err(why) => return Err(why),
    }

    match catalog.newest_unreadable() {
        Some(name) => Err(unreadable_manifest(name)),
        None => Ok(()),
    }
}

/// Returns the backups to verify now, among a job's backups and their bases, the oldest first.
fn due_for_verification(catalog: &Catalog, cluster: &str, job: &JobOrder) -> Vec<BackupName> {
    let mut names: BTreeSet<BackupName> = BTreeSet::new();
    for (name, manifest) in catalog.of_cluster(cluster) {
        if is_of_job(manifest, job) {
            names.extend(catalog.lineage(name).cloned());
        }
    }
    names.retain(|name| catalog.0.get(name).is_some_and(|entry| is_due(entry, job)));
    names.into_iter().collect()
}

fn is_due(entry: &CatalogEntry, job: &JobOrder) -> bool {
    if entry.manifest.is_none() {
        return false;
    }
    let job_verifies = job.verify_days > 0;
    let interval_ms = u64::from(job.verify_days) * DAY_MS;
    match entry.verified_ms {
        Some(verified_ms) => job_verifies && verified_ms.abs_diff(now_ms()) >= interval_ms,
        // Damage without a verdict is verified by any job, so that it gets reported.
        None => job_verifies || entry.damage.is_some(),
    }
}
