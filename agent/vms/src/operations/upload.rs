//! Receives an image into a hidden file, which gets its name once it has passed all checks.
//!
//! The agent sends the data in frames. A journal in the state directory names the image, so that a
//! recovery can remove the hidden file if this process dies.

use std::fs::{self, File};
use std::num::NonZeroU64;
use std::os::fd::AsFd as _;
use std::os::unix::fs::FileExt as _;
use std::sync::mpsc::Receiver;

use data_encoding::HEXLOWER;
use peerage_base::atomic_file::{Durability, Replacement};
use peerage_guest::vm::{Image, ImageFormat, ImageRef, VmEvent, VmId};
use peerage_vm::image_header::HEADER_BYTES;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use ring::digest::{Context, SHA256};
use rustix::fs::{Advice, OFlags, fadvise, fchmod};
use tracing::warn;

use super::images::uninspected;
use crate::channel::cancelled;
use crate::error::{AtPath as _, interrupted, optional};
use crate::state::{LOCK_TIMEOUT, LockMode, UPLOAD};
use crate::storage::files::IfMissing;
use crate::storage::{chain, dependents, files, image_files, locations, space};
use crate::worker::Worker;

/// After this many bytes, their writeback starts and the free space is checked.
const BATCH_BYTES: u64 = 8 << 20;

struct Upload<'a> {
    worker: &'a Worker,
    image: &'a ImageRef,
    /// The hidden file that receives the data.
    partial: FileRef,
    /// The announced size in bytes, if the sender knows it.
    size: Option<u64>,
}

/// Stores the data in `frames` as an image. An empty frame ends the data.
pub(crate) fn receive(
    worker: &Worker,
    image: &ImageRef,
    size: Option<u64>,
    sha256: Option<&str>,
    frames: &Receiver<Vec<u8>>,
) -> Result<Image> {
    let expected = sha256.map(|checksum| checksum.trim().to_ascii_lowercase());
    if expected.as_ref().is_some_and(|checksum| !image_files::is_sha256(checksum)) {
        fail!(
            Invalid,
            "a SHA-256 checksum has 64 hexadecimal digits: an MD5 or SHA-512 checksum cannot be \
             used"
        );
    }

    let destination = locations::image_file(worker, image)?;
    // The state directory names its files by UUID, so an upload gets one as if it were a VM.
    let id = VmId::from_random(rand::random());
    let upload = Upload { worker, image, partial: partial_file(&destination, &id), size };
    upload.check_name_is_free(&destination)?;
    upload.check_announced_size()?;
    if worker.context.is_dry_run {
        return Ok(uninspected(image.name()));
    }

    // The journal comes first, so that a recovery finds the hidden file.
    let _lock = worker.state.lock(&id, LockMode::Exclusive, LOCK_TIMEOUT)?;
    let journal = serde_json::to_vec(&destination).at(&id)?;
    worker.state.write_file(&id, UPLOAD, &journal).map_err(interrupted)?;
    let stored = upload.store(frames, &destination, expected);
    if let Err(why) = clean_up(worker, &id) {
        warn!(%image, error = %why, "cannot clean up after the upload");
        // Once the image is stored, a failed cleanup is left to a recovery.
        if let Err(cause) = &stored {
            fail!(
                Interrupted,
                "{cause}; undoing the operation has failed too, and will be retried: {why}"
            );
        }
    }
    stored
}

