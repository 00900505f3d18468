//! The hidden files on a storage in which an image is put together.
//!
//! Each has a journal in the state directory, so that a recovery can remove it if this process dies.

use std::fs::{self, File};

use peerage_guest::vm::VmId;
use peerage_vm::Result;
use peerage_vm::spec::FileRef;
use rustix::fs::OFlags;

use crate::error::{AtPath as _, interrupted, optional};
use crate::state::{LOCK_TIMEOUT, LockMode, UPLOAD};
use crate::storage::{files, image_files};
use crate::worker::Worker;

/// An open hidden file.
pub(crate) struct Partial {
    pub(crate) path: FileRef,
    pub(crate) file: File,
}

/// The hidden files of one upload.
pub(crate) struct Staging<'a> {
    worker: &'a Worker,
    /// The ID of each journal, with its lock.
    journals: Vec<(VmId, File)>,
}

impl<'a> Staging<'a> {
    pub(crate) fn new(worker: &'a Worker) -> Self {
        Self { worker, journals: Vec::new() }
    }

    /// Creates a hidden file beside the image `destination`.
    pub(crate) fn create(&mut self, destination: &FileRef) -> Result<Partial> {
        // The state directory names its files by UUID, so a journal gets one as if it were a VM.
        let id = VmId::from_random(rand::random());
        let lock = self.worker.state.lock(&id, LockMode::Exclusive, LOCK_TIMEOUT)?;
        // The journal comes first, so that a recovery finds the hidden file.
        let journal = serde_json::to_vec(destination).at(&id)?;
        self.worker.state.write_file(&id, UPLOAD, &journal).map_err(interrupted)?;

        let path = partial_file(destination, &id);
        self.journals.push((id, lock));
        let file = files::open(&path, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        Ok(Partial { path, file })
    }

    /// Removes the hidden files that remain, and their journals.
    pub(crate) fn clean_up(self) -> Result<()> {
        self.journals.iter().try_for_each(|(id, _lock)| clean_up(self.worker, id))
    }
}

/// Removes what an upload has left. The caller holds its lock.
pub(crate) fn clean_up(worker: &Worker, id: &VmId) -> Result<()> {
    let journal = worker.state.path(id, UPLOAD);
    if let Some(bytes) = optional(fs::read(&journal).at(&journal))? {
        let destination = serde_json::from_slice(&bytes).at(&journal)?;
        let partial = partial_file(&destination, id);
        let checksum = image_files::checksum_file(&destination);
        if files::exists(&partial)? {
            files::remove(&partial)?;
        }
        // The checksum file is written before the image gets its name, so it can be left over
        // alone.
        if files::exists(&checksum)? && !files::exists(&destination)? {
            files::remove_json(&checksum)?;
        }
    }
    worker.state.remove(id)
}

fn partial_file(image: &FileRef, upload: &VmId) -> FileRef {
    image.sibling(&format!(".{upload}.part"))
}
