//! Restores the backup of a container, from a storage of this node or of another.
//!
//! The other node verifies the backup, sends the manifest's container as its offer, and then the
//! compressed file on one data connection.

use std::fs::File;
use std::io::{self, Read};
use std::net::Shutdown;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::{
    BackupRef, DataChannel, MigrationInput, RestoreOptions, VmDetails, VmErrorKind, VmEvent,
};
use peerage_vm::backup::{ROOTFS_FILE, SavedContainer, SavedGuest};
use peerage_vm::container::{ContainerSpec, Startability, plan_restore, setup};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;
use tracing::info;

use crate::backup::backend::BackupSource;
use crate::backup::remote::receive_offer_text;
use crate::backup::storage_thread::StorageThread;
use crate::channel::ProgressReader;
use crate::channel::peer::{read_input, unexpected_message};
use crate::container::record::{Record, Work};
use crate::container::tree::Layout;
use crate::container::{Containers, Root, check_files};
use crate::error::{AtPath as _, damaged};
use crate::firewall;
use crate::new_guest::FinalState;
use crate::operations::reused_uuid::reclaim_uuid;
use crate::state::LockMode;
use crate::storage::decoders::decompress;
use crate::storage::files;
use crate::worker::{RunMode, Worker};

/// A verified backup on a storage of this node.
struct StoredBackup {
    /// The compressed root file system.
    file: File,
    /// It holds the lock that keeps the backup from being deleted.
    _storage: StorageThread,
}

/// Offers a backup, and sends its file.
pub(super) fn send(worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()> {
    let (saved, mut backup) = verify_and_open(worker, id)?;
    worker.channel.send(&VmEvent::Peer(serde_json::to_string(&saved).at(id)?));
    // The loop continues after the file is sent, because the receiver is cancelled if this worker
    // ends.
    while let Some(MigrationInput::Connect(DataChannel::Copy)) = read_input(frames) {
        if worker.run_mode() == RunMode::Real {
            let mut stream = worker.channel.open_stream()?;
            io::copy(&mut backup.file, &mut stream).at(id)?;
            stream.shutdown(Shutdown::Write).at(id)?;
            // Wait until the receiver closes the connection.
            io::copy(&mut stream, &mut io::sink()).at(id)?;
        }
    }
    Ok(())
}

fn verify_and_open(worker: &Worker, id: &BackupRef) -> Result<(SavedContainer, StoredBackup)> {
    let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
    let name = id.backup.clone();
    let mode = worker.run_mode();
    let (saved, file) = storage.run(move |repository| {
        let catalog = repository.lock_and_verify(&name, mode)?;
        let SavedGuest::Container(saved) = catalog.check(&name)?.guest.clone() else {
            fail!(Failed, "{} is damaged", name);
        };
        Ok((*saved, files::open(&repository.file(&name, ROOTFS_FILE), OFlags::RDONLY)?))
    })?;
    Ok((saved, StoredBackup { file, _storage: storage }))
}

/// Returns the container of a backup, and its file if that is on this node.
fn read_backup(
    worker: &Worker,
    id: &BackupRef,
    source: BackupSource,
) -> Result<(SavedContainer, Option<StoredBackup>)> {
    let BackupSource::OtherNode(frames) = source else {
        let (saved, backup) = verify_and_open(worker, id)?;
        return Ok((saved, Some(backup)));
    };
    match serde_json::from_str::<SavedContainer>(&receive_offer_text(worker, frames)?) {
        Ok(saved) if saved.spec.id == id.uuid => Ok((saved, None)),
        _ => Err(unexpected_message()),
    }
}

/// Restores a backup as a new container, or in place. Starts the container if the options say so.
pub(super) fn restore(
    worker: &Worker,
    id: &BackupRef,
    options: &RestoreOptions,
    source: BackupSource,
) -> Result<VmDetails> {
    let containers = Containers::new(worker)?;
    reclaim_uuid(worker, &id.uuid)?;
    let original = if options.in_place { Some(lock_original(&containers, id)?) } else { None };
    let (saved, stored) = read_backup(worker, id, source)?;
    let current = original.as_ref().map(|(record, _lock)| &record.spec);
    let mut plan = plan_restore(&containers, &saved.spec, current, options)?;
    if current.is_none() {
        plan.spec.firewall =
            firewall::latest_switches(&worker.state, &plan.spec.id, plan.spec.firewall)?;
    }
    let snapshot_count = 0;
    containers.fit_disk(&mut plan, saved.used_bytes, snapshot_count)?;
    info!(container = %plan.spec.id, backup = %id.backup, mode = ?worker.run_mode(), "restore planned");
    let stage_root = |spec: &ContainerSpec| {
        let mut root = containers.stage_empty(spec)?;
        unpack(worker, id, stored, &root)?;
        setup::keep_login(&mut root, &saved.spec, spec)?;
        Ok(root)
    };

    let Some((mut record, _lock)) = original else {
        return containers.build(plan, FinalState::started_if(options.start), stage_root);
    };
    containers.check_macs_are_free(&plan.spec)?;
    let planned = containers.plan_details(&plan)?;
    if worker.context.is_dry_run {
        return Ok(planned);
    }
    worker.channel.warn_all(&planned.warnings);
    containers.transact(&mut record, Work::prepare(), |record| {
        // A lost instance or disk is a reason to restore. The engine cannot change an instance
        // without its files, so that one is not locked.
        let has_instance = containers.engine.instance(&record.spec.instance_name())?.is_some();
        if has_instance && check_files(&record.spec).is_ok() {
            containers.configure(&record.spec, Startability::Locked)?;
        }
        let root = stage_root(&plan.spec)?;
        *record = Record::new(plan.spec);
        containers.commit_staging(record, root)
    })?;
    if options.start
        && let Err(why) = containers.start(&record.spec)
    {
        fail!(Failed, "{} was restored, but it did not start: {why}", record.spec.name);
    }
    containers.details(&containers.load(&id.uuid)?)
}

/// Unpacks the `stored` backup, or else the one that the other node sends.
fn unpack(
    worker: &Worker,
    id: &BackupRef,
    stored: Option<StoredBackup>,
    root: &Root,
) -> Result<()> {
    let name = id.to_string();
    let mut size = None;
    let input: Box<dyn Read + Send> = match &stored {
        Some(StoredBackup { file, .. }) => {
            size = Some(file.metadata().at(&name)?.len());
            Box::new(file)
        }
        None => Box::new(worker.channel.open_stream()?),
    };
    let input = ProgressReader::new(&worker.channel, input, size);
    let input = decompress(input).map_err(|error| damaged(&name, error))?;
    root.unpack(&worker.channel, &name, input, Layout::Plain)
}

/// Locks the container that a backup was made of, and checks that it may be replaced.
fn lock_original(containers: &Containers<'_>, id: &BackupRef) -> Result<(Record, File)> {
    let (record, lock) = match containers.lock(&id.uuid, LockMode::Exclusive) {
        Err(why) if why.kind == VmErrorKind::NotFound => fail!(
            Refused,
            "only the node that has the container can restore it in place: name that node, or \
             restore it as a new one"
        ),
        result => result?,
    };
    let spec = &record.spec;
    let name = &spec.name;
    containers.check_stopped(spec)?;
    if spec.protection {
        fail!(
            Refused,
            "{name} is protected: first run `peerage guest set {name} --protection false`"
        );
    }
    if !containers.engine.snapshots(&spec.instance_name())?.is_empty() {
        fail!(
            Refused,
            "{name} has snapshots, which this would delete: remove them first, or restore the \
             backup as a new container"
        );
    }
    Ok((record, lock))
}
