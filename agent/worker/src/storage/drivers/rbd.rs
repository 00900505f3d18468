//! The driver for RBD images, and for their snapshots. QEMU reaches them with its own client.
//!
//! RBD's exclusive lock passes from client to client, and so stops no second writer. The owner records
//! and [`crate::ownership::rbd_clients`] do that.

use peerage_guest::vm::{ByteSize, ImageFormat, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, RbdImage, Volume};
use peerage_vm::storage::DiskSource;
use serde_json::Value;
use tracing::warn;

use super::rbd_records::{MarkerKeys, RecordObjects, SPEC_COPIES, vm_object};
use crate::error::optional;
use crate::image_tool::Layer;
use crate::storage::rbd::Rbd;
use crate::storage::snapshots::new_link_name;
use crate::storage_driver::{
    DiskAccess, DriverContext, MarkerStore, RecordStore, SnapshotStore, StorageDriver,
    StorageSnapshot,
};

const SECTOR_BYTES: u64 = 512;

pub(super) struct RbdDriver<'v> {
    pub(super) image: &'v RbdImage,
}

impl RbdDriver<'_> {
    fn rbd(&self) -> Result<Rbd> {
        Rbd::new(self.image)
    }

    /// Creates the image as a clone of a temporary snapshot of the image `origin_name`.
    fn link_to(&self, origin_name: &str) -> Result<()> {
        let origin = Rbd::new(&RbdImage { name: origin_name.to_owned(), ..self.image.clone() })?;
        let link = new_link_name();
        origin.change_snapshot("create", &link)?;
        let cloned = self.rbd()?.clone_from(&origin, &link);
        // The snapshot is removed even if the clone has failed.
        cloned.and(origin.change_snapshot("rm", &link))
    }
}

impl StorageDriver for RbdDriver<'_> {
    fn exists(&self) -> Result<bool> {
        Ok(optional(self.rbd()?.size())?.is_some())
    }

    fn activate(&self) -> Result<()> {
        self.rbd()?.size().map(drop)
    }

    fn open(&self, _chain: &Chain) -> Result<Vec<Layer>> {
        let rbd = self.rbd()?;
        let size = rbd.size()?;
        let file = rbd.open_config()?;
        Ok(vec![Layer { source: DiskSource::Rbd(rbd.image), file, format: ImageFormat::Raw, size }])
    }

    fn create(
        &self,
        _context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        _qemu_user: QemuUser,
    ) -> Result<()> {
        let rbd = self.rbd()?;
        // This cannot wait for the VM to be defined: the destination of a mirror is in no definition.
        rbd.register_with_libvirt()?;
        match fill {
            Fill::Snapshot(origin) => self.link_to(&origin.name),
            Fill::Empty | Fill::Copy(_) | Fill::Remote { .. } | Fill::Deferred(_) => {
                rbd.create(chain.size)
            }
        }
    }

    fn grow(&self, _context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        self.rbd()?.resize(chain.size)
    }

    fn zero_new_space(&self, _context: DriverContext<'_>, _old_size: ByteSize) -> Result<()> {
        // An object that does not exist reads as zeros.
        Ok(())
    }

    fn remove(&self) -> Result<()> {
        self.rbd()?.remove()
    }

    fn rename(&self, name: &str) -> Result<()> {
        if name == self.image.name { Ok(()) } else { self.rbd()?.rename(name) }
    }

    fn remove_empty_parent(&self) {
        // An image is directly in its pool.
    }

    fn give_to_qemu(&self, _qemu_user: QemuUser, _access: DiskAccess) -> Result<()> {
        // QEMU gets the key from libvirt.
        Ok(())
    }

    fn allows_direct_io(&self) -> bool {
        // It turns the cache of QEMU's client off.
        true
    }

    fn check_locks(&self) -> Result<()> {
        // Every cluster has watchers and a blocklist.
        Ok(())
    }

    fn is_in_use(&self) -> Result<bool> {
        Ok(!self.rbd()?.watchers()?.is_empty())
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        Ok(LockRecovery::AfterLease)
    }

    fn check_unclaimed(&self) -> Result<()> {
        // Ceph keeps the data of a removed image for as long as its clones need it.
        Ok(())
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        Some(Box::new(MarkerKeys(self.image.clone())))
    }

    fn free_bytes(&self) -> Result<u64> {
        self.rbd()?.free_bytes()
    }

    fn granularity(&self) -> Result<u64> {
        Ok(SECTOR_BYTES)
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        Ok(self.rbd()?.allocated_bytes()?.min(chain.size.0))
    }

    fn measure_copy(&self, _context: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        self.allocated_bytes(chain)
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        self.rbd()?.write_key(SPEC_COPIES, vm.as_str(), format!("{copy:#}\n").as_bytes())
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        let Some(bytes) = self.rbd()?.read_key(SPEC_COPIES, vm.as_str())? else { return Ok(None) };
        match serde_json::from_slice(&bytes) {
            Ok(copy) => Ok(Some(copy)),
            Err(error) => {
                warn!(%vm, %error, "ignoring a damaged copy of the spec");
                Ok(None)
            }
        }
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        let rbd = self.rbd()?;
        rbd.remove_object(&vm_object(vm))?;
        rbd.remove_key(SPEC_COPIES, vm.as_str())
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        let keys = self.rbd()?.list_keys(SPEC_COPIES)?;
        let ids = keys.iter().filter_map(|key| key.parse().ok());
        Ok(ids.map(|id| (id, Volume::Rbd(self.image.clone()))).collect())
    }

    fn owner_records(&self, vm: &VmId) -> Option<Box<dyn RecordStore>> {
        Some(Box::new(RecordObjects::new(self.image, vm)))
    }
}

impl SnapshotStore for RbdDriver<'_> {
    fn list(&self) -> Result<Vec<StorageSnapshot>> {
        let mut snapshots = Vec::new();
        for snapshot in self.rbd()?.snapshots()? {
            let RbdImage { pool, name: image, .. } = self.image;
            let name = snapshot.name.clone();
            let obstacle = snapshot.is_protected().then(|| {
                format!("{pool}/{image}@{name} is protected, which `rbd snap unprotect` ends")
            });
            snapshots.push(StorageSnapshot { name, obstacle });
        }
        Ok(snapshots)
    }

    fn take(&self, name: &str) -> Result<()> {
        self.rbd()?.change_snapshot("create", name)
    }

    fn roll_back(&self, name: &str) -> Result<()> {
        self.rbd()?.change_snapshot("rollback", name)
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.rbd()?.change_snapshot("rm", name)
    }
}
