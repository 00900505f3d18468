//! When, where and why a backup is made.

use std::thread;
use std::time::Duration;

use peerage_guest::vm::{BackupOrder, BackupOrigin};
use peerage_vm::Result;
use peerage_vm::backup::backup_name;

use super::bitmaps::BaseBackup;
use super::storage_thread::StorageThread;
use crate::worker::{Worker, now_ms};

pub(super) fn describe_origin(
    worker: &Worker,
    order: &BackupOrder,
    time_ms: u64,
    base: Option<&BaseBackup<'_>>,
) -> BackupOrigin {
    let context = worker.context.clone();
    BackupOrigin {
        time_ms,
        cluster: context.cluster,
        node: context.node,
        node_id: context.node_id,
        job: order.job.as_ref().map(|job| job.id.clone()),
        parent: base.map(|base| base.name.clone()),
        ..BackupOrigin::default()
    }
}

/// Returns the time for a new backup, in milliseconds. A backup is named after the second in which
/// it begins, so this waits for the next second if the current name is already taken.
pub(super) fn wait_for_unused_time(worker: &Worker, storage: &StorageThread) -> Result<u64> {
    let taken_names = storage.run(|repository| repository.names())?;
    let mut time_ms = now_ms();
    while taken_names.contains(&backup_name(&worker.context.cluster, time_ms)?) {
        worker.channel.check_cancelled()?;
        thread::sleep(Duration::from_millis(1000 - time_ms % 1000));
        time_ms = now_ms();
    }
    Ok(time_ms)
}
