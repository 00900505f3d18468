//! The steps on the volumes of disks that are the same for every storage driver.
//!
//! A disk's *chain* consists of *layers*: the disk's own volume on top, and then its backing files.

use peerage_guest::vm::ByteSize;
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Disk, VmSpec};

use super::direct_io;
use super::qemu_img::QemuImg;
use crate::image_tool::{CacheMode, Layer};
use crate::storage_driver::DiskAccess;
use crate::worker::Worker;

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

    worker.driver(&chain.volume).create(worker.driver_context(), chain, fill, qemu_user)?;
    disk.is_direct = direct_io::is_safe(worker, chain);

    let target = open(worker, chain)?;
    if let Fill::Copy(original) = fill {
        let source = open(worker, original)?;
        let source_path = original.volume.path();
        worker.channel.report(format_args!("copying {} to {}", source_path, disk.name()));
        worker.images.copy(&source, &target, CacheMode::of(disk))?;
    } else if let Fill::Remote { export, .. } = fill {
        worker.channel.report(format_args!("copying {} from the other node", disk.name()));
        QemuImg::new(&worker.channel, &path)?.fetch(export, &target, CacheMode::of(disk))?;
    }

    let top_layer = &target[0];
    disk.chain.size = top_layer.size;
    top_layer.sync()
}

/// Opens and checks the layers of a chain, from the top down.
pub(crate) fn open(worker: &Worker, chain: &Chain) -> Result<Vec<Layer>> {
    worker.driver(&chain.volume).open(chain)
}

/// Returns the size that a guest sees now.
pub(crate) fn observed_size(worker: &Worker, chain: &Chain) -> Result<ByteSize> {
    Ok(open(worker, chain)?[0].size)
}

/// Lets QEMU use a VM's disks. Those of a template become read-only.
pub(crate) fn give_to_qemu(worker: &Worker, spec: &VmSpec, qemu_user: QemuUser) -> Result<()> {
    let access = if spec.template { DiskAccess::ReadOnly } else { DiskAccess::ReadWrite };
    for disk in &spec.disks {
        worker.driver(&disk.chain.volume).give_to_qemu(qemu_user, access)?;
    }
    Ok(())
}

/// Returns the disks that may expose old data after an interrupted change to `uncommitted`.
///
/// The new space of a thick LVM volume holds the data of deleted volumes until it is zeroed. The
/// change may have stopped between extending such a volume and zeroing it.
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
