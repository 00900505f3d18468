//! Makes a backup of a guest. If a scheduled *job* has ordered the backup, this then also verifies and
//! prunes that job's backups.
//!
//! The closures for `storage.run` run on a separate thread, because the storage can hang.

use peerage_guest::vm::{BackupName, BackupOrder, BackupReport};
use peerage_vm::Result;
use peerage_vm::backup::Catalog;
use tracing::warn;

use super::backend::BackupContents;
use super::maintenance::verify_and_prune;
use super::repository::Repository;
use super::storage_thread::StorageThread;
use crate::worker::{Worker, now_ms};

/// Makes a backup, unless the storage already has one from the same run of the job.
pub(super) fn create(
    worker: &Worker,
    contents: &dyn BackupContents,
    order: &BackupOrder,
) -> Result<BackupReport> {
    let storage = StorageThread::start(worker, &order.storage, &order.vm)?;
    if worker.context.is_dry_run {
        contents.check(worker, &order.vm)?;
        return Ok(BackupReport::default());
    }

    // Lock the storage before the guest. Otherwise a hung storage would keep the guest locked.
    storage.run(|repository| repository.lock_for_writing())?;
    let (write_backup, guest_lock) = contents.lock(worker, order)?;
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
        None => write_backup(&storage, &catalog)?,
    };
    drop(guest_lock);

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
