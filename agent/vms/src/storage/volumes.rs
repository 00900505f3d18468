//! Creates, grows and deletes the volumes of disks.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};

use peerage_vm::Result;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Disk, FileRef, VmSpec, Volume};
use rustix::fs::{
    FallocateFlags, IFlags, OFlags, fallocate, fstatfs, ioctl_getflags, ioctl_setflags,
};

use super::chain::{observed_size, open_verified, open_volume};
use super::qemu_img::QemuImg;
use super::{files, lvm};
use crate::error::AtPath as _;
use crate::worker::Worker;

/// The type of a Btrfs file system (statfs(2)).
const BTRFS_MAGIC: u32 = 0x9123_683e;

/// How much is zeroed between two checks for a cancellation.
const ZERO_BYTES: u64 = 128 << 20;

/// Creates and fills the volume of a disk, and records what the storage has made of it.
pub(crate) fn create(
    worker: &Worker,
    disk: &mut Disk,
    fill: &Fill,
    qemu_user: (u32, u32),
) -> Result<()> {
    let path = disk.path();
    let chain = &disk.chain;
    worker.channel.report(format_args!("creating {} ({}) at {path}", disk.name(), chain.size));
    disk.is_direct = true;
    match (&chain.volume, fill) {
        (Volume::File(file), _) => {
            let created = files::open(file, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
            disable_copy_on_write(&created);
            files::give_to_qemu(file, qemu_user, true)?;
            let backing =
                chain.bases.first().map(|base| (file.backing_name(&base.file), base.format));
            let backing = backing.as_ref().map(|(name, format)| (name.as_str(), *format));
            QemuImg::new(&worker.channel, &path)?.create(&created, chain.size, backing)?;
            disk.is_direct = allows_direct_io(file);
            files::sync_parents(file);
        }
        (Volume::Logical(volume), Fill::Snapshot(origin)) => lvm::snapshot(volume, origin)?,
        (Volume::Logical(volume), _) => {
            lvm::create(volume, chain.size)?;
            zero_from(worker, &chain.volume, 0, true)?;
        }
    }
    let target = open_verified(chain)?;
    if let Fill::Copy(source) = fill {
        let source = open_verified(source)?;
        worker.channel.report(format_args!("copying {} to {}", source[0].path, disk.name()));
        QemuImg::new(&worker.channel, &path)?.convert(
            &source,
            &target,
            disk.is_direct,
            worker.policy.stall_timeout(),
        )?;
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
            let before = observed_size(chain)?;
            lvm::extend(volume, chain.size)?;
            zero_from(worker, &chain.volume, before.0, false)
        }
    }
}

pub(crate) fn remove(volume: &Volume) -> Result<()> {
    match volume {
        Volume::File(file) => files::remove(file),
        Volume::Logical(volume) => lvm::remove(volume),
    }
}

/// Returns the disks whose thick volume may have an end that is not zeroed yet.
pub(crate) fn unzeroed<'s>(spec: &'s VmSpec, uncommitted: &VmSpec) -> Vec<&'s Disk> {
    let grows = |disk: &&Disk| {
        uncommitted.disk_at(&disk.path()).is_some_and(|it| it.chain.size > disk.chain.size)
    };
    spec.disks.iter().filter(|disk| is_thick(&disk.chain.volume)).filter(grows).collect()
}

/// Zeroes a thick volume from an offset. Its extents still hold the data of deleted volumes.
pub(crate) fn zero_from(
    worker: &Worker,
    volume: &Volume,
    start: u64,
    is_cancellable: bool,
) -> Result<()> {
    if !is_thick(volume) {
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
    files::open(file, OFlags::RDONLY | OFlags::DIRECT).is_ok_and(|it| {
        !is_on_btrfs(&it) || ioctl_getflags(&it).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
    })
}

/// qcow2 has its own copy on write, and the two together fragment a disk.
fn disable_copy_on_write(empty: &File) {
    if is_on_btrfs(empty) {
        let _ = ioctl_setflags(empty, IFlags::NOCOW);
    }
}

fn is_on_btrfs(file: &File) -> bool {
    fstatfs(file).is_ok_and(|it| it.f_type as u32 == BTRFS_MAGIC)
}

fn is_thick(volume: &Volume) -> bool {
    matches!(volume, Volume::Logical(it) if it.pool.is_none())
}
