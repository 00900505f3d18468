//! The driver for raw logical volumes, thick or thin.
//!
//! peerage creates no disks in a volume group that several hosts share. The methods that coordinate
//! with other hosts therefore have nothing to do here.

use std::fs::File;
use std::io::{Seek as _, SeekFrom};
use std::path::Path;

use peerage_guest::vm::{ByteSize, ImageFormat, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, LogicalVolume, Volume};
use peerage_vm::storage::DiskSource;
use rustix::fs::{FallocateFlags, OFlags, fallocate};
use serde_json::Value;

use super::lvm_snapshots::ThinSnapshots;
use super::spec_volume;
use crate::channel::Channel;
use crate::error::AtPath as _;
use crate::image_tool::Layer;
use crate::storage::{files, lvm};
use crate::storage_driver::{DiskAccess, DriverContext, MarkerStore, RecordStore, StorageDriver};

/// How much is zeroed between two checks for a cancellation.
const ZERO_BYTES: u64 = 128 << 20;

/// What a cancellation does to the zeroing. It may stop for a new volume, which is then deleted.
/// It must continue for a grown volume, or the guest could read old data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnCancel {
    Stop,
    Continue,
}

pub(super) struct LvmDriver<'v> {
    pub(super) volume: &'v LogicalVolume,
}

impl LvmDriver<'_> {
    /// Opens the device. An inactive volume is activated first.
    fn open_device(&self, flags: OFlags) -> Result<File> {
        let path = self.volume.path();
        if !Path::new(&path).exists() {
            lvm::activate(self.volume)?;
        }
        rustix::fs::open(&path, flags | OFlags::CLOEXEC, 0.into()).map(File::from).at(&path)
    }

    /// Zeroes a thick volume from an offset. Its extents still hold the data of deleted volumes.
    fn zero_if_thick(
        &self,
        channel: &Channel,
        ByteSize(start): ByteSize,
        on_cancel: OnCancel,
    ) -> Result<()> {
        if !self.volume.capabilities().needs_zeroing {
            return Ok(());
        }
        let mut device = self.open_device(OFlags::RDWR)?;
        let path = self.volume.path();
        let end = device.seek(SeekFrom::End(0)).at(&path)?;
        channel.report(format_args!("zeroing the new space of {path}"));

        for offset in (start..end).step_by(ZERO_BYTES as usize) {
            if on_cancel == OnCancel::Stop {
                channel.check_cancelled()?;
            }
            channel.progress(offset - start, end - start);
            let length = ZERO_BYTES.min(end - offset);
            fallocate(&device, FallocateFlags::ZERO_RANGE, offset, length).at(&path)?;
        }
        device.sync_all().at(&path)
    }

    fn spec_volume(&self, vm: &VmId) -> LogicalVolume {
        LogicalVolume { name: spec_volume::name(vm), ..self.volume.clone() }
    }
}

impl StorageDriver for LvmDriver<'_> {
    fn exists(&self) -> Result<bool> {
        Ok(lvm::find(&self.volume.group, &self.volume.name)?.is_some())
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
        context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        _qemu_user: QemuUser,
    ) -> Result<()> {
        match fill {
            Fill::Snapshot(origin) => lvm::snapshot(self.volume, &origin.name),
            Fill::Empty | Fill::Copy(_) | Fill::Remote { .. } | Fill::Deferred(_) => {
                lvm::create(self.volume, chain.size)?;
                self.zero_if_thick(context.channel, ByteSize(0), OnCancel::Stop)
            }
        }
    }

    fn grow(&self, context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        let old_size = self.open(chain)?[0].size;
        lvm::extend(self.volume, chain.size)?;
        self.zero_new_space(context, old_size)
    }

    fn zero_new_space(&self, context: DriverContext<'_>, old_size: ByteSize) -> Result<()> {
        self.zero_if_thick(context.channel, old_size, OnCancel::Continue)
    }

    fn remove(&self) -> Result<()> {
        if self.volume.pool.is_some() {
            ThinSnapshots(self.volume).delete_all()?;
        }
        lvm::remove(self.volume)
    }

    fn rename(&self, name: &str) -> Result<()> {
        if name == self.volume.name {
            return Ok(());
        }
        // The volume goes last, because its name shows whether this has to be repeated.
        ThinSnapshots(self.volume).rename_all(name)?;
        lvm::rename(self.volume, name)
    }

    fn remove_empty_parent(&self) {
        // A volume is directly in its group.
    }

    fn give_to_qemu(&self, _qemu_user: QemuUser, _access: DiskAccess) -> Result<()> {
        // libvirt sets the owner of a device at each start.
        Ok(())
    }

    fn allows_direct_io(&self) -> bool {
        true
    }

    fn check_locks(&self) -> Result<()> {
        // Only this host reaches the group, and QEMU's locks work on a device.
        Ok(())
    }

    fn is_in_use(&self) -> Result<bool> {
        files::is_locked(&self.open_device(OFlags::RDONLY)?, &self.volume.path())
    }

    fn check_unclaimed(&self) -> Result<()> {
        // A thin snapshot does not depend on its origin.
        Ok(())
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        // Only this host reaches the group.
        None
    }

    fn free_bytes(&self) -> Result<u64> {
        lvm::free_bytes(self.volume)
    }

    fn granularity(&self) -> Result<u64> {
        lvm::extent_bytes(&self.volume.group)
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        match lvm::find(&self.volume.group, &self.volume.name)? {
            Some(report) => Ok(report.used),
            None => Ok(chain.size.0),
        }
    }

    fn measure_copy(&self, _context: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        self.allocated_bytes(chain)
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        let volume = self.spec_volume(vm);
        let driver = LvmDriver { volume: &volume };
        if !driver.exists()? {
            lvm::create(&volume, spec_volume::SIZE)?;
        }
        spec_volume::write(driver.open_device(OFlags::WRONLY)?, &volume.path(), copy)
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        let volume = self.spec_volume(vm);
        let driver = LvmDriver { volume: &volume };
        if !driver.exists()? {
            return Ok(None);
        }
        spec_volume::read(driver.open_device(OFlags::RDONLY)?, &volume.path())
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        let names = lvm::neighbors(self.volume)?;
        let ids = names.iter().filter_map(|name| spec_volume::parse_name(name));
        Ok(ids.map(|id| (id, Volume::Logical(self.volume.clone()))).collect())
    }

    fn owner_records(&self, _vm: &VmId) -> Option<Box<dyn RecordStore>> {
        None
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        Ok(LockRecovery::Immediate)
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        lvm::remove(&self.spec_volume(vm))
    }
}
