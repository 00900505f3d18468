//! Checks that the file in a storage's new directory is a current and complete copy.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use peerage_guest::vm::{RelocationStep, VmErrorKind};
use peerage_vm::relocation::{FileRole, MovedFile};
use peerage_vm::{Result, fail};
use rustix::fs::OFlags;

use super::files;
use crate::error::{AtPath as _, optional};
use crate::worker::Worker;

/// How much of each file is read at once.
const CHUNK_BYTES: usize = 1 << 20;

/// Compares a copy with its original, as thoroughly as `step` asks for.
pub(crate) fn check_current(worker: &Worker, file: &MovedFile, step: RelocationStep) -> Result<()> {
    let old = file.old.path();
    let new = file.new.path();
    let original = match files::open(&file.old, OFlags::RDONLY) {
        Ok(original) => Some(original),
        // The directory was renamed, or its disk is now mounted at the new path.
        Err(error) if matches!(error.kind, VmErrorKind::NotFound | VmErrorKind::Refused) => None,
        Err(error) => return Err(error),
    };
    if file.role == FileRole::Cd && original.is_none() {
        // A VM starts without a CD that no longer exists.
        return Ok(());
    }
    let Some(copy) = optional(files::open(&file.new, OFlags::RDONLY))? else {
        fail!(Refused, "{new} does not exist: copy {old} there");
    };

    match original {
        Some(original) if differs(worker, file, &original, &copy, step)? => {
            fail!(Refused, "{new} differs from {old}, which the VM uses: copy that file again");
        }
        None if file.role == FileRole::Disk && step == RelocationStep::Switch => {
            worker.channel.warn(format_args!(
                "{old} is gone, so it is unknown whether {new} has the VM's last writes"
            ));
        }
        _ => {}
    }
    if file.role == FileRole::Disk && step == RelocationStep::Switch {
        // cp(1) leaves the copy in the page cache.
        copy.sync_all().at(&new)?;
    }
    Ok(())
}

fn differs(
    worker: &Worker,
    file: &MovedFile,
    original: &File,
    copy: &File,
    step: RelocationStep,
) -> Result<bool> {
    let old = original.metadata().at(file.old.path())?;
    let new = copy.metadata().at(file.new.path())?;
    if old.len() != new.len() {
        return Ok(true);
    }
    let is_same_file = old.dev() == new.dev() && old.ino() == new.ino();
    let has_same_time = old.mtime() == new.mtime() && old.mtime_nsec() == new.mtime_nsec();
    // The modification time can spare the first pass, but a disk is always read before the switch.
    let trusts_time = step == RelocationStep::Compare || file.role != FileRole::Disk;
    let is_current_by_time = has_same_time && trusts_time;
    let compares_only_size = step == RelocationStep::Check;
    if compares_only_size || is_same_file || is_current_by_time {
        return Ok(false);
    }

    let mut old_chunk = vec![0; CHUNK_BYTES];
    let mut new_chunk = vec![0; CHUNK_BYTES];
    for offset in (0..old.len()).step_by(CHUNK_BYTES) {
        worker.channel.check_cancelled()?;
        worker.channel.progress(offset, old.len());
        let length = (old.len() - offset).min(CHUNK_BYTES as u64) as usize;
        original.read_exact_at(&mut old_chunk[..length], offset).at(file.old.path())?;
        copy.read_exact_at(&mut new_chunk[..length], offset).at(file.new.path())?;
        if old_chunk[..length] != new_chunk[..length] {
            return Ok(true);
        }
    }
    Ok(false)
}
