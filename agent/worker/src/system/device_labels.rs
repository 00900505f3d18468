//! Clears what libvirt still remembers about a block device that a running VM no longer uses.
//!
//! QEMU has a `/dev` of its own, where libvirt counts the users of each node in an extended attribute
//! (its `security_util.c`). Under AppArmor, libvirt 9.0 fails to lower that count at the end of a block
//! copy. The node stays, and the device mapper reuses its number. libvirt then refuses the next volume
//! as "already in use", until the VM stops.

use std::fs;
use std::path::Path;

use peerage_vm::domain::Domain;
use peerage_vm::spec::Disk;
use peerage_vm::storage::DiskSource;
use rustix::io::Errno;
use tracing::{info, warn};

use super::HostSystem;

const USE_COUNT: &str = "trusted.libvirt.security.ref_dac";

/// Resets the count of a disk that is about to be attached to `live`. A failure is only logged, since
/// libvirt then refuses the disk if that matters.
pub(crate) fn reset_use_count(system: &dyn HostSystem, live: &Domain, disk: &Disk) {
    let DiskSource::Block(path) = disk.source() else { return };
    let Some(pid) = system.qemu_pid(&live.name).filter(|_| !live.uses(disk)) else { return };
    // An absolute link under QEMU's root would lead back to this process's.
    let Ok(node) = fs::canonicalize(&path) else { return };
    let node = format!("/proc/{}/root{}", pid.as_raw_nonzero(), node.display());

    match rustix::fs::lremovexattr(Path::new(&node), USE_COUNT) {
        Ok(()) => info!(node, "stale label of libvirt removed"),
        Err(Errno::NOENT | Errno::NODATA | Errno::NOTSUP) => {}
        Err(error) => warn!(node, %error, "cannot remove a stale label of libvirt"),
    }
}
