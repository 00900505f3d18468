//! The checks that a VM and its storage are safe for failover.

use std::fmt::Display;

use peerage_guest::vm::hardware::CacheMode;
use peerage_guest::vm::{VmError, VmErrorKind};

use crate::domain::Domain;
use crate::host::mounts::{LockRecovery, Mount};
use crate::spec::{Disk, RbdImage, StorageDir, VmSpec, Volume};
use crate::{Result, fail};

/// The file system on which fencing has been tested.
const TESTED_FILE_SYSTEM: &str = "nfs4";

/// Returns the storage with a VM's lease: the one that has its files, or that its RBD storage or its own
/// policy names.
///
/// # Errors
/// Another host could not start the VM as it is, or the VM could not be fenced.
pub fn lease_storage(spec: &VmSpec) -> Result<&StorageDir> {
    let name = &spec.name;
    if spec.template {
        fail!(Refused, "{name} cannot be a template and have failover, as a template never runs");
    }
    if let Some(device) = spec.devices.first() {
        fail!(
            Refused,
            "{name} cannot have failover together with the device {}, which belongs to its host",
            device.name
        );
    }

    // The new owner has disks of its own, which no late write of the former one can reach.
    if spec.replica_failover().is_some() {
        let Some(dir) = spec.replica_lease_dir() else {
            fail!(Refused, "{name} has no lease storage")
        };
        return Ok(dir);
    }

    let mut storage: Option<&StorageDir> = None;
    for disk in &spec.disks {
        let disk_name = disk.name();
        let dir = match &disk.chain.volume {
            Volume::File(file) if file.dir.storage.is_some() => &file.dir,
            Volume::Rbd(RbdImage { lease_dir: Some(dir), .. }) => dir,
            Volume::Rbd(RbdImage { storage, .. }) => fail!(
                Refused,
                "{name} cannot have failover until the storage {storage} names an NFS 4 storage \
                 for the leases: choose one that `peerage storage list` shows as active on this \
                 node, and run `peerage storage set {storage} lease-storage=ID`"
            ),
            Volume::File(_) | Volume::Logical(_) | Volume::Zvol(_) => fail!(
                Refused,
                "{name} cannot have failover while {disk_name} is on {}, which other nodes cannot \
                 reach: keep its disks on one NFS 4 share, or on RBD, or add --max-replica-age to fail \
                 over from a replica",
                disk.chain.volume.storage_label()
            ),
        };
        // A takeover trusts no record that names another file.
        if matches!(disk.chain.volume, Volume::File(_)) && !disk.is_in_directory_of(&spec.id) {
            fail!(
                Refused,
                "{name} cannot have failover while {disk_name} has the path from before its \
                 adoption: first run `peerage guest set {name} --move-disk {disk_name}={}`",
                disk.chain.volume.storage_label()
            );
        }
        if let Some(base) = disk.chain.outside_base() {
            fail!(
                Refused,
                "{name} cannot have failover while {disk_name} depends on {}, which is not on its \
                 storage: move the disk with --move-disk",
                base.path()
            );
        }
        if let Some(first) = storage.filter(|first| *first != dir) {
            fail!(
                Refused,
                "{name} cannot have failover with disks on both {} and {}, because its lease \
                 covers one storage: to move it to another, set --failover false, move all disks, \
                 and turn it on again",
                first.storage.as_deref().unwrap_or_default(),
                disk.chain.volume.storage_label()
            );
        }
        // The kernel would write cached data back long after the VM was killed.
        if !matches!(disk.cache(), CacheMode::None | CacheMode::Directsync) {
            fail!(
                Refused,
                "{name} cannot have failover while its host caches the writes to {disk_name}: use \
                 --set-disk {disk_name},cache=none"
            );
        }
        storage = Some(dir);
    }

    match storage {
        Some(dir) => Ok(dir),
        None => fail!(Refused, "{name} cannot have failover without a disk on a shared storage"),
    }
}

/// Returns the refusal of a change that would put the lease of the VM `name` on another storage.
pub fn lease_move_error(name: impl Display) -> VmError {
    VmErrorKind::Refused.error(format_args!(
        "{name} has failover, and its lease cannot follow its disks: run `peerage guest set {name} \
         --failover false` first, and turn it on again afterwards"
    ))
}

/// Checks that a VM with failover would have its lease on this host where it has it on another.
///
/// # Errors
/// Its RBD storage names another storage by now, or one that this host lacks.
pub fn check_same_lease_storage(there: &VmSpec, here: &VmSpec) -> Result<()> {
    if there.failover.is_none() || there.replica_failover().is_some() {
        return Ok(());
    }
    for disk in there.disks.iter().filter(|disk| matches!(disk.chain.volume, Volume::Rbd(_))) {
        let expected = lease_storage_id(disk);
        if here.successor_of(disk).is_some_and(|local| lease_storage_id(local) != expected) {
            fail!(
                Refused,
                "the lease of {name} is on {expected:.64}, which this node lacks, or which is no \
                 longer the lease-storage of {storage:.64}",
                name = there.name,
                expected = expected.unwrap_or_default(),
                storage = disk.chain.volume.storage_label()
            );
        }
    }
    Ok(())
}

fn lease_storage_id(disk: &Disk) -> Option<String> {
    disk.chain.volume.lease_dir()?.storage.clone()
}

/// Checks that a definition or a running VM has only what [`lease_storage`] has seen in its spec.
///
/// # Errors
/// It has a device of the host, another disk, or a disk without direct I/O.
pub fn check_domain(spec: &VmSpec, domain: &Domain) -> Result<()> {
    let needs_direct_io = spec.replica_failover().is_none();
    let are_disks_known = domain.disks.iter().all(|drive| {
        spec.disk_with_source(&drive.path).is_some() && (drive.is_direct() || !needs_direct_io)
    });
    if !domain.devices.is_empty() || !are_disks_known {
        fail!(
            Refused,
            "{name} cannot have failover with a device or a disk that differs from its settings: \
             stop and start it, and undo any change that was made with virsh",
            name = spec.name
        );
    }
    Ok(())
}

/// Checks the file system of a storage. `accepted` has the types that root accepts untested.
///
/// # Errors
/// A former owner could still write to it, or its locks would keep the new owner out.
pub fn check_file_system(storage: &str, mount: &Mount<'_>, accepted: &[String]) -> Result<()> {
    let type_name = mount.type_name;
    if mount.lock_recovery() == LockRecovery::AtRestart {
        fail!(
            Refused,
            "the storage {storage} uses NFS 3, which keeps the locks of a dead host and accepts \
             its late writes: failover needs NFS 4, so set options=vers=4.2 for the storage"
        );
    }
    if matches!(type_name, "cifs" | "smb3") {
        fail!(
            Refused,
            "the storage {storage} uses SMB, where nothing stops the late writes of a former \
             owner: failover needs NFS 4"
        );
    }
    if let Some(option) = mount.local_lock_option() {
        fail!(
            Refused,
            "the storage {storage} is mounted with {option}, so its locks do not reach the other \
             nodes: remove that option"
        );
    }
    if mount.has_stale_listings() {
        fail!(
            Refused,
            "the storage {storage} is mounted with nocto, so this node would miss the changes of \
             other nodes: remove that option"
        );
    }
    if type_name != TESTED_FILE_SYSTEM && !accepted.iter().any(|other| other == type_name) {
        fail!(
            Refused,
            "the storage {storage} has the file system {type_name} on this node, and failover \
             needs NFS 4: move the VM's disks to such a share with --move-disk"
        );
    }
    Ok(())
}
