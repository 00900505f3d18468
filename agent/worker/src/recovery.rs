//! Finishes or undoes the work of workers that have died.
//!
//! The agent requests a recovery on its own host, for example after an `Interrupted` error. The
//! reply also lists the removed VMs, each of which has left an empty file as its tombstone.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use peerage_guest::vm::{VmChanges, VmErrorKind, VmId, VmOutcome};
use peerage_helper::vms::{CONTAINER_EXTENSION, MIGRATION_EXTENSION, RECORD_EXTENSION};
use peerage_vm::Result;
use tracing::warn;

use crate::backend::backend_for;
use crate::operations::change;
use crate::reboot::paused_vms;
use crate::running::freeze;
use crate::state::{LOCK, REPLICA, Record, TOMBSTONE, UPLOAD, migration_journal};
use crate::storage::direct_io;
use crate::worker::Worker;
use crate::{export, replica};

/// How long a recovery goes on reporting that a VM was removed.
const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);

/// Recovers every VM and upload that no worker has locked, and reports what remains to be done.
pub(crate) fn recover(worker: &Worker) -> Result<VmOutcome> {
    let state = &worker.state;
    let mut problems = Vec::new();
    let mut is_busy = false;

    // The files of VMs and of uploads are both named by a UUID in the state directory.
    let mut ids = BTreeSet::new();
    for extension in [RECORD_EXTENSION, CONTAINER_EXTENSION, UPLOAD, LOCK] {
        ids.extend(state.list(extension)?);
    }
    for kind in BTreeSet::from_iter(ids.iter().map(VmId::kind)) {
        if let Err(error) = backend_for(kind).wake(worker) {
            warn!(?kind, %error, "cannot wake the engine");
            problems.push(error.message);
        }
    }
    let mut errors = Vec::new();
    for id in ids {
        // All steps run even if one fails.
        let results = [
            freeze::recover(worker, &id),
            export::recover(worker, &id, Duration::ZERO),
            backend_for(id.kind()).recover(worker, &id),
            paused_vms::restore(worker, &id),
        ];
        errors.extend(results.into_iter().filter_map(Result::err).map(|error| (id.clone(), error)));
    }
    for id in state.list(REPLICA)? {
        errors.extend(replica::recover(worker, &id).err().map(|error| (id, error)));
    }
    for (id, error) in errors {
        if error.kind == VmErrorKind::Busy {
            is_busy = true;
        } else {
            warn!(vm = %id, %error, "recovery failed");
            problems.push(error.message);
        }
    }

    turn_off_direct_io_on_zfs(worker)?;
    let removed = sweep_tombstones(worker)?;
    is_busy |= migration_journal::has_workers(state);
    let has_migrations = !state.list(MIGRATION_EXTENSION)?.is_empty();
    Ok(VmOutcome::Recovered { removed, problems, is_busy, has_migrations })
}

/// Redefines the VMs to which 0.3 has given direct I/O on ZFS. Any change corrects that, even
/// an empty one.
fn turn_off_direct_io_on_zfs(worker: &Worker) -> Result<()> {
    for id in worker.state.list(RECORD_EXTENSION)? {
        let Ok(Some(Record { spec: Some(spec), .. })) = worker.state.read(&id) else { continue };
        // This works on a copy, only to find out whether a disk is affected.
        if direct_io::turn_off_on_zfs(worker.system.as_ref(), &spec, &mut spec.clone()).is_empty() {
            continue;
        }
        // A failure is only logged, since the VM's health goes on reporting the disk.
        if let Err(error) = change::change(worker, &id, &VmChanges::default()) {
            warn!(vm = %id, %error, "cannot turn direct I/O off");
        }
    }
    Ok(())
}

/// Deletes the expired tombstones, and returns the removed VMs that still have one.
fn sweep_tombstones(worker: &Worker) -> Result<Vec<VmId>> {
    let state = &worker.state;
    let mut removed = Vec::new();
    for id in state.list(TOMBSTONE)? {
        if state.age(&id, TOMBSTONE).is_some_and(|age| age > TOMBSTONE_LIFETIME) {
            // If this fails, the next recovery tries again.
            if let Err(error) = fs::remove_file(state.path(&id, TOMBSTONE)) {
                warn!(vm = %id, %error, "cannot remove the expired tombstone");
            }
            continue;
        }
        // A removal writes its tombstone before its commit, so the guest may still exist.
        match backend_for(id.kind()).is_removed(worker, &id) {
            Ok(true) => removed.push(id),
            Ok(false) => {}
            Err(error) => warn!(vm = %id, %error, "cannot check whether the guest is removed"),
        }
    }

    Ok(removed)
}
