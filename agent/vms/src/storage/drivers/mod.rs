//! The storage drivers, one for each kind of volume.

mod directory;
mod lvm;
mod record_files;

use peerage_vm::spec::Volume;

use self::directory::DirectoryDriver;
use self::lvm::LvmDriver;
use crate::storage_driver::{StorageDriver, StorageDrivers};

/// The drivers for this host's real storages.
pub(crate) struct HostDrivers;

impl StorageDrivers for HostDrivers {
    fn driver<'a>(&'a self, volume: &'a Volume) -> Box<dyn StorageDriver + 'a> {
        match volume {
            Volume::File(file) => Box::new(DirectoryDriver { file }),
            Volume::Logical(volume) => Box::new(LvmDriver { volume }),
        }
    }
}
