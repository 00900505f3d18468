//! Creates, grows and deletes the volumes of disks.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};

use peerage_vm::Result;
use peerage_vm::capabilities::QemuUser;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Disk, FileRef, VmSpec, Volume};
use rustix::fs::{
    FallocateFlags, IFlags, OFlags, fallocate, fstatfs, ioctl_getflags, ioctl_setflags,
};

use super::chain::{observed_size, open_verified, open_volume};
use super::qemu_img::QemuImg;
use super::{files, lvm};
use crate::error::AtPath as _;
use crate::storage::files::DiskAccess;
use crate::storage::qemu_img::CacheMode;
use crate::worker::Worker;

/// The type of a Btrfs file system (statfs(2)).
const BTRFS_MAGIC: u32 = 0x9123_683e;

/// How much is zeroed between two checks for a cancellation.
const ZERO_BYTES: u64 = 128 << 20;

/// Creates and fills the volume of a disk. Updates `disk` with the actual size, which LVM rounds
/// up, and with whether the storage allows direct I/O.
pub(crate) fn create(
    worker: &Worker,
    disk: &mut Disk,
    fill: &Fill,
    qemu_user: QemuUser,
) -> Result<()> {
    let path = disk.path();
    let chain = &disk.chain;
    worker.channel.report(format_args!("creating {} ({}) at {path}", disk.name(), chain.size));

    disk.is_direct = true;
    match &chain.volume {
        Volume::File(file) => {
            let image = files::open(file, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
            disable_copy_on_write(&image);
            files::give_to_qemu(file, qemu_user, DiskAccess::ReadWrite)?;

            let qemu_img = QemuImg::new(&worker.channel, &path)?;
            if let Some(base) = chain.bases.first() {
                let backing_name = file.backing_name(&base.file);
                qemu_img.create(&image, chain.size, Some((backing_name.as_str(), base.format)))?;
            } else {
                qemu_img.create(&image, chain.size, None)?;
            }
            disk.is_direct = allows_direct_io(file);
            files::sync_parents(file);
        }
        Volume::Logical(volume) => {
            if let Fill::Snapshot(origin) = fill {
                lvm::snapshot(volume, &origin.name)?;
            } else {
                lvm::create(volume, chain.size)?;
                zero_from(worker, &chain.volume, 0, true)?;
            }
        }
    }

    let target = open_verified(chain)?;
    if let Fill::Copy(source) = fill {
        let source = open_verified(source)?;
        worker.channel.report(format_args!("copying {} to {}", source[0].path, disk.name()));
        let qemu_img = QemuImg::new(&worker.channel, &path)?;
        qemu_img.convert(&source, &target, CacheMode::of(disk), worker.policy.stall_timeout())?;
    }

    disk.chain.size = target[0].size;
    target[0].file.sync_all().at(&path)
}

/// Grows a volume to the size in `chain`. A file must not be in use.
pub(crate) fn grow(worker: &Worker, chain: &Chain) -> Result<()> {
    match &chain.volume {
        Volume::File(file) => {
            QemuImg::new(&worker.channel, &file.path())?.grow(&open_verified(chain)?, chain.size)
        }
        Volume::Logical(volume) => {
            let old_size = observed_size(chain)?;
            lvm::extend(volume, chain.size)?;
            zero_from(worker, &chain.volume, old_size.0, false)
        }
    }
}

pub(crate) fn remove(volume: &Volume) -> Result<()> {
    match volume {
        Volume::File(file) => files::remove(file),
        Volume::Logical(volume) => lvm::remove(volume),
    }
}

/// Returns the disks on thick volumes that `uncommitted` grows. Their new space may not be zeroed.
pub(crate) fn unzeroed<'s>(spec: &'s VmSpec, uncommitted: &VmSpec) -> Vec<&'s Disk> {
    let mut disks = Vec::new();
    for disk in &spec.disks {
        if disk.capabilities().needs_zeroing
            && let Some(planned) = uncommitted.disk_on(&disk.volume_id())
            && planned.chain.size > disk.chain.size
        {
            disks.push(disk);
        }
    }
    disks
}

/// Zeroes a thick volume from an offset. Its extents still hold the data of deleted volumes.
pub(crate) fn zero_from(
    worker: &Worker,
    volume: &Volume,
    start: u64,
    is_cancellable: bool,
) -> Result<()> {
    if !volume.capabilities().needs_zeroing {
        return Ok(());
    }
    let mut device = open_volume(volume, OFlags::RDWR)?;
    let path = volume.path();
    let end = device.seek(SeekFrom::End(0)).at(&path)?;
    worker.channel.report(format_args!("zeroing the new space of {path}"));

    for offset in (start..end).step_by(ZERO_BYTES as usize) {
        if is_cancellable {
            worker.channel.check_cancelled()?;
        }
        worker.channel.progress(offset - start, end - start);
        fallocate(&device, FallocateFlags::ZERO_RANGE, offset, ZERO_BYTES.min(end - offset))
            .at(&path)?;
    }
    device.sync_all().at(&path)
}

/// Returns whether a file can be used with direct I/O. On Btrfs with checksums it cannot: a guest
/// that changes a buffer in flight makes the block unreadable.
pub(crate) fn allows_direct_io(file: &FileRef) -> bool {
    let Ok(opened) = files::open(file, OFlags::RDONLY | OFlags::DIRECT) else { return false };
    if !is_on_btrfs(&opened) {
        return true;
    }
    // Btrfs keeps no checksums for a file without copy on write.
    ioctl_getflags(&opened).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
}

/// Turns off Btrfs's copy on write for an empty file. qcow2 has its own copy on write, and the two
/// together fragment a disk.
fn disable_copy_on_write(empty: &File) {
    if is_on_btrfs(empty) {
        // The disk also works without the flag, and `allows_direct_io` checks whether it is set.
        let _ = ioctl_setflags(empty, IFlags::NOCOW);
    }
}

fn is_on_btrfs(file: &File) -> bool {
    fstatfs(file).is_ok_and(|file_system| file_system.f_type as u32 == BTRFS_MAGIC)
}

/// Lets QEMU use a VM's disks. Those of a template become read-only.
pub(crate) fn give_to_qemu(spec: &VmSpec, qemu_user: QemuUser) -> Result<()> {
    let access = if spec.template { DiskAccess::ReadOnly } else { DiskAccess::ReadWrite };
    for file in spec.disks.iter().filter_map(|disk| disk.chain.volume.as_file()) {
        files::give_to_qemu(file, qemu_user, access)?;
    }
    Ok(())
}
