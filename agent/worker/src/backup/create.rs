//! Makes a backup of a guest. If a scheduled *job* has ordered the backup, this then also copies,
//! verifies and prunes that job's backups.

use std::sync::mpsc::Receiver;

use peerage_guest::vm::{BackupName, BackupOrder, BackupReport};
use peerage_vm::Result;
use peerage_vm::backup::Catalog;

use super::backend::BackupContents;
use super::destination::Destination;
use super::draft::Draft;
use super::steps::Step;
use crate::worker::{Worker, now_ms};

/// Makes a backup, unless the storage already has one from the same run of the job.
pub(super) fn create(
    worker: &Worker,
    contents: &dyn BackupContents,
    order: &BackupOrder,
    frames: Receiver<Vec<u8>>,
) -> Result<BackupReport> {
    let destination = Destination::open(worker, order, frames)?;
    if worker.context.is_dry_run {
        contents.check(worker, &order.vm)?;
        return Ok(BackupReport::default());
    }

    // Lock the storage before the guest. Otherwise a hung storage would keep the guest locked.
    destination.run::<()>(Step::Lock)?;
    let (write_backup, guest_lock) = contents.lock(worker, &order.vm)?;
    let (catalog, taken_names): (Catalog, Vec<BackupName>) = destination.run(Step::Open)?;

    let backup_of_run = match &order.job {
        Some(job) => catalog.backup_of_run(&worker.context.cluster, job, now_ms()),
        None => None,
    };
    let name = match backup_of_run.cloned() {
        Some(name) => {
            worker.channel.report("the storage already has the backup of this run");
            // The earlier attempt may have failed to sync this backup. It must be durable before
            // older backups are pruned.
            destination.run::<()>(Step::Sync(name.clone()))?;
            name
        }
        None => {
            let draft = Draft::begin(worker, order, &destination, &taken_names)?;
            write_backup(&draft, &catalog)?;
            draft.name
        }
    };
    drop(guest_lock);
    destination.run(Step::Finish(name, order.job.clone()))
}
