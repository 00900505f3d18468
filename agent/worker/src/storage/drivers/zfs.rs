//! The driver for ZFS volumes (zvols), and for their snapshots.
//!
//! Only one host imports a pool, so the methods that coordinate with other hosts have nothing to do.
//! A linked clone is a ZFS clone of a *link*: a snapshot of the origin, which ZFS destroys with it.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};

use peerage_guest::vm::{ByteSize, ImageFormat, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Volume, ZfsVolume};
use peerage_vm::storage::DiskSource;
use rustix::fs::OFlags;
use serde_json::Value;

use super::spec_volume;
use crate::error::AtPath as _;
use crate::image_tool::Layer;
use crate::storage::snapshots::new_link_name;
use crate::storage::zfs::ZfsSnapshot;
use crate::storage::{files, zfs};
use crate::storage_driver::{
    DiskAccess, DriverContext, MarkerStore, RecordStore, SnapshotStore, StorageDriver,
    StorageSnapshot,
};

pub(super) struct ZfsDriver<'v> {
    pub(super) volume: &'v ZfsVolume,
}

impl ZfsDriver<'_> {
    fn open_device(&self, flags: OFlags) -> Result<File> {
        if let Err(error) = zfs::hide_contents_from_host() {
            tracing::warn!(%error, "the host may activate the volume groups of guests");
        }
        zfs::wait_for_device(self.volume)?;
        let path = self.volume.path();
        rustix::fs::open(&path, flags | OFlags::CLOEXEC, 0.into()).map(File::from).at(&path)
    }

    fn spec_volume(&self, vm: &VmId) -> ZfsVolume {
        ZfsVolume { name: spec_volume::name(vm), is_sparse: true, ..self.volume.clone() }
    }

    /// Creates the volume as a linked clone of the volume `origin_name`.
    fn link_to(&self, origin_name: &str) -> Result<()> {
        let origin = ZfsVolume { name: origin_name.to_owned(), ..self.volume.clone() };
        let link = new_link_name();
        zfs::take_snapshot(&origin, &link)?;
        let cloned = zfs::clone(self.volume, &origin.snapshot_name(&link));
        // The link goes at once if the cloning has failed, and otherwise together with the clone.
        cloned.and(zfs::destroy_snapshot(&origin, &link))
    }
}

impl StorageDriver for ZfsDriver<'_> {
    fn exists(&self) -> Result<bool> {
        zfs::exists(self.volume)
    }

    fn activate(&self) -> Result<()> {
        self.open_device(OFlags::RDONLY).map(drop)
    }

    fn open(&self, _chain: &Chain) -> Result<Vec<Layer>> {
        let path = self.volume.path();
        let mut file = self.open_device(OFlags::RDONLY)?;
        let size = ByteSize(file.seek(SeekFrom::End(0)).at(&path)?);
        Ok(vec![Layer { source: DiskSource::Block(path), file, format: ImageFormat::Raw, size }])
    }

    fn create(
        &self,
        _context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        _qemu_user: QemuUser,
    ) -> Result<()> {
        match fill {
            Fill::Snapshot(origin) => self.link_to(&origin.name),
            Fill::Empty | Fill::Copy(_) | Fill::Remote { .. } | Fill::Deferred(_) => {
                zfs::create(self.volume, chain.size)
            }
        }
    }

    fn grow(&self, _context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        zfs::extend(self.volume, chain.size)
    }

    fn zero_new_space(&self, _context: DriverContext<'_>, _old_size: ByteSize) -> Result<()> {
        // A block that was never written reads as zeros.
        Ok(())
    }

    fn remove(&self) -> Result<()> {
        zfs::destroy(self.volume)
    }

    fn rename(&self, name: &str) -> Result<()> {
        if name == self.volume.name { Ok(()) } else { zfs::set_name(self.volume, name) }
    }

    fn remove_empty_parent(&self) {
        // A volume is directly in the storage's dataset.
    }

    fn give_to_qemu(&self, _qemu_user: QemuUser, _access: DiskAccess) -> Result<()> {
        // libvirt sets the owner of a device at each start.
        Ok(())
    }

    fn allows_direct_io(&self) -> bool {
        // Unlike a file on ZFS, a volume copies the guest's buffers before it computes a checksum.
        true
    }

    fn check_locks(&self) -> Result<()> {
        // QEMU's locks work on a device.
        Ok(())
    }

    fn is_in_use(&self) -> Result<bool> {
        files::is_locked(&self.open_device(OFlags::RDONLY)?, &self.volume.path())
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        Ok(LockRecovery::Immediate)
    }

    fn check_unclaimed(&self) -> Result<()> {
        // A clone depends only on its link, whose obstacle prevents the volume's deletion.
        Ok(())
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        None
    }

    fn free_bytes(&self) -> Result<u64> {
        zfs::read_number(self.volume, "available", &self.volume.dataset)
    }

    fn granularity(&self) -> Result<u64> {
        Ok(self.volume.block_size.0)
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        // A copy elsewhere may not be compressed.
        let bytes = zfs::read_number(self.volume, "logicalreferenced", &self.volume.full_name())?;
        Ok(bytes.min(chain.size.0))
    }

    fn measure_copy(&self, _context: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        self.allocated_bytes(chain)
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        let volume = self.spec_volume(vm);
        if !zfs::exists(&volume)? {
            zfs::create(&volume, spec_volume::SIZE)?;
        }
        let device = ZfsDriver { volume: &volume }.open_device(OFlags::WRONLY)?;
        spec_volume::write(device, &volume.path(), copy)
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        let volume = self.spec_volume(vm);
        if !zfs::exists(&volume)? {
            return Ok(None);
        }
        let device = ZfsDriver { volume: &volume }.open_device(OFlags::RDONLY)?;
        spec_volume::read(device, &volume.path())
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        zfs::destroy(&self.spec_volume(vm))
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        let names = zfs::neighbors(self.volume)?;
        let ids = names.iter().filter_map(|name| spec_volume::parse_name(name));
        Ok(ids.map(|id| (id, Volume::Zvol(self.volume.clone()))).collect())
    }

    fn owner_records(&self, _vm: &VmId) -> Option<Box<dyn RecordStore>> {
        None
    }
}

impl SnapshotStore for ZfsDriver<'_> {
    fn list(&self) -> Result<Vec<StorageSnapshot>> {
        let mut snapshots = Vec::new();
        for ZfsSnapshot { name, clone, has_hold } in zfs::snapshots(self.volume)? {
            let snapshot = self.volume.snapshot_name(&name);
            let obstacle = if let Some(clone) = clone {
                Some(format!(
                    "the linked clone {clone} depends on it, so remove or move that first"
                ))
            } else if has_hold {
                Some(format!(
                    "{snapshot} has a hold, which `zfs holds` shows and `zfs release` ends"
                ))
            } else {
                None
            };
            snapshots.push(StorageSnapshot { name, obstacle });
        }
        Ok(snapshots)
    }

    fn take(&self, name: &str) -> Result<()> {
        zfs::take_snapshot(self.volume, name)
    }

    fn roll_back(&self, name: &str) -> Result<()> {
        zfs::roll_back(self.volume, name)
    }

    fn delete(&self, name: &str) -> Result<()> {
        zfs::destroy_snapshot(self.volume, name)
    }
}
