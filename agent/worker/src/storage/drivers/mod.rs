//! The storage drivers, one for each kind of volume.

mod directory;
mod lvm;
mod lvm_snapshots;
mod rbd;
mod rbd_records;
mod record_files;
mod spec_volume;
mod zfs;

use peerage_vm::spec::Volume;

use self::directory::DirectoryDriver;
use self::lvm::LvmDriver;
use self::lvm_snapshots::ThinSnapshots;
use self::rbd::RbdDriver;
pub(crate) use self::rbd_records::{CLAIMS, vm_object};
use self::zfs::ZfsDriver;
use crate::storage_driver::{SnapshotStore, StorageDriver, StorageDrivers};

/// The drivers for this host's real storages.
pub(crate) struct HostDrivers;

impl StorageDrivers for HostDrivers {
    fn driver<'a>(&'a self, volume: &'a Volume) -> Box<dyn StorageDriver + 'a> {
        match volume {
            Volume::File(file) => Box::new(DirectoryDriver { file }),
            Volume::Logical(volume) => Box::new(LvmDriver { volume }),
            Volume::Zvol(volume) => Box::new(ZfsDriver { volume }),
            Volume::Rbd(image) => Box::new(RbdDriver { image }),
        }
    }

    fn snapshots<'a>(&'a self, volume: &'a Volume) -> Option<Box<dyn SnapshotStore + 'a>> {
        match volume {
            Volume::Logical(volume) if volume.pool.is_some() => {
                Some(Box::new(ThinSnapshots(volume)))
            }
            Volume::Zvol(volume) => Some(Box::new(ZfsDriver { volume })),
            Volume::Rbd(image) => Some(Box::new(RbdDriver { image })),
            Volume::File(_) | Volume::Logical(_) => None,
        }
    }
}
