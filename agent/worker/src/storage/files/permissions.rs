//! Sets and checks the owner and the mode of a file, so that QEMU's user can open it.

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, fchown};

use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::FileRef;
use peerage_vm::{Result, fail};
use rustix::fs::{OFlags, fchmod};
use rustix::process::{getegid, geteuid};

use super::{mount_table, open};
use crate::error::{AtPath as _, OrLog as _};
use crate::storage_driver::DiskAccess;

/// The permission bits of one class of users: the owner, the group, or the others.
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;

/// The positions of the owner's and the group's permission bits in a mode.
const OWNER_SHIFT: u32 = 6;
const GROUP_SHIFT: u32 = 3;

/// The mode of an image that peerage has stored.
const IMAGE_MODE: u32 = READ << OWNER_SHIFT;

/// Makes QEMU's user the owner of a disk, and checks that this user then has `access`.
pub(crate) fn give_to_qemu(file: &FileRef, qemu_user: QemuUser, access: DiskAccess) -> Result<()> {
    // libvirt itself sets the owner of a disk that is outside of peerage's storages.
    let is_on_storage = file.dir.storage.is_some();
    if !is_on_storage {
        return Ok(());
    }
    let opened = open(file, OFlags::RDONLY)?;
    let permissions = match access {
        DiskAccess::ReadOnly => READ,
        DiskAccess::ReadWrite => READ | WRITE,
    };

    // A share may ignore or refuse these calls, so only the check after them counts.
    let _ = fchown(&opened, Some(qemu_user.uid), Some(qemu_user.gid));
    let _ = fchmod(&opened, (permissions << OWNER_SHIFT).into());
    if !is_accessible(file, qemu_user, permissions)? {
        fail!(
            Refused,
            "QEMU runs as the user {user}, who cannot write to {}: export an NFS share with \
             no_root_squash, or mount an SMB share with the option uid={user}",
            file.dir.root,
            user = qemu_user.uid
        );
    }
    Ok(())
}

/// Makes an image readable only by root, and by QEMU's user if there is one.
pub(crate) fn make_image_private(image: &File, qemu_user: Option<QemuUser>) {
    // An SMB share has a fixed owner and mode. QEMU's access is checked when a VM gets the image.
    if let Some(qemu_user) = qemu_user {
        fchown(image, Some(qemu_user.uid), None).or_log("cannot set the image's owner");
    }
    fchmod(image, IMAGE_MODE.into()).or_log("cannot set the image's mode");
}

/// Lets QEMU's user read a base or a CD image on a storage, and returns whether it then can.
///
/// A QEMU with another user may have the file open on another host, and NFS checks each of its reads.
/// So this takes the file only from root, which this process runs as: from its owner, or else
/// from its group.
pub(crate) fn let_qemu_read(file: &FileRef, qemu_user: QemuUser) -> Result<bool> {
    if is_accessible(file, qemu_user, READ)? {
        return Ok(true);
    }
    let opened = open(file, OFlags::RDONLY)?;
    let metadata = opened.metadata().at(file.path())?;

    // A share may ignore or refuse these calls, so only the check after them counts.
    if metadata.uid() == geteuid().as_raw() {
        let _ = fchown(&opened, Some(qemu_user.uid), None);
    } else if metadata.gid() == getegid().as_raw() {
        let _ = fchown(&opened, None, Some(qemu_user.gid));
        let mode_without_group = metadata.mode() & 0o707;
        let _ = fchmod(&opened, (mode_without_group | (READ << GROUP_SHIFT)).into());
    }
    is_accessible(file, qemu_user, READ)
}

/// Returns whether the mode of a file gives a user these permission bits.
fn is_accessible(file: &FileRef, qemu_user: QemuUser, bits: u32) -> Result<bool> {
    let metadata = open(file, OFlags::RDONLY)?.metadata().at(file.path())?;
    let granted_bits = if metadata.uid() == qemu_user.uid {
        metadata.mode() >> OWNER_SHIFT
    } else if metadata.gid() == qemu_user.gid {
        metadata.mode() >> GROUP_SHIFT
    } else {
        metadata.mode()
    };
    let is_root = qemu_user.uid == 0;
    if is_root || granted_bits & bits == bits {
        return Ok(true);
    }

    // On an SMB share with `noperm`, this host does not check the mode.
    let table = mount_table()?;
    Ok(Mount::containing(&table, &file.path()).is_some_and(|mount| mount.has("noperm")))
}
