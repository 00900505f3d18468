//! Keeps VMs from using direct I/O on ZFS.
//!
//! ZFS ignored `O_DIRECT` until 2.3, and now computes checksums over the caller's buffers, which a
//! guest may change in flight. Such a write fails with `EIO` (zfs(4),
//! `zfs_vdev_direct_write_verify`), and such reads can stall the VM (OpenZFS 18610). Buffered I/O
//! costs no memory there, because ZFS has its ARC in place of the page cache.
//!
//! An existing disk is judged by the mount table alone. A storage that hangs or fails then neither
//! blocks the check, nor costs a disk its direct I/O, which live migration needs.

use std::path::Path;

use peerage_guest::vm::health::VmWarning;
use peerage_vm::host::mounts::Mount;
use peerage_vm::spec::{Chain, VmSpec, Volume};

use crate::system::HostSystem;
use crate::system::open_files::directly_opened_files;
use crate::worker::Worker;

/// Returns whether direct I/O is safe for a disk whose volume exists.
pub(crate) fn is_safe(worker: &Worker, chain: &Chain) -> bool {
    let is_on_zfs = !paths_on_zfs(&worker.system.mount_table(), chain).is_empty();
    !is_on_zfs && worker.driver(&chain.volume).allows_direct_io()
}

/// Turns direct I/O off for the disks on ZFS that `old` has too. Returns a message for each.
/// The guest sees the same disk, with a write cache, in both modes.
pub(crate) fn turn_off_on_zfs(
    system: &dyn HostSystem,
    old: &VmSpec,
    new: &mut VmSpec,
) -> Vec<String> {
    let mount_table = system.mount_table();
    let mut messages = Vec::new();
    for disk in &mut new.disks {
        let exists = old.disk_on(&disk.volume_id()).is_some();
        if exists && disk.is_direct && !paths_on_zfs(&mount_table, &disk.chain).is_empty() {
            disk.is_direct = false;
            let disk = disk.name();
            messages.push(format!(
                "{disk} is on ZFS, so it uses no direct I/O from the VM's next start"
            ));
        }
    }
    messages
}

/// Returns a warning for each disk on ZFS that has direct I/O, in the spec or in the running VM.
pub(crate) fn find_on_zfs(
    system: &dyn HostSystem,
    mount_table: &str,
    spec: &VmSpec,
) -> Vec<VmWarning> {
    let mut warnings = Vec::new();
    for disk in spec.attached_disks() {
        let paths = paths_on_zfs(mount_table, &disk.chain);
        if paths.is_empty() {
            continue;
        }

        let remedy = if disk.is_direct {
            format!(
                "any change of the VM turns it off, such as `peerage guest set {} --protection {}`",
                spec.name, spec.protection
            )
        } else if has_opened_directly(system, spec, &paths) {
            "shut the VM down and start it again".to_owned()
        } else {
            continue;
        };
        let disk = disk.name();
        let message = format!("{disk} uses direct I/O on ZFS, which can fail writes since ZFS 2.3");
        warnings.push(VmWarning { message, remedy });
    }
    warnings
}

fn has_opened_directly(system: &dyn HostSystem, spec: &VmSpec, paths: &[String]) -> bool {
    let Some(pid) = system.qemu_pid_of(&spec.id) else { return false };
    let files = directly_opened_files(pid);
    paths.iter().any(|path| files.contains(Path::new(path)))
}

/// Returns the layers of a chain that are on ZFS. QEMU opens all layers in the same mode.
fn paths_on_zfs(mount_table: &str, chain: &Chain) -> Vec<String> {
    let Volume::File(top) = &chain.volume else { return Vec::new() };
    let mut paths = Vec::new();
    for file in [top].into_iter().chain(chain.bases.iter().map(|base| &base.file)) {
        let path = file.path();
        let Some(mount) = Mount::containing(mount_table, &path) else { continue };
        // While a share is not mounted, its path is on the host's own file system.
        let is_mounted = file.dir.mount_point.as_ref().is_none_or(|point| {
            Mount::containing(mount_table, point).is_some_and(|share| share.path == *point)
        });
        if is_mounted && mount.type_name == "zfs" {
            paths.push(path);
        }
    }
    paths
}

#[cfg(test)]
mod tests {
    use peerage_guest::vm::{ByteSize, ImageFormat};
    use peerage_vm::spec::StorageDir;

    use super::*;

    #[test]
    fn share_that_is_not_mounted_is_not_taken_for_the_root_on_zfs() {
        let chain = |mount_point: Option<&str>| {
            let mount_point = mount_point.map(str::to_owned);
            let dir = StorageDir { storage: None, root: "/mnt/nas".to_owned(), mount_point };
            let volume = Volume::File(dir.file("disk0.qcow2"));
            Chain { volume, format: ImageFormat::Qcow2, size: ByteSize(0), bases: Vec::new() }
        };
        let table = "1 0 0:9 / / rw - zfs rpool rw";
        assert_eq!(paths_on_zfs(table, &chain(None)), ["/mnt/nas/disk0.qcow2"]);
        assert_eq!(paths_on_zfs(table, &chain(Some("/mnt/nas"))), [""; 0]);
    }
}
