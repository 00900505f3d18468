//! Finishes or undoes the work of workers that have died.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use peerage_guest::vm::{VmErrorKind, VmId, VmOutcome};
use peerage_helper::vms::{MIGRATION_EXTENSION, RECORD_EXTENSION};
use peerage_vm::Result;

use super::upload;
use crate::backup_export;
use crate::migration_journal::has_workers;
use crate::state::{LOCK, LockMode, SNAPSHOT_INTENT, TOMBSTONE, UPLOAD};
use crate::transaction::settle;
use crate::worker::Worker;
use crate::{freeze, snapshots};

const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

pub(crate) fn recover(worker: &Worker) -> Result<VmOutcome> {
    let state = &worker.state;
    let mut problems = Vec::new();
    let mut is_busy = false;
    let ids = [state.list(RECORD_EXTENSION)?, state.list(UPLOAD)?, state.list(LOCK)?].concat();
    for id in BTreeSet::from_iter(ids) {
        let results = [
            freeze::recover(worker, &id),
            backup_export::recover(worker, &id, Duration::ZERO),
            recover_one(worker, &id),
        ];
        match results.into_iter().collect::<Result<()>>() {
            Ok(()) => {}
            Err(error) if error.kind == VmErrorKind::Busy => is_busy = true,
            Err(error) => problems.push(error.message),
        }
    }
    let mut removed = Vec::new();
    for id in state.list(TOMBSTONE)? {
        if state.age(&id, TOMBSTONE) > Some(TOMBSTONE_LIFETIME) {
            let _ = fs::remove_file(state.path(&id, TOMBSTONE));
        } else if state.read(&id).is_ok_and(|record| record.is_none_or(|it| it.spec.is_none())) {
            removed.push(id);
        }
    }
    is_busy |= has_workers(state);
    let has_migrations = !state.list(MIGRATION_EXTENSION)?.is_empty();
    Ok(VmOutcome::Recovered { removed, problems, is_busy, has_migrations })
}

fn recover_one(worker: &Worker, id: &VmId) -> Result<()> {
    // Locking a whole VM could keep it from starting at boot.
    if worker.state.read(id)?.is_some_and(|record| record.other.is_none())
        && !worker.state.has(id, SNAPSHOT_INTENT)
    {
        return Ok(());
    }
    let _lock = worker.state.lock(id, LockMode::Exclusive, Duration::ZERO)?;
    match worker.state.read(id)? {
        Some(_) => settle(worker, id).and_then(|()| snapshots::finish(worker, id)),
        None => upload::clean_up(worker, id),
    }
}
