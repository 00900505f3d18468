//! Dispatches the requests about backups, and serves those that need no VM.
//!
//! A *repository* is the directory with one VM's backups, and its *catalog* is the list of them.

use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use peerage_guest::vm::{BackupRef, BackupReport, BackupRequest, VmId, VmOutcome};
use peerage_vm::backup::{Catalog, Manifest};
use peerage_vm::{Result, fail};
use tracing::warn;

use super::backend::{BackupContents, BackupSource};
use super::create::create;
use super::destination::receive;
use super::offsite::Mirror;
use super::repository::{Repository, root_dir, unreadable_manifest};
use super::storage_thread::StorageThread;
use crate::storage::files::OpenStorage;
use crate::worker::{RunMode, Worker};

/// Once a list has this many backups, or has taken this long, the remaining VMs are left out.
const LISTED_MAX: usize = 1000;
const LIST_TIME_MAX: Duration = Duration::from_secs(5);

pub(crate) fn serve(
    worker: &Worker,
    contents: &dyn BackupContents,
    request: BackupRequest,
    frames: Receiver<Vec<u8>>,
) -> Result<VmOutcome> {
    let mode = worker.run_mode();
    let report = match request {
        BackupRequest::Restore(id, options) => {
            let details = contents.restore(worker, &id, &options, BackupSource::ThisNode)?;
            return Ok(VmOutcome::Vm(details.into()));
        }
        BackupRequest::RestoreFrom(id, options, _) => {
            let details =
                contents.restore(worker, &id, &options, BackupSource::OtherNode(frames))?;
            return Ok(VmOutcome::Vm(details.into()));
        }
        BackupRequest::Send(id) => {
            contents.send(worker, &id, &frames).map(|()| BackupReport::default())
        }
        BackupRequest::Browse(id) => {
            super::files::browse(worker, &id, &frames).map(|()| BackupReport::default())
        }
        BackupRequest::List(storage, vm) => list(worker, &storage, vm.as_deref()),
        BackupRequest::Create(order) => create(worker, contents, &order, frames),
        BackupRequest::Receive(storage, vm) => receive(worker, &storage, &vm, &frames),
        BackupRequest::KeepUp { storage, prunes } => {
            if let Some(mirror) = Mirror::find(worker, &storage, None)? {
                mirror.keep_up(prunes)?;
            }
            Ok(BackupReport::default())
        }
        BackupRequest::Verify(id) => {
            let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
            storage.run(move |repository| verify(repository, &id, mode))
        }
        BackupRequest::Remove(id) => {
            let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
            storage.run(move |repository| remove(repository, &id, mode))
        }
    };
    report.map(VmOutcome::Backups)
}

/// Lists the backups on a storage. `vm` limits the list by a UUID or by a name.
///
/// This needs no storage thread: the agent's timeout ends this worker if the storage hangs.
fn list(worker: &Worker, storage: &str, vm: Option<&str>) -> Result<BackupReport> {
    let uuid = vm.and_then(|vm| vm.to_ascii_lowercase().parse::<VmId>().ok());
    let name_filter = vm.filter(|_| uuid.is_none());
    let mirror = Mirror::find(worker, storage, uuid.as_ref())?.map(Arc::new);
    let mut listed_storage = None;
    let ids = match (uuid, &mirror) {
        (Some(id), _) => vec![id],
        (None, Some(mirror)) => mirror.guests(name_filter)?,
        // Each directory is named after a UUID. To find a name, all of them have to be read.
        (None, None) => {
            let root = root_dir(worker, storage)?;
            let opened = listed_storage.insert(Arc::new(OpenStorage::new(&root.dir)?));
            let entries = opened.list(&root)?;
            entries.iter().filter_map(|entry| entry.parse().ok()).collect()
        }
    };

    let started_at = Instant::now();
    let problem = mirror.as_ref().and_then(|mirror| mirror.damage());
    let mut report = BackupReport { problem, ..BackupReport::default() };
    for (position, id) in ids.iter().enumerate() {
        let is_at_limit =
            report.backups.len() >= LISTED_MAX || started_at.elapsed() > LIST_TIME_MAX;
        // The first VM is always listed, even if the time is already up.
        if position > 0 && is_at_limit {
            return Ok(BackupReport { is_partial: true, ..report });
        }
        let mut repository = Repository::with_mirror(worker, storage, id, mirror.clone())?;
        repository.listed_storage.clone_from(&listed_storage);
        match filtered_catalog(&repository, name_filter) {
            Ok(catalog) if vm == Some(id.as_str()) => {
                report.backups.extend(catalog.to_api_with_identities(storage, id));
            }
            Ok(catalog) => report.backups.extend(catalog.to_api(storage, id)),
            // Among several VMs, one with an unreadable directory must not hide the others.
            Err(why) if ids.len() == 1 => return Err(why),
            Err(error) => {
                warn!(vm = %id, %error, "cannot list the backups");
                report.is_partial = true;
            }
        }
    }
    Ok(report)
}

/// Returns a VM's catalog, or an empty catalog if the VM's name does not match `name_filter`. The
/// name is taken from the newest manifest that can be read.
fn filtered_catalog(repository: &Repository, name_filter: Option<&str>) -> Result<Catalog> {
    let is_match = match name_filter {
        Some(name) => {
            let newest = newest_readable_manifest(repository)?;
            newest.is_some_and(|manifest| manifest.guest.name().eq_ignore_ascii_case(name))
        }
        None => true,
    };
    if is_match { repository.catalog() } else { Ok(Catalog::default()) }
}

fn newest_readable_manifest(repository: &Repository) -> Result<Option<Manifest>> {
    for backup in repository.names()?.iter().rev() {
        if let Ok(Some(manifest)) = repository.read_manifest(backup) {
            return Ok(Some(manifest));
        }
    }
    Ok(None)
}

/// Verifies a backup and its bases. Damage is a problem in the report, and not an error.
fn verify(repository: &mut Repository, id: &BackupRef, mode: RunMode) -> Result<BackupReport> {
    let catalog = repository.lock_and_verify(&id.backup, mode)?;
    let problem = catalog.check(&id.backup).err().map(|error| error.message);
    Ok(BackupReport {
        backups: catalog.to_api(&id.storage, &id.uuid),
        problem,
        ..BackupReport::default()
    })
}

/// Deletes a backup, unless another backup is or may be based on it.
fn remove(repository: &mut Repository, id: &BackupRef, mode: RunMode) -> Result<BackupReport> {
    if let Some(mirror) = &repository.mirror {
        mirror.check_can_delete()?;
    }
    repository.lock_for_deletion()?;
    let mut catalog = repository.catalog()?;

    for child in catalog.0.keys().rev() {
        if *child != id.backup && catalog.lineage(child).any(|base| *base == id.backup) {
            fail!(Refused, "the backup {child} is based on this one: remove that first");
        }
    }
    // A newer backup whose manifest is unreadable could be based on this backup too. The names of
    // backups sort by time.
    if let Some(name) = catalog.newest_unreadable()
        && *name > id.backup
    {
        return Err(unreadable_manifest(name));
    }

    if mode == RunMode::Real {
        repository.delete(&id.backup)?;
        catalog.0.remove(&id.backup);
    }
    Ok(BackupReport { backups: catalog.to_api(&id.storage, &id.uuid), ..BackupReport::default() })
}
