//! Lists, stores and deletes the archives on a storage.
//!
//! vzdump writes to the directory for backups, where peerage only reads. Uploads go to the one for
//! imports, as in Proxmox VE.

use std::fs::File;
use std::io::{Cursor, Read as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::mpsc::Receiver;

use peerage_guest::vm::import::{Archive, ArchiveName, ArchiveScope, HEAD_BYTES};
use peerage_guest::vm::{ByteSize, StorageUse};
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::{Advice, OFlags, fadvise};

use super::archive_reader::ArchiveReader;
use crate::channel::frame_reader::FrameReader;
use crate::error::{AtPath as _, interrupted, optional};
use crate::operations::upload::check_limit;
use crate::operations::upload::staging::{Partial, Staging};
use crate::storage::{dependents, files, locations, space};
use crate::worker::Worker;

/// Maximum number of archives in a list. The newest are kept.
const LISTED_MAX: usize = 2000;

/// How much of vzdump's log is searched for the guest's name, which is in its first lines.
const LOG_BYTES_MAX: u64 = 4096;

/// Maximum length of that name, which is a DNS name.
const GUEST_NAME_BYTES_MAX: usize = 253;

/// Returns the uses of a storage whose directories are searched. A backup hides an upload of its name.
fn purposes(worker: &Worker, scope: &ArchiveScope) -> Result<Vec<StorageUse>> {
    let storage = locations::find_any(worker, &scope.storage)?;
    let mut purposes = vec![StorageUse::DiskImages];
    if scope.has_backups {
        purposes.insert(0, StorageUse::Backups);
    }
    purposes.retain(|purpose| storage.check_use(*purpose).is_ok());
    Ok(purposes)
}

fn locate(
    worker: &Worker,
    storage: &str,
    purpose: StorageUse,
    name: &ArchiveName,
) -> Result<FileRef> {
    let FileRef { dir, file } = locations::readable_content_dir(worker, storage, purpose)?;
    Ok(dir.file(format!("{file}/{name}")))
}

pub(super) fn list(worker: &Worker, scope: &ArchiveScope) -> Result<Vec<Archive>> {
    let mut archives = Vec::new();
    for purpose in purposes(worker, scope)? {
        let FileRef { dir, file } =
            locations::readable_content_dir(worker, &scope.storage, purpose)?;
        for name in files::list(&dir, &file)?.into_iter().flat_map(ArchiveName::try_from) {
            // A link, or a file that was just pruned, is no archive.
            archives.extend(describe(&dir.file(format!("{file}/{name}")), &name, purpose));
        }
    }
    archives.sort_by_key(|archive| std::cmp::Reverse(archive.modified_ms));
    archives.truncate(LISTED_MAX);
    archives.sort_by(|first, second| first.name.cmp(&second.name));
    Ok(archives)
}

fn describe(file: &FileRef, name: &ArchiveName, purpose: StorageUse) -> Result<Archive> {
    let metadata = files::open(file, OFlags::RDONLY)?.metadata().at(name)?;
    Ok(Archive {
        name: name.clone(),
        backup: purpose == StorageUse::Backups,
        size: ByteSize(metadata.len()),
        modified_ms: u64::from(u32::try_from(metadata.mtime()).unwrap_or_default()) * 1000,
        guest_name: read_guest_name(file),
    })
}

/// Reads the guest's name from the log that vzdump leaves beside an archive.
fn read_guest_name(archive: &FileRef) -> Option<String> {
    let (stem, _) = archive.file.rsplit_once(".vma").or(archive.file.rsplit_once(".tar"))?;
    let log = files::open(&archive.dir.file(format!("{stem}.log")), OFlags::RDONLY).ok()?;
    let mut head = Vec::new();
    log.take(LOG_BYTES_MAX).read_to_end(&mut head).ok()?;
    find_guest_name(&String::from_utf8_lossy(&head)).map(str::to_owned)
}

fn find_guest_name(log: &str) -> Option<&str> {
    let (_, rest) = log.split_once("INFO: VM Name: ").or(log.split_once("INFO: CT Name: "))?;
    let (name, _) = rest.split_once('\n')?;
    let is_plain = name.bytes().all(|byte| byte.is_ascii_graphic());
    (is_plain && name.len() <= GUEST_NAME_BYTES_MAX).then_some(name)
}

pub(super) fn open(worker: &Worker, scope: &ArchiveScope, name: &ArchiveName) -> Result<File> {
    let storage = &scope.storage;
    for purpose in purposes(worker, scope)? {
        let location = locate(worker, storage, purpose, name)?;
        if let Some(file) = optional(files::open(&location, OFlags::RDONLY))? {
            return Ok(file);
        }
    }
    fail!(
        NotFound,
        "this node has no archive {storage}/{name} that you may read: see `peerage archive list`"
    )
}

pub(super) fn remove(worker: &Worker, storage: &str, name: &ArchiveName) -> Result<Archive> {
    let file = locate(worker, storage, StorageUse::DiskImages, name)?;
    let Some(archive) = optional(describe(&file, name, StorageUse::DiskImages))? else {
        fail!(
            NotFound,
            "peerage deletes no backup of Proxmox VE, and {storage} has no uploaded archive {name}"
        );
    };
    if !worker.context.is_dry_run {
        files::remove(&file)?;
    }
    Ok(archive)
}

/// Stores the frames as they are. A wrong file is refused by its start.
pub(super) fn store(
    worker: &Worker,
    storage: &str,
    name: &ArchiveName,
    size: Option<u64>,
    frames: Receiver<Vec<u8>>,
) -> Result<Archive> {
    let destination = locate(worker, storage, StorageUse::DiskImages, name)?;
    check_free(&destination)?;
    // An upload of unknown size is refused here only if the storage is full.
    space::require(storage, space::free_bytes(&destination.dir)?, size.unwrap_or(1))?;

    let mut input = FrameReader::new(frames);
    let mut staging = Staging::new(worker);
    let stored = staging.create(&destination).and_then(|Partial { path, file }| {
        let length = receive(worker, storage, name, &mut input, file)?;
        if let Some(size) = size.filter(|size| *size != length) {
            fail!(
                Failed,
                "{image} should have {size} bytes, but {length} have arrived",
                image = name
            );
        }
        let _lock = dependents::lock(&destination.dir)?;
        check_free(&destination)?;
        files::rename(&path, name.as_str())
    });
    staging.clean_up().map_err(interrupted)?;
    stored?;
    describe(&destination, name, StorageUse::DiskImages)
}

/// Writes and closes a file, and returns its length.
fn receive(
    worker: &Worker,
    storage: &str,
    name: &ArchiveName,
    input: &mut FrameReader,
    mut file: File,
) -> Result<u64> {
    let mut length = 0;
    let mut block = Vec::with_capacity(HEAD_BYTES);
    loop {
        block.clear();
        let read = input.take(HEAD_BYTES as u64).read_to_end(&mut block);
        worker.channel.check_cancelled()?;
        let bytes = read.at(name)? as u64;
        if length == 0 {
            // This refuses a file that is no archive.
            ArchiveReader::new(worker, name.as_str(), Cursor::new(block.clone()), None)?;
        }
        if bytes == 0 {
            file.sync_all().at(name)?;
            return Ok(length);
        }

        length += bytes;
        check_limit(name, length, worker.max_disk())?;
        space::require(storage, space::free_bytes_around(&file, name.as_str())?, bytes)?;
        file.write_all(&block).at(name)?;
        // This is only a hint, which keeps the archive from filling the page cache.
        let _ = fadvise(&file, 0, None, Advice::DontNeed);
    }
}

fn check_free(file: &FileRef) -> Result<()> {
    if files::exists(file)? {
        fail!(
            Exists,
            "the archive {} already exists: remove it, or choose another name",
            file.label()
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::find_guest_name;

    /// The lines are those of `prepare` in PVE/VZDump/QemuServer.pm and PVE/VZDump/LXC.pm.
    #[test]
    fn guest_name_comes_from_a_whole_line_of_the_log() {
        for (log, name) in [
            (
                "2026-09-26 21:00:09 INFO: status = running\n2026-09-26 21:00:09 INFO: VM Name: web\n",
                Some("web"),
            ),
            ("2026-09-26 21:00:09 INFO: CT Name: dns.lab\nmore", Some("dns.lab")),
            ("INFO: VM Name: cut-o", None),
            ("INFO: VM Name: \u{1b}[2J\n", None),
            ("INFO: Starting Backup of VM 100 (qemu)\n", None),
        ] {
            assert_eq!(find_guest_name(log), name, "{log}");
        }
    }
}