/// Removes what an upload has left. The caller holds its lock.
pub(super) fn clean_up(worker: &Worker, id: &VmId) -> Result<()> {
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

impl Upload<'_> {
    /// Receives the data, compares its checksum with `expected`, and publishes it as `destination`.
    fn store(
        &self,
        frames: &Receiver<Vec<u8>>,
        destination: &FileRef,
        expected: Option<String>,
    ) -> Result<Image> {
        let image = self.image;
        let actual = self.receive_data(frames)?;
        if let Some(expected) = expected
            && expected != actual
        {
            fail!(
                Invalid,
                "the SHA-256 of {image} is {actual}, but should be {expected}: the file is \
                 damaged, or is another version"
            );
        }
        self.publish(destination, actual)
    }

    /// Creates the hidden file, asks the agent to begin sending, and writes the frames to the
    /// file. Returns their SHA-256 checksum.
    fn receive_data(&self, frames: &Receiver<Vec<u8>>) -> Result<String> {
        let channel = &self.worker.channel;
        let image = self.image;
        let file = files::open(&self.partial, OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL)?;
        channel.send(&VmEvent::Ready {
            allows_local_downloads: self.worker.policy.vms.local_downloads,
        });

        let mut hash = Context::new(&SHA256);
        let mut length = 0;
        let mut batch_start = 0;
        loop {
            let frame = frames.recv().map_err(|_| cancelled())?;
            if frame.is_empty() {
                break;
            }
            self.check_limit(length + frame.len() as u64)?;
            hash.update(&frame);
            // Skipping zeros keeps the file sparse. The header is always written, because it is
            // checked before the upload is complete.
            if length < HEADER_BYTES as u64 || !is_all_zero(&frame) {
                file.write_all_at(&frame, length).at(image)?;
            }
            length += frame.len() as u64;
            if let Some(size) = self.size {
                channel.progress(length, size);
            }
            if length - batch_start >= BATCH_BYTES {
                self.end_batch(&file, batch_start, length)?;
                batch_start = length;
            }
        }

        self.finish_file(&file, length)?;
        Ok(HEXLOWER.encode(hash.finish().as_ref()))
    }

    /// Checks that all data has arrived, and makes the file durable and readable.
    fn finish_file(&self, file: &File, length: u64) -> Result<()> {
        let image = self.image;
        if let Some(size) = self.size
            && size != length
        {
            fail!(Failed, "{image} should have {size} bytes, but {length} have arrived");
        }
        file.set_len(length).at(image)?;
        file.sync_all().at(image)?;
        // QEMU's user differs between hosts, so everyone may read the file. This can fail on an SMB
        // share, which has fixed modes. QEMU's access is checked when a VM gets the image.
        let _ = fchmod(file, 0o644.into());
        Ok(())
    }

    /// Starts the writeback of the bytes from `start` to `end`, and checks the space for the rest.
    fn end_batch(&self, file: &File, start: u64, end: u64) -> Result<()> {
        // A wrong file is refused before gigabytes of it have been sent.
        if start == 0 {
            self.check_header()?;
        }
        // This is only a hint. The sync at the end makes the data durable.
        let _ = fadvise(file, start, NonZeroU64::new(end - start), Advice::DontNeed);
        let needed = match self.size {
            Some(size) => size.saturating_sub(end),
            None => BATCH_BYTES,
        };
        self.check_space(needed)
    }

    /// Checks the complete image, and renames it to `destination`.
    fn publish(&self, destination: &FileRef, sha256: String) -> Result<Image> {
        let image = self.check_header()?;
        if let Some(format @ ImageFormat::Qcow2) = image.format {
            let layers = chain::open_verified(&self.partial, format, &[])?;
            self.worker.images.check(&layers, self.image.as_str())?;
        }

        // Another upload may have taken the name meanwhile, so it is checked again under the
        // storage's lock.
        let _lock = dependents::lock(&destination.dir)?;
        self.worker.channel.check_cancelled()?;
        self.check_name_is_free(destination)?;
        image_files::write_checksum(destination, &image, &sha256)?;
        let (parent, name) = destination.split();
        let (_, partial_name) = self.partial.split();
        let dir = files::open_dir(&destination.dir, parent, IfMissing::Fail)?;
        let rename = Replacement::in_dir(dir.as_fd(), name).temp_path(partial_name);
        rename.overwrite(false).durability(Durability::BestEffort).commit().at(self.image)?;
        Ok(Image { sha256: Some(sha256), ..image })
    }

    /// Checks the format and the virtual size in the header of the hidden file, and returns the
    /// description of the image.
    fn check_header(&self) -> Result<Image> {
        let image = image_files::read(&self.partial, &self.image.name())?;
        if let Some(why) = &image.problem {
            fail!(Invalid, "{path} cannot be used: {why}", path = self.image);
        }
        self.check_limit(image.virtual_size.0)?;
        Ok(image)
    }

    fn check_name_is_free(&self, destination: &FileRef) -> Result<()> {
        if files::exists(destination)? {
            fail!(
                Exists,
                "the image {} already exists: choose another name, or remove it first",
                self.image
            );
        }
        Ok(())
    }

    fn check_announced_size(&self) -> Result<()> {
        let Some(size) = self.size else {
            // The data is checked as it arrives, so one free byte is enough to begin.
            return self.check_space(1);
        };
        self.check_limit(size)?;
        self.check_space(size)
    }

    fn check_limit(&self, bytes: u64) -> Result<()> {
        let limit = self.worker.max_disk();
        if bytes > limit.0 {
            fail!(
                NotAllowed,
                "{} exceeds this node's limit of {limit}: as root, raise `max_disk` of [vms] in \
                 helper.toml",
                self.image
            );
        }
        Ok(())
    }

    fn check_space(&self, bytes: u64) -> Result<()> {
        space::require(self.image.storage(), space::free_bytes(&self.partial.dir)?, bytes)
    }
}

/// Returns whether a frame, which must not be empty, has only zeros: the first byte is zero, and
/// each byte equals the one before. Comparing slices is faster than a loop over the bytes.
fn is_all_zero(frame: &[u8]) -> bool {
    frame[0] == 0 && frame[1..] == frame[..frame.len() - 1]
}

fn partial_file(image: &FileRef, upload: &VmId) -> FileRef {
    image.sibling(&format!(".{upload}.part"))
}
