//! Writes clusters to a new volume, in any order. A qcow2 file gets its header last.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use peerage_guest::vm::ImageFormat;
use peerage_vm::backup::Qcow2Builder;
use peerage_vm::spec::Disk;
use peerage_vm::storage::{Allocation, DiskSource};
use peerage_vm::{Result, fail};
use rustix::fs::{Advice, fadvise};

use crate::error::AtPath as _;
use crate::state::durable;
use crate::storage::rbd::{ImageWriter, Rbd};
use crate::storage::{space, volumes};
use crate::worker::Worker;

/// The most that is written between two checks of the free space, which are slow on LVM.
const SPACE_CHECK_BYTES: u64 = 512 << 20;
/// After this many bytes, their writeback starts, and those before them leave the page cache.
const WRITEBACK_BYTES: u64 = 16 << 20;

pub(super) struct VolumeWriter {
    sink: Sink,
    /// How many bytes may be written before the next check of the free space.
    allowance: u64,
}

enum Sink {
    File(FileWriter),
    Rbd(Box<ImageWriter>),
}

/// Writes to a file or a device.
struct FileWriter {
    file: File,
    path: String,
    /// The layout of a volume that is not raw.
    qcow2: Option<Qcow2Builder>,
    unflushed: u64,
}

impl VolumeWriter {
    /// Opens a volume that reads as zeros.
    pub(super) fn open(worker: &Worker, disk: &Disk) -> Result<Self> {
        let sink = match disk.source() {
            DiskSource::Rbd(image) => Sink::Rbd(ImageWriter::open(Rbd::new(&image)?)?.into()),
            DiskSource::File(_) | DiskSource::Block(_) => {
                Sink::File(FileWriter::open(worker, disk)?)
            }
        };
        Ok(Self { sink, allowance: 0 })
    }

    /// Writes whole clusters. What lies beyond the end of the disk becomes zeros.
    pub(super) fn write(
        &mut self,
        worker: &Worker,
        disk: &Disk,
        offset: u64,
        data: &[u8],
    ) -> Result<()> {
        self.reserve(worker, disk, data.len() as u64)?;
        let data_within_disk =
            &data[..(disk.chain.size.0 - offset).min(data.len() as u64) as usize];
        match &mut self.sink {
            Sink::File(writer) => writer.write(offset, data_within_disk, data.len()),
            Sink::Rbd(writer) => writer.write_at(offset, data_within_disk),
        }
    }

    /// Stops before the storage is full, which would pause the VMs on it.
    fn reserve(&mut self, worker: &Worker, disk: &Disk, bytes: u64) -> Result<()> {
        let volume = &disk.chain.volume;
        let allocation = volume.capabilities().allocation;
        if bytes > self.allowance && allocation != Allocation::Thick {
            // A thin pool counts only what has reached it.
            if let Sink::File(FileWriter { file, path, .. }) = &self.sink
                && allocation == Allocation::Thin
            {
                file.sync_data().at(path)?;
            }
            let free = worker.driver(volume).free_bytes()?;
            space::require(volume.storage_label(), free, bytes)?;
            // The other disks and the running VMs write meanwhile.
            self.allowance = (free / 16).min(SPACE_CHECK_BYTES);
        }
        self.allowance = self.allowance.saturating_sub(bytes);
        Ok(())
    }

    pub(super) fn finish(self, worker: &Worker, disk: &Disk) -> Result<()> {
        match self.sink {
            Sink::File(writer) => writer.finish(worker, disk),
            Sink::Rbd(writer) => {
                writer.finish()?;
                worker.driver(&disk.chain.volume).activate()
            }
        }
    }
}

impl FileWriter {
    fn open(worker: &Worker, disk: &Disk) -> Result<Self> {
        let path = disk.path();
        let layers = volumes::open(worker, &disk.chain)?;
        // This opens the file that the driver has checked, wherever its path leads by now.
        let checked = format!("/proc/self/fd/{}", layers[0].file.as_raw_fd());
        let is_qcow2 = disk.chain.format == ImageFormat::Qcow2;
        let file = File::options().write(true).truncate(is_qcow2).open(checked).at(&path)?;
        let qcow2 = is_qcow2.then(|| Qcow2Builder::new(disk.chain.size.0, None));
        Ok(Self { file, path, qcow2, unflushed: 0 })
    }

    /// Writes `data`, which a qcow2 file gets padded with zeros to `length`.
    fn write(&mut self, offset: u64, data: &[u8], length: usize) -> Result<()> {
        let write_at = &mut |at, bytes: &[u8]| self.file.write_all_at(bytes, at);
        let written = match &mut self.qcow2 {
            None => write_at(offset, data),
            Some(builder) if data.len() == length => builder.write_data(offset, data, write_at),
            Some(builder) => {
                let mut padded = data.to_vec();
                padded.resize(length, 0);
                builder.write_data(offset, &padded, write_at)
            }
        };
        written.at(&self.path)?;

        self.unflushed += length as u64;
        if self.unflushed >= WRITEBACK_BYTES {
            // This is only a hint. The sync at the end makes the data durable.
            let _ = fadvise(&self.file, 0, None, Advice::DontNeed);
            self.unflushed = 0;
        }
        Ok(())
    }

    fn finish(self, worker: &Worker, disk: &Disk) -> Result<()> {
        let Self { file, path, qcow2, .. } = self;
        if let Some(builder) = qcow2 {
            let mut end = builder.file_length();
            let header = builder.finish(&mut |bytes| {
                let start = end;
                end += bytes.len() as u64;
                file.write_all_at(bytes, start)
            });
            file.write_all_at(&header.at(&path)?, 0).at(&path)?;
        }
        durable::sync_file(&file, &path)?;
        check_still_linked(worker, disk, &file)
    }
}

/// Checks that a disk's path still leads to `file`. Two nodes that import one VM to a share at the
/// same moment get the same path, and the one that fails deletes it.
pub(super) fn check_still_linked(worker: &Worker, disk: &Disk, file: &File) -> Result<()> {
    if let DiskSource::Rbd(_) = disk.source() {
        return worker.driver(&disk.chain.volume).activate();
    }
    let path = disk.path();
    let current = volumes::open(worker, &disk.chain)?;
    if current[0].file.metadata().at(&path)?.ino() != file.metadata().at(&path)?.ino() {
        fail!(Failed, "{path} was replaced while it was written: import the VM again");
    }
    Ok(())
}
