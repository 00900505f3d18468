//! Makes a backup, and then verifies and prunes for its job.
//!
//! Each backup starts a dirty bitmap with a random name, which its manifest records. The next one is
//! incremental only if the disks still have that very bitmap. It is removed only after the commit, so
//! a failed backup costs no chain, and no state on the host has to agree with the storage.

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::Duration;

use peerage_guest::vm::{
    BackupName, BackupOrder, BackupOrigin, BackupReport, Consistency, JobOrder, VmErrorKind,
};
use peerage_vm::backup::{
    BackupFile, CHAIN_LENGTH_MAX, Catalog, MANIFEST_FORMAT, Manifest, backup_name, disk_file,
};
use peerage_vm::spec::Disk;
use peerage_vm::{Result, fail};

use super::copy::{copy_disk, read_error};
use super::nbd::NbdClient;
use super::repository::{Repository, unreadable_manifest};
use super::storage_thread::StorageThread;
use crate::backup_export::Export;
use crate::disk_metadata::{BITMAP_PREFIX, DiskEditor, DiskMetadata};
use crate::state::LockMode;
use crate::state_files::StateFiles;
use crate::vm::Vm;
use crate::vm_lock::lock_vm;
use crate::worker::{Worker, now_ms};

const DAY_MS: u64 = 86_400_000;

pub(super) fn create(worker: &Worker, order: &BackupOrder) -> Result<BackupReport> {
    let storage = StorageThread::start(worker, &order.storage, &order.vm)?;
    if worker.context.is_dry_run {
        lock_vm(worker, &order.vm, LockMode::Exclusive)?.0.check_own_disks()?;
        return Ok(BackupReport::default());
    }
    // A storage that already hangs does not get to lock the VM.
    storage.run(|repository| repository.lock_shared(true))?;
    let (vm, lock) = lock_vm(worker, &order.vm, LockMode::Exclusive)?;
    let suffix = format!("Z-{:.8}", worker.context.cluster);
    let catalog = storage.run(move |repository| {
        let catalog = repository.catalog()?;
        let mut names = repository.names()?;
        names.retain(|it| it.as_str().ends_with(&suffix) && !catalog.0.contains_key(it));
        names.iter().try_for_each(|it| repository.discard(it)).map(|()| catalog)
    })?;
    let is_of_run = |it: &Manifest| {
        order.job.as_ref().is_some_and(|job| {
            it.origin.job.as_ref() == Some(&job.id) && it.run_ms == Some(job.run_ms)
        })
    };
    let name = match catalog
        .of_cluster(&worker.context.cluster)
        .find(|(name, it)| is_of_run(it) && catalog.check(name).is_ok())
    {
        Some((name, _)) => {
            worker.channel.report("the storage already has the backup of this run");
            name.clone()
        }
        None => back_up(worker, &vm, order, &storage, &catalog)?,
    };
    drop(lock);
    let order = order.clone();
    storage.run(move |repository| {
        let problem = order.job.iter().find_map(|job| maintain(repository, job, &name).err());
        Ok(BackupReport {
            backups: repository.catalog()?.to_api(&order.storage, &order.vm),
            created: Some(name),
            problem: problem.map(|it| it.message),
            is_partial: false,
        })
    })
}

