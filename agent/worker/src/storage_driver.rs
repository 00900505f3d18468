//! The interface to a kind of storage. `storage::drivers` implements it, and
//! [`peerage_vm::storage`] has the capabilities, which the planners need too.
//!
//! No method has a default, so a new driver cannot lack a safety check without saying so.
//!
//! A *volume* is the file or device that holds a disk. A *chain* is a volume together with its
//! *bases*, the read-only images below it. A *spec* is peerage's description of a VM, of which the
//! storage keeps a copy next to the disks.

use std::time::Duration;

use peerage_guest::vm::{ByteSize, VmId};
use peerage_vm::Result;
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::LockRecovery;
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, Volume};
use serde_json::Value;

use crate::channel::Channel;
use crate::image_tool::{ImageTool, Layer};

/// Chooses the driver of a volume.
pub(crate) trait StorageDrivers {
    /// Returns the driver, without touching the storage.
    fn driver<'a>(&'a self, volume: &'a Volume) -> Box<dyn StorageDriver + 'a>;

    /// Returns the volume's snapshots if its storage takes them, without touching the storage.
    fn snapshots<'a>(&'a self, volume: &'a Volume) -> Option<Box<dyn SnapshotStore + 'a>>;
}

/// The operations of a storage on one volume. An argument `chain` has that volume on top.
///
/// An unavailable storage is an error, and is never reported as a missing volume. A driver knows
/// only what the VM's record says, since the hook and a recovery work without the settings.
pub(crate) trait StorageDriver {
    /// Returns whether the volume exists.
    fn exists(&self) -> Result<bool>;

    /// Makes the volume ready to be read, whatever its contents. Fails if it is missing.
    fn activate(&self) -> Result<()>;

    /// Activates the volume, and opens its layers from the top down. Fails unless they are those of
    /// `chain`.
    fn open(&self, chain: &Chain) -> Result<Vec<Layer>>;

    /// Creates the volume, with at least the size of `chain`. Fails if it exists.
    ///
    /// The new volume shows the data of its bases, or of the origin of a [`Fill::Snapshot`], and
    /// otherwise zeros. If `fill` asks for a copy, the caller copies the data afterwards.
    fn create(
        &self,
        context: DriverContext<'_>,
        chain: &Chain,
        fill: &Fill,
        qemu_user: QemuUser,
    ) -> Result<()>;

