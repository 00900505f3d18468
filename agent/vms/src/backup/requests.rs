//! Dispatches the requests about backups, and serves those that need no VM.

use std::time::{Duration, Instant};

use peerage_guest::vm::{BackupRef, BackupReport, BackupRequest, VmId, VmOutcome};
use peerage_vm::backup::Catalog;
use peerage_vm::{Result, fail};

use super::create::create;
use super::repository::{Repository, root_dir, unreadable_manifest};
use super::restore::restore;
use super::storage_thread::StorageThread;
use crate::storage::files;
use crate::worker::Worker;

/// A list takes no further VM once it has this many backups, or has taken this long.
const LISTED_MAX: usize = 1000;
const LIST_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) fn serve(worker: &Worker, request: BackupRequest) -> Result<VmOutcome> {
    let is_dry_run = worker.context.is_dry_run;
    let report = match request {
        BackupRequest::Restore(id, options) => {
            return Ok(VmOutcome::Vm(restore(worker, &id, &options)?.into()));
        }
        BackupRequest::List(storage, vm) => list(worker, &storage, vm.as_deref()),
        BackupRequest::Create(order) => create(worker, &order),
        BackupRequest::Verify(id) => StorageThread::start(worker, &id.storage, &id.uuid)?
            .run(move |it| verify(it, &id, is_dry_run)),
        BackupRequest::Remove(id) => StorageThread::start(worker, &id.storage, &id.uuid)?
            .run(move |it| remove(it, &id, is_dry_run)),
    };
    report.map(VmOutcome::Backups)
}

/// The agent's timeout ends this worker if the storage hangs.
fn list(worker: &Worker, storage: &str, vm: Option<&str>) -> Result<BackupReport> {
    let root = root_dir(worker, storage)?;
    let begun = Instant::now();
    let mut report = BackupReport::default();
    let (ids, name) = match vm.and_then(|it| it.to_ascii_lowercase().parse::<VmId>().ok()) {
        Some(id) => (vec![id], None),
        None => (
            files::list(&root.dir, &root.file)?.iter().filter_map(|it| it.parse().ok()).collect(),
            vm,
        ),
    };
    for (position, id) in ids.iter().enumerate() {
        if position > 0 && (report.backups.len() >= LISTED_MAX || begun.elapsed() > LIST_TIME_MAX) {
            return Ok(BackupReport { is_partial: true, ..report });
        }
        let repository = Repository::new(worker, storage, id)?;
        let read = || {
            let newest = repository
                .names()?
                .iter()
                .rev()
                .find_map(|it| repository.read_manifest(it).ok()?);
            match name
                .is_none_or(|name| newest.is_some_and(|it| it.spec.name.eq_ignore_ascii_case(name)))
            {
                true => repository.catalog(),
                false => Ok(Catalog::default()),
            }
        };
        match read() {
            Ok(catalog) => report.backups.extend(catalog.to_api(storage, id)),
            Err(why) if ids.len() == 1 => return Err(why),
            Err(_) => report.is_partial = true,
        }
    }
    Ok(report)
}

fn verify(repository: &mut Repository, id: &BackupRef, is_dry_run: bool) -> Result<BackupReport> {
    repository.lock_shared(false)?;
    let mut catalog = repository.catalog()?;
    if !is_dry_run {
        repository.verify_chain(&mut catalog, &id.backup)?;
    }
    let problem = catalog.check(&id.backup).err().map(|it| it.message);
    Ok(BackupReport {
        backups: catalog.to_api(&id.storage, &id.uuid),
        problem,
        ..BackupReport::default()
    })
}

fn remove(repository: &mut Repository, id: &BackupRef, is_dry_run: bool) -> Result<BackupReport> {
    repository.lock_for_deletion()?;
    let mut catalog = repository.catalog()?;
    if let Some(child) = catalog
        .0
        .keys()
        .rfind(|it| **it != id.backup && catalog.lineage(it).any(|base| *base == id.backup))
    {
        fail!(Refused, "the backup {child} is based on this one: remove that first");
    }
    if let Some(name) = catalog.newest_unreadable().filter(|it| **it > id.backup) {
        return Err(unreadable_manifest(name));
    }
    if !is_dry_run {
        repository.delete(&id.backup)?;
        catalog.0.remove(&id.backup);
    }
    Ok(BackupReport { backups: catalog.to_api(&id.storage, &id.uuid), ..BackupReport::default() })
}