fn back_up(
    worker: &Worker,
    vm: &Vm,
    order: &BackupOrder,
    storage: &StorageThread,
    catalog: &Catalog,
) -> Result<BackupName> {
    let (name, mut manifest) = draft_manifest(worker, vm, order, storage)?;
    let spec = manifest.spec.clone();
    let editor = DiskEditor::new(worker, &order.vm)?;
    let metadata = spec.disks.iter().map(|it| editor.inspect(it)).collect::<Result<Vec<_>>>()?;
    let base = find_base(catalog, &manifest, &metadata);
    if let Some(why) = base.as_ref().err().filter(|_| !order.is_full) {
        worker.channel.report(format_args!("this is a full backup, because {why}"));
    }
    let old_bitmap = base.as_ref().ok().and_then(|it| catalog.manifest(it)?.bitmap.as_deref());
    manifest.origin.parent = base.ok().filter(|_| !order.is_full).cloned();

    // Each storage has its own chain. Linked clones keep a template's disks locked.
    let prefix =
        format!("{BITMAP_PREFIX}{:.8}-", blake3::hash(order.storage.as_bytes()).to_hex().as_str());
    let has_bitmaps = !spec.template && metadata.iter().all(|it| it.supports_bitmaps);
    manifest.bitmap = has_bitmaps.then(|| format!("{prefix}{:016x}", rand::random::<u64>()));
    let keep_only = |kept: Option<&str>| {
        let is_obsolete = |it: &str| it.starts_with(&prefix) && Some(it) != kept;
        let mut disks = spec
            .disks
            .iter()
            .zip(&metadata)
            .filter(|it| !spec.template && it.1.bitmaps.keys().any(|it| is_obsolete(it)));
        disks.try_for_each(|(disk, _)| editor.remove_bitmaps(disk, is_obsolete))
    };
    keep_only(old_bitmap)?;

    let export = Export::new(worker, &editor, &spec, old_bitmap.filter(|_| !order.is_full))?;
    let copied = export.begin(manifest.bitmap.as_deref(), order.freezes).and_then(|consistency| {
        // A VM with a saved memory state has not flushed its caches.
        manifest.origin.consistency = if vm.is_saved { Consistency::Crash } else { consistency };
        worker.libvirt.disconnect();
        copy_files(worker, &export, storage, &name, &manifest)
    });
    let ended = export.end();
    let new_bitmap = manifest.bitmap.clone();
    let own = name.clone();
    let committed = copied.and_then(|files| {
        manifest.files = files;
        storage.run(move |it| {
            it.check_images(&own, &manifest).and_then(|()| it.commit(&own, &manifest))
        })
    });
    if let Err(cause) = committed {
        storage.clean_up(move |repository| repository.discard(&name));
        return Err(match ended {
            Ok(()) => cause,
            Err(why) => why.kind.error(format_args!("{cause}; {why}")),
        });
    }
    ended?;
    keep_only(new_bitmap.as_deref()).unwrap_or_else(|why| worker.channel.warn(why));
    Ok(name)
}

/// Returns an unused name, and the manifest of a full backup without its files.
fn draft_manifest(
    worker: &Worker,
    vm: &Vm,
    order: &BackupOrder,
    storage: &StorageThread,
) -> Result<(BackupName, Manifest)> {
    let spec = vm.used_spec()?;
    let context = worker.context.clone();
    for disk in vm.spec.disks.iter().filter(|it| spec.disk_at(&it.path()).is_none()) {
        worker
            .channel
            .warn(format_args!("{} is detached, so it is not in the backup", disk.name()));
    }
    if let Some(edits) = vm.edits()? {
        worker.channel.warn(format_args!(
            "the backup lacks the changes that were made outside of peerage ({edits})"
        ));
    }
    let taken = storage.run(|it| it.names())?;
    let mut time_ms = now_ms();
    while taken.contains(&backup_name(&context.cluster, time_ms)?) {
        worker.channel.check_cancelled()?;
        thread::sleep(Duration::from_millis(1000 - time_ms % 1000));
        time_ms = now_ms();
    }
    let name = backup_name(&context.cluster, time_ms)?;
    let job = order.job.as_ref();
    let manifest = Manifest {
        format: MANIFEST_FORMAT,
        origin: BackupOrigin {
            time_ms,
            cluster: context.cluster,
            node: context.node,
            node_id: context.node_id,
            job: job.map(|it| it.id.clone()),
            ..BackupOrigin::default()
        },
        run_ms: job.map(|it| it.run_ms),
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
) -> Result<&'c BackupName> {
    if next.spec.template {
        fail!(Refused, "the disks of a template have no dirty bitmaps");
    }
    if let Some((disk, _)) = next.spec.disks.iter().zip(metadata).find(|it| !it.1.supports_bitmaps)
    {
        fail!(Refused, "{} is not a qcow2 image that can hold a dirty bitmap", disk.name());
    }
    let is_tracked = |it: &Manifest| {
        it.bitmap
            .as_ref()
            .is_some_and(|name| metadata.iter().all(|it| it.bitmaps.get(name) == Some(&true)))
    };
    let own = || catalog.of_cluster(&next.origin.cluster);
    let Some((name, base)) = own().find(|it| is_tracked(it.1)).or(own().next()) else {
        fail!(Refused, "the storage has no earlier one");
    };
    let layout = |it: &Disk| (it.index, it.path(), it.chain.size);
    if !base.spec.disks.iter().map(layout).eq(next.spec.disks.iter().map(layout)) {
        fail!(Refused, "a disk was added, removed, grown, moved or restored");
    }
    if catalog.check(name).is_err() {
        fail!(Refused, "the last one is damaged");
    }
    if catalog.lineage(name).count() >= CHAIN_LENGTH_MAX {
        fail!(Refused, "the chain has reached {CHAIN_LENGTH_MAX} backups");
    }
    // Last, because a failed attempt has removed the bitmap in the cases above.
    if !is_tracked(base) {
        fail!(
            Refused,
            "the dirty bitmap of the last one is gone, as after a crash, a migration or a rollback"
        );
    }
    Ok(name)
}

