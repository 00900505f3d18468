//! A fake driver for the volumes of LVM and ZFS, which are images in the directory `vg`.

use std::fs::{self, File};
use std::io::Write as _;

use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Volume};
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use serde_json::Value;

use super::images::FakeImage;
use super::machine::Machine;
use crate::error::{AtPath as _, optional};
use crate::image_tool::Layer;
use crate::storage_driver::{DiskAccess, DriverContext, MarkerStore, RecordStore, StorageDriver};

pub(super) struct FakeLvm<'a> {
    pub(super) machine: &'a Machine,
    pub(super) volume: &'a Volume,
}

impl Machine {
    /// Returns the file that holds a volume's image.
    pub(crate) fn volume_file(&self, volume: &Volume) -> String {
        match volume {
            Volume::File(file) => file.path(),
            _ => self.path(&format!("vg/{}", volume.id().name)),
        }
    }
}

impl FakeLvm<'_> {
    fn in_group(&self, name: &str) -> Result<String> {
        let group = self.machine.path("vg");
        if !fs::exists(&group).at(&group)? {
            fail!(Failed, "the volume group is missing");
        }
        Ok(format!("{group}/{name}"))
    }

    fn file(&self) -> Result<String> {
        self.in_group(&self.volume.id().name)
    }

    fn spec_file(&self, vm: &VmId) -> Result<String> {
        self.in_group(&format!("{vm}.json"))
    }
}

fn remove_file(path: &str) -> Result<()> {
    optional(fs::remove_file(path).at(path)).map(drop)
}

impl StorageDriver for FakeLvm<'_> {
    fn exists(&self) -> Result<bool> {
        let path = self.file()?;
        fs::exists(&path).at(&path)
    }

    fn activate(&self) -> Result<()> {
        FakeImage::read(&self.file()?).map(drop)
    }

    fn open(&self, chain: &Chain) -> Result<Vec<Layer>> {
        let path = self.file()?;
        let file = File::open(&path).at(&path)?;
        let size = ByteSize(FakeImage::read(&path)?.size);
        Ok(vec![Layer { source: DiskSource::Block(path), file, format: chain.format, size }])
    }

    fn create(
        &self,
        context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        _: QemuUser,
    ) -> Result<()> {
        let image = match fill {
            Fill::Snapshot(origin) => FakeImage::read(&self.in_group(&origin.name)?)?,
            Fill::Empty | Fill::Copy(_) | Fill::Remote { .. } | Fill::Deferred(_) => {
                FakeImage::default()
            }
        };
        let path = self.file()?;
        File::create_new(&path).at(&path)?.write_all(&image.to_bytes()).at(&path)?;
        self.grow(context, chain)
    }

    fn grow(&self, context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        let path = self.file()?;
        let mut image = FakeImage::read(&path)?;
        let old_size = image.size;
        image.size = chain.size.0;
        if self.volume.capabilities().needs_zeroing {
            image.unzeroed_from.get_or_insert(old_size);
        }
        fs::write(&path, image.to_bytes()).at(&path)?;
        self.machine.call("zero", &path, || self.zero_new_space(context, ByteSize(old_size)))
    }

    fn zero_new_space(&self, _: DriverContext<'_>, old_size: ByteSize) -> Result<()> {
        if !self.volume.capabilities().needs_zeroing {
            return Ok(());
        }
        FakeImage::update(&self.file()?, |image| {
            image.unzeroed_from.take_if(|offset| *offset >= old_size.0);
            if old_size.0 == 0 {
                image.data = None;
            }
        })
    }

    fn remove(&self) -> Result<()> {
        remove_file(&self.file()?)
    }

    fn remove_empty_parent(&self) {}

    fn give_to_qemu(&self, _: QemuUser, _: DiskAccess) -> Result<()> {
        Ok(())
    }

    fn allows_direct_io(&self) -> bool {
        true
    }

    fn check_locks(&self) -> Result<()> {
        Ok(())
    }

    fn is_in_use(&self) -> Result<bool> {
        self.activate()?;
        Ok(false)
    }

    fn check_unclaimed(&self) -> Result<()> {
        Ok(())
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        None
    }

    fn free_bytes(&self) -> Result<u64> {
        self.file()?;
        Ok(ByteSize::gib(1).0)
    }

    fn granularity(&self) -> Result<u64> {
        Ok(ByteSize::mib(1).0)
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        Ok(chain.size.0)
    }

    fn measure_copy(&self, _: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        Ok(chain.size.0)
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        fs::write(self.spec_file(vm)?, copy.to_string()).at(vm)
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        let bytes = fs::read(self.spec_file(vm)?).unwrap_or_default();
        Ok(serde_json::from_slice(&bytes).ok())
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        panic!("the fake cannot list its volumes")
    }

    fn rename(&self, _: &str) -> Result<()> {
        panic!("the fake cannot rename a volume")
    }

    fn owner_records(&self, _vm: &VmId) -> Option<Box<dyn RecordStore>> {
        None
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        Ok(LockRecovery::Immediate)
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        remove_file(&self.spec_file(vm)?)
    }
}