    /// Grows the volume to at least the size of `chain`. The new space reads as zeros.
    fn grow(&self, context: DriverContext<'_>, chain: &Chain) -> Result<()>;

    /// Zeroes what an interrupted growth has added, if the storage needs zeroing.
    fn zero_new_space(&self, context: DriverContext<'_>, old_size: ByteSize) -> Result<()>;

    /// Deletes the volume with its snapshots. Succeeds if it is already gone.
    fn remove(&self) -> Result<()>;

    /// Gives the volume another name in its location, durably. The name is free, or its own.
    fn rename(&self, name: &str) -> Result<()>;

    /// Removes what was created to contain the volume, if that is empty. A leftover is harmless.
    fn remove_empty_parent(&self);

    /// Lets QEMU open the volume.
    fn give_to_qemu(&self, qemu_user: QemuUser, access: DiskAccess) -> Result<()>;

    /// Returns whether QEMU can bypass the host's page cache.
    fn allows_direct_io(&self) -> bool;

    /// Checks that something stops two hosts from writing to the volume, which need not exist.
    fn check_locks(&self) -> Result<()>;

    /// Returns whether a QEMU on any host is seen to have the volume open.
    fn is_in_use(&self) -> Result<bool>;

    /// Returns when [`Self::is_in_use`] stops seeing the QEMU of a dead host.
    fn lock_recovery(&self) -> Result<LockRecovery>;

    /// Checks that no linked clone or CD drive on any host depends on the volume.
    fn check_unclaimed(&self) -> Result<()>;

    /// Returns the markers of the volume's storage. Returns `None` only if no other host can reach
    /// the volume: a migration then always copies it, and deletes a copy without a cleanup mark.
    fn markers(&self) -> Option<Box<dyn MarkerStore>>;

    /// Returns the free bytes on the storage. Refuses a storage that is not safe for new data.
    fn free_bytes(&self) -> Result<u64>;

    /// Returns the number of bytes to a multiple of which a volume's size is rounded up.
    fn granularity(&self) -> Result<u64>;

    /// Returns the bytes that the volume and its bases take. The volume may be in use.
    fn allocated_bytes(&self, chain: &Chain) -> Result<u64>;

    /// Returns the bytes that a sparse copy takes. The volume must not be in use.
    fn measure_copy(&self, context: DriverContext<'_>, chain: &Chain) -> Result<u64>;

    /// Stores the copy of a VM's spec. The VM has one copy for all volumes in a location.
    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()>;

    /// Returns the copy of a VM's spec, if it is intact. Fails on an I/O error, because the copy
    /// may name another owner.
    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>>;

    /// Removes the copy of a VM's spec, if it exists.
    fn remove_spec_copy(&self, vm: &VmId) -> Result<()>;

    /// Returns each VM with a spec copy on the volume's storage, and a volume in the copy's location.
    /// None of the volumes need exist.
    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>>;

    /// Returns a VM's owner records in the volume's location, without touching the storage. Returns
    /// `None` only if no other host can reach the volume.
    fn owner_records(&self, vm: &VmId) -> Option<Box<dyn RecordStore>>;
}

/// The snapshots that a storage takes of one volume.
pub(crate) trait SnapshotStore: Sync {
    /// Returns them, also if the volume is missing. Where a rollback destroys later snapshots, the
    /// oldest comes first.
    fn list(&self) -> Result<Vec<StorageSnapshot>>;

    /// Takes a snapshot. Fails if the name is taken. The volume may be in use.
    fn take(&self, name: &str) -> Result<()>;

    /// Gives the volume the data and the size of a snapshot. It can be repeated after a crash, which
    /// may have left the volume missing.
    fn roll_back(&self, name: &str) -> Result<()>;

    /// Deletes a snapshot that exists.
    fn delete(&self, name: &str) -> Result<()>;
}

/// A snapshot in a [`SnapshotStore`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorageSnapshot {
    pub(crate) name: String,
    /// Why the storage would not delete it, and what to do about that.
    pub(crate) obstacle: Option<String>,
}

/// The parts of one VM's owner records in one location. Only root may be able to read them.
pub(crate) trait RecordStore {
    /// Returns the names of all parts. Fails if the storage is unavailable.
    fn names(&self) -> Result<Vec<PartName>>;

    /// Returns a part, if it exists.
    fn read(&self, name: &PartName) -> Result<Option<Vec<u8>>>;

    /// Stores a part atomically and durably.
    fn write(&self, name: &PartName, bytes: &[u8], if_exists: IfExists) -> Result<()>;

    /// Removes a part, if it exists.
    fn remove(&self, name: &PartName) -> Result<()>;
}

/// The part with a generation's owner record. Only this part is written with [`IfExists::Fail`].
pub(crate) const OWNER_PART: &str = "owner";

/// The name of an object in a [`RecordStore`].
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PartName {
    pub(crate) generation: u64,
    pub(crate) part: String,
}

impl PartName {
    pub(crate) fn new(generation: u64, part: impl Into<String>) -> Self {
        Self { generation, part: part.into() }
    }
}

/// What a write does if its name is taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IfExists {
    Replace,
    /// It fails with `Exists`, even if another host has created the name at the same moment.
    Fail,
}

/// Named, empty objects on a storage, which every host that shares the storage sees. A migration
/// uses them as *probes*, to find out whether two hosts share the storage, and as *cleanup marks*,
/// to note that it has yet to delete a volume.
pub(crate) trait MarkerStore {
    /// Creates a marker, unless it exists.
    fn create(&self, name: &str) -> Result<()>;

    /// Makes a new marker durable.
    fn sync(&self, name: &str) -> Result<()>;

    /// Returns whether a marker exists. Fails if the storage is unavailable.
    fn exists(&self, name: &str) -> Result<bool>;

    /// Removes a marker, if it exists.
    fn remove(&self, name: &str) -> Result<()>;

    /// Returns the names of all markers, perhaps among other names.
    fn names(&self) -> Result<Vec<String>>;

    /// Returns the time since a marker was created, if that is known.
    fn age(&self, name: &str) -> Option<Duration>;

    /// Returns where a user finds a marker.
    fn path(&self, name: &str) -> String;
}

/// What a driver needs of the worker for long operations.
#[derive(Clone, Copy)]
pub(crate) struct DriverContext<'w> {
    pub(crate) channel: &'w Channel,
    pub(crate) images: &'w dyn ImageTool,
}

/// What QEMU may do with a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskAccess {
    ReadOnly,
    ReadWrite,
}
