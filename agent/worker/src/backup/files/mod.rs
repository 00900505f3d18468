//! Lists and reads the files inside a backup. This host's kernel mounts none of them.
//!
//! Opening a backup is slow, so one worker answers queries until the agent ends it. It holds the
//! repository's lock only during a query, and no lock of restic at all, so an idle worker never
//! delays a deletion.

mod appliance;
mod archive;
mod disks;
mod fstab;
mod guestfish;
#[cfg(test)]
mod tests;

use std::io::{BufWriter, Write};
use std::sync::mpsc::Receiver;

use peerage_guest::vm::files::{
    FileEntry, FileKind, FileListing, FileQuery, FileReply, GuestPath, escape_name,
};
use peerage_guest::vm::{BackupRef, BackupRequest, VmError, VmErrorKind, VmEvent, VmRequest};
use peerage_helper::vms::{allowlist_path_of, read_policy};
use peerage_inventory::Kind;
use peerage_vm::backup::ROOTFS_FILE;
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use self::archive::ArchiveTree;
use self::disks::DiskTree;
use super::contents::verify_and_read_contents;
use super::storage_thread::StorageThread;
use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::storage::files;
use crate::worker::{RunMode, Worker};

const BUFFER_BYTES: usize = 128 << 10;

/// The files of a guest. An error of the kind `Failed` or `Cancelled` leaves it unusable.
trait FileTree {
    /// Follows all links in a path. Returns the path that the other methods take, and its file.
    fn resolve(&mut self, path: &GuestPath) -> Result<(GuestPath, FileEntry)>;

    fn list(&mut self, folder: &GuestPath, after: Option<String>) -> Result<FileListing>;

    fn write_file(&mut self, file: &GuestPath, output: &mut dyn Write) -> Result<()>;

    /// Refuses a folder that cannot be archived whole. A browser shows no error once the data has
    /// begun.
    fn check_archive(&mut self, _folder: &GuestPath) -> Result<()> {
        Ok(())
    }

    /// Writes a tar archive, whose paths are relative to the folder.
    fn write_folder(&mut self, folder: &GuestPath, output: &mut dyn Write) -> Result<()>;
}

/// Opens a backup without verifying it, and answers the queries in `frames`.
pub(super) fn browse(worker: &Worker, id: &BackupRef, frames: &Receiver<Vec<u8>>) -> Result<()> {
    let storage = StorageThread::start(worker, &id.storage, &id.uuid)?;
    storage.run(|repository| {
        if let Some(mirror) = &repository.mirror {
            mirror.skip_locking();
        }
        Ok(())
    })?;

    let name = id.backup.clone();
    match id.uuid.kind() {
        Kind::Vm => {
            let contents = storage.run(move |repository| {
                verify_and_read_contents(repository, &name, RunMode::DryRun)
            })?;
            appliance::run(worker, &contents.chains, |guestfish| {
                answer_queries(worker, id, &storage, &mut DiskTree::inspect(guestfish)?, frames)
            })
        }
        Kind::Container => {
            let file = storage.run(move |repository| {
                repository.lock_and_verify(&name, RunMode::DryRun)?.check(&name)?;
                files::open(&repository.file(&name, ROOTFS_FILE), OFlags::RDONLY)
            })?;
            let index = tempfile::tempfile_in(&worker.state.0).at(worker.state.0.display())?;
            let mut tree = ArchiveTree::index(&worker.channel, id.to_string(), file, index)?;
            answer_queries(worker, id, &storage, &mut tree, frames)
        }
    }
}

fn answer_queries(
    worker: &Worker,
    id: &BackupRef,
    storage: &StorageThread,
    tree: &mut dyn FileTree,
    frames: &Receiver<Vec<u8>>,
) -> Result<()> {
    while let Some(query) = frames.recv().ok().and_then(|frame| serde_json::from_slice(&frame).ok())
    {
        check_still_allowed(worker, id)?;
        storage.run(|repository| {
            repository.lock_for_reading();
            Ok(())
        })?;
        let reply = match answer(&worker.channel, tree, query) {
            Ok(reply) => reply,
            Err(why) if matches!(why.kind, VmErrorKind::Failed | VmErrorKind::Cancelled) => {
                return Err(why);
            }
            Err(why) => FileReply::Failed(why),
        };
        storage.run(|repository| {
            repository.unlock();
            Ok(())
        })?;
        worker.channel.send(&VmEvent::File(reply));
    }
    Ok(())
}

/// Reads the allowlist again, because queries can keep a worker alive for any length of time.
fn check_still_allowed(worker: &Worker, id: &BackupRef) -> Result<()> {
    let allowlist_path = allowlist_path_of(&worker.state.0);
    let request = VmRequest::Backup(BackupRequest::Browse(id.clone()));
    read_policy(&allowlist_path, &request).map_err(|why| VmErrorKind::NotAllowed.error(why))?;
    Ok(())
}

fn answer(channel: &Channel, tree: &mut dyn FileTree, query: FileQuery) -> Result<FileReply> {
    let (FileQuery::List(path, _) | FileQuery::Read(path)) = &query;
    let (resolved, entry) = tree.resolve(path)?;
    match (&query, entry.kind) {
        (FileQuery::List(_, after), FileKind::Folder) => {
            tree.list(&resolved, after.clone()).map(FileReply::Listing)
        }
        (FileQuery::List(..), _) => {
            let entries = vec![FileEntry { name: escape_name(path.name()), ..entry }];
            Ok(FileReply::Listing(FileListing { entries, ..FileListing::default() }))
        }
        (FileQuery::Read(_), FileKind::File | FileKind::Folder) => {
            if entry.kind == FileKind::Folder {
                tree.check_archive(&resolved)?;
            }
            channel.send(&VmEvent::File(FileReply::Begin(entry.size)));
            let mut output = BufWriter::with_capacity(BUFFER_BYTES, channel.open_stream()?);
            if entry.kind == FileKind::Folder {
                tree.write_folder(&resolved, &mut output)?;
            } else {
                tree.write_file(&resolved, &mut output)?;
            }
            output.flush().at(path)?;
            Ok(FileReply::End)
        }
        (FileQuery::Read(_), _) => {
            fail!(Refused, "{path} is neither a file nor a folder: download the folder above it")
        }
    }
}

fn not_found(path: &GuestPath) -> VmError {
    VmErrorKind::NotFound.error(format_args!("the backup has no file {path}"))
}

/// Converts a file's time. One before 1970 counts as unknown.
fn to_time_ms(seconds: i64) -> Option<u64> {
    u64::try_from(seconds).ok()?.checked_mul(1000)
}