fn copy_files(
    worker: &Worker,
    export: &Export<'_>,
    storage: &StorageThread,
    name: &BackupName,
    manifest: &Manifest,
) -> Result<BTreeMap<String, BackupFile>> {
    let firmware = StateFiles::read_firmware(&worker.state, &manifest.spec)?.into_named();
    let own = name.clone();
    let check = || export.check_scratch_space();
    let mut files: BTreeMap<_, _> = storage.run_while(check, move |repository| {
        repository.begin(&own)?;
        firmware
            .into_iter()
            .map(|(file, bytes)| Ok((file.to_owned(), repository.write(&own, file, &bytes)?)))
            .collect()
    })?;
    let total = manifest.spec.disks.iter().map(|it| it.chain.size.0).sum();
    let mut done = 0;
    for disk in &manifest.spec.disks {
        worker.channel.report(format_args!("backing up {} ({})", disk.name(), disk.chain.size));
        let name = name.clone();
        let parent = manifest.origin.parent.clone();
        let source = disk.clone();
        let copied = export.read_disk(disk, |stream, bitmap| {
            storage.run_while(check, move |repository| {
                let client = NbdClient::open(stream, &source.name(), bitmap.as_deref())
                    .map_err(read_error)?;
                if client.size != source.chain.size.0 {
                    fail!(
                        Failed,
                        "{} was resized outside of peerage: stop and start the VM",
                        source.name()
                    );
                }
                let target = repository.layer(&name, &disk_file(&source));
                let backing = parent
                    .map(|it| target.backing_name(&repository.layer(&it, &disk_file(&source))));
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

/// Verifies what is due of a job's backups. Unless that finds damage, it then prunes them.
fn maintain(repository: &mut Repository, job: &JobOrder, new: &BackupName) -> Result<()> {
    let mut catalog = repository.catalog()?;
    let cluster = &catalog.check(new)?.origin.cluster;
    let own = catalog.of_cluster(cluster).filter(|it| it.1.origin.job.as_ref() == Some(&job.id));
    let mut due = BTreeSet::from_iter(own.flat_map(|it| catalog.lineage(it.0)).cloned());
    let interval_ms = u64::from(job.verify_days) * DAY_MS;
    due.retain(|name| {
        catalog.0.get(name).filter(|it| it.manifest.is_some()).is_some_and(|it| {
            match it.verified_ms {
                Some(at) => interval_ms > 0 && at.abs_diff(now_ms()) >= interval_ms,
                None => interval_ms > 0 || it.damage.is_some(),
            }
        })
    });
    let due = Vec::from_iter(due);
    let before = catalog.0.clone();
    repository.verify(&mut catalog, &due)?;
    // Damage is reported once.
    let mut unknown =
        due.iter().filter(|it| before[*it].verified_ms.is_none() || before[*it].damage.is_none());
    if let Some(why) = unknown.find_map(|it| catalog.0[it].damage.as_ref()) {
        fail!(Failed, "{why}");
    }

    match repository.lock_for_deletion() {
        // The next run prunes.
        Err(why) if why.kind == VmErrorKind::Busy => repository.channel.warn(why),
        locked => {
            for name in locked.and_then(|()| repository.catalog())?.expired(job, new) {
                repository.channel.report(format_args!("pruning the backup {name}"));
                repository.delete(&name)?;
            }
        }
    }
    catalog.newest_unreadable().map_or(Ok(()), |name| Err(unreadable_manifest(name)))
}
