//! Chooses the drivers of a test, and makes each of their fallible calls a point of failure.

use std::sync::Arc;

use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Volume};
use serde_json::Value;

use super::lvm::FakeLvm;
use super::machine::Machine;
use super::snapshots::FakeSnapshots;
use crate::image_tool::Layer;
use crate::storage::drivers::HostDrivers;
use crate::storage_driver::{
    DiskAccess, DriverContext, MarkerStore, RecordStore, SnapshotStore, StorageDriver,
    StorageDrivers,
};

pub(super) struct TestDrivers(pub(super) Arc<Machine>);

impl StorageDrivers for TestDrivers {
    fn driver<'a>(&'a self, volume: &'a Volume) -> Box<dyn StorageDriver + 'a> {
        let machine = self.0.as_ref();
        let inner = match volume {
            Volume::File(_) => HostDrivers.driver(volume),
            _ => Box::new(FakeLvm { machine, volume }),
        };
        Box::new(FaultyDriver { machine, volume, inner })
    }

    fn snapshots<'a>(&'a self, volume: &'a Volume) -> Option<Box<dyn SnapshotStore + 'a>> {
        let is_by_storage = volume.capabilities().snapshots.is_by_storage();
        if is_by_storage {
            Some(Box::new(FakeSnapshots { machine: &self.0, volume }))
        } else {
            None
        }
    }
}

struct FaultyDriver<'a> {
    machine: &'a Machine,
    volume: &'a Volume,
    inner: Box<dyn StorageDriver + 'a>,
}

impl FaultyDriver<'_> {
    fn call<T>(&self, name: &'static str, effect: impl FnOnce() -> Result<T>) -> Result<T> {
        self.machine.call(name, &self.machine.volume_file(self.volume), effect)
    }
}

impl StorageDriver for FaultyDriver<'_> {
    fn exists(&self) -> Result<bool> {
        self.call("exists", || self.inner.exists())
    }

    fn activate(&self) -> Result<()> {
        self.call("activate", || self.inner.activate())
    }

    fn open(&self, chain: &Chain) -> Result<Vec<Layer>> {
        self.call("open", || self.inner.open(chain))
    }

    fn create(
        &self,
        context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        qemu_user: QemuUser,
    ) -> Result<()> {
        self.call("create", || self.inner.create(context, chain, fill, qemu_user))
    }

    fn grow(&self, context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        self.call("grow", || self.inner.grow(context, chain))
    }

    fn zero_new_space(&self, context: DriverContext<'_>, old_size: ByteSize) -> Result<()> {
        self.call("zero_new_space", || self.inner.zero_new_space(context, old_size))
    }

    fn remove(&self) -> Result<()> {
        self.call("remove", || self.inner.remove())
    }

    fn remove_empty_parent(&self) {
        self.inner.remove_empty_parent()
    }

    fn give_to_qemu(&self, qemu_user: QemuUser, access: DiskAccess) -> Result<()> {
        self.call("give_to_qemu", || self.inner.give_to_qemu(qemu_user, access))
    }

    fn allows_direct_io(&self) -> bool {
        self.inner.allows_direct_io()
    }

    fn check_locks(&self) -> Result<()> {
        self.call("check_locks", || self.inner.check_locks())
    }

    fn is_in_use(&self) -> Result<bool> {
        self.call("is_in_use", || self.inner.is_in_use())
    }

    fn check_unclaimed(&self) -> Result<()> {
        self.call("check_unclaimed", || self.inner.check_unclaimed())
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        self.inner.markers()
    }

    fn free_bytes(&self) -> Result<u64> {
        self.call("free_bytes", || self.inner.free_bytes())
    }

    fn granularity(&self) -> Result<u64> {
        self.call("granularity", || self.inner.granularity())
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        self.call("allocated_bytes", || self.inner.allocated_bytes(chain))
    }

    fn measure_copy(&self, context: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        self.call("measure_copy", || self.inner.measure_copy(context, chain))
    }

    fn rename(&self, name: &str) -> Result<()> {
        self.call("rename_volume", || self.inner.rename(name))
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        self.inner.lock_recovery()
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        self.call("find_spec_copies", || self.inner.find_spec_copies())
    }

    fn owner_records(&self, vm: &VmId) -> Option<Box<dyn RecordStore>> {
        self.inner.owner_records(vm)
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        self.call("write_spec_copy", || self.inner.write_spec_copy(vm, copy))
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        self.call("read_spec_copy", || self.inner.read_spec_copy(vm))
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        self.call("remove_spec_copy", || self.inner.remove_spec_copy(vm))
    }
}
