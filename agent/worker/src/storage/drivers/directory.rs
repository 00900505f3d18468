//! The driver for image files in a directory, which may be on a share.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::time::Duration;

use peerage_guest::vm::{ByteSize, VmErrorKind, VmId};
use peerage_vm::host::capabilities::QemuUser;
use peerage_vm::host::mounts::{LockRecovery, Mount};
use peerage_vm::plan::Fill;
use peerage_vm::spec::{Chain, FileRef, StorageDir, Volume};
use peerage_vm::storage::DiskSource;
use peerage_vm::{Result, fail};
use rustix::fs::{IFlags, OFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use serde_json::Value;
use tracing::warn;

use super::record_files::{RecordFiles, find_spec_copies};
use crate::error::{AtPath as _, OrLog as _, optional};
use crate::image_tool::Layer;
use crate::storage::chain::open_verified;
use crate::storage::claims::DIR;
use crate::storage::{claims, files, space};
use crate::storage_driver::{DiskAccess, DriverContext, MarkerStore, RecordStore, StorageDriver};

/// The types of file systems (statfs(2), and `zfs.h` of OpenZFS).
const BTRFS_MAGIC: u32 = 0x9123_683e;
const ZFS_MAGIC: u32 = 0x2fc1_2fc1;

/// The granularity of the size of a disk in a file.
const SECTOR_BYTES: u64 = 512;

/// The unit of `st_blocks` (stat(2)).
const STAT_BLOCK_BYTES: u64 = 512;

pub(super) struct DirectoryDriver<'v> {
    pub(super) file: &'v FileRef,
}

impl DirectoryDriver<'_> {
    fn spec_file(&self, vm: &VmId) -> FileRef {
        self.file.sibling(&format!("{vm}.json"))
    }
}

impl StorageDriver for DirectoryDriver<'_> {
    fn exists(&self) -> Result<bool> {
        files::exists(self.file)
    }

    fn activate(&self) -> Result<()> {
        files::open(self.file, OFlags::RDONLY).map(drop)
    }

    fn open(&self, chain: &Chain) -> Result<Vec<Layer>> {
        open_verified(self.file, chain.format, &chain.bases)
    }

    fn create(
        &self,
        context: DriverContext<'_>,
        chain: &Chain,
        _fill: &Fill,
        qemu_user: QemuUser,
    ) -> Result<()> {
        let file = files::open(self.file, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        disable_copy_on_write(&file);
        self.give_to_qemu(qemu_user, DiskAccess::ReadWrite)?;

        let source = DiskSource::File(self.file.clone());
        let image = Layer { source, file, format: chain.format, size: chain.size };
        if let Some(base) = chain.bases.first() {
            let backing_name = self.file.backing_name(&base.file);
            context.images.create(&image, Some((&backing_name, base.format)))?;
        } else {
            context.images.create(&image, None)?;
        }
        files::sync_parents(self.file)
    }

    fn grow(&self, context: DriverContext<'_>, chain: &Chain) -> Result<()> {
        context.images.grow(&self.open(chain)?, chain.size)
    }

    fn zero_new_space(&self, _context: DriverContext<'_>, _old_size: ByteSize) -> Result<()> {
        // A file system never exposes the data of deleted files.
        Ok(())
    }

    fn remove(&self) -> Result<()> {
        files::remove(self.file)
    }

    fn rename(&self, name: &str) -> Result<()> {
        files::rename(self.file, name)
    }

    fn remove_empty_parent(&self) {
        files::remove_parent(self.file);
    }

    fn give_to_qemu(&self, qemu_user: QemuUser, access: DiskAccess) -> Result<()> {
        files::give_to_qemu(self.file, qemu_user, access)
    }

    fn allows_direct_io(&self) -> bool {
        let Ok(opened) = files::open(self.file, OFlags::RDONLY | OFlags::DIRECT) else {
            return false;
        };
        // The module `direct_io` has the reason. Unlike the mount table, this follows links.
        if is_on(&opened, ZFS_MAGIC) {
            return false;
        }
        if !is_on(&opened, BTRFS_MAGIC) {
            return true;
        }
        // With direct I/O, a guest can change a buffer while it is being written. Btrfs then stores
        // a wrong checksum, and the block becomes unreadable. A NOCOW file has no checksums.
        ioctl_getflags(&opened).is_ok_and(|flags| flags.contains(IFlags::NOCOW))
    }

    fn check_locks(&self) -> Result<()> {
        files::check_locks(self.file)
    }

    fn is_in_use(&self) -> Result<bool> {
        // `AtRestart` means NFS 3. There, with Linux 6.1, a query misses the locks of other hosts. So
        // this tries to take a lock, and only queries if the file cannot be opened for writing.
        if self.lock_recovery()? == LockRecovery::AtRestart
            && let Ok(file) = files::open(self.file, OFlags::RDWR)
        {
            return files::refuses_lock(file, &self.file.path());
        }
        files::is_locked(&files::open(self.file, OFlags::RDONLY)?, &self.file.path())
    }

    fn lock_recovery(&self) -> Result<LockRecovery> {
        match Mount::containing(&files::mount_table()?, &self.file.path()) {
            Some(mount) => Ok(mount.lock_recovery()),
            None => Ok(LockRecovery::Unknown),
        }
    }

    fn check_unclaimed(&self) -> Result<()> {
        claims::check_unclaimed(self.file)
    }

    fn markers(&self) -> Option<Box<dyn MarkerStore>> {
        let dir = &self.file.dir;
        // A disk outside of the configured storages is always on a local file system, so no other
        // host could see its markers.
        if dir.storage.is_some() { Some(Box::new(MarkerFiles(dir.clone()))) } else { None }
    }

    fn free_bytes(&self) -> Result<u64> {
        space::free_bytes(&self.file.dir)
    }

    fn granularity(&self) -> Result<u64> {
        Ok(SECTOR_BYTES)
    }

    fn allocated_bytes(&self, chain: &Chain) -> Result<u64> {
        let mut bytes = 0;
        for layer in self.open(chain)? {
            bytes += layer.file.metadata().at(layer.source.name())?.blocks() * STAT_BLOCK_BYTES;
        }
        Ok(bytes)
    }

    fn measure_copy(&self, context: DriverContext<'_>, chain: &Chain) -> Result<u64> {
        context.images.measure(&self.open(chain)?)
    }

    fn find_spec_copies(&self) -> Result<Vec<(VmId, Volume)>> {
        find_spec_copies(self.file)
    }

    fn owner_records(&self, vm: &VmId) -> Option<Box<dyn RecordStore>> {
        let is_on_storage = self.file.dir.storage.is_some();
        if is_on_storage { Some(Box::new(RecordFiles::new(self.file, vm))) } else { None }
    }

    fn write_spec_copy(&self, vm: &VmId, copy: &Value) -> Result<()> {
        files::write_json(&self.spec_file(vm), copy)
    }

    fn read_spec_copy(&self, vm: &VmId) -> Result<Option<Value>> {
        let bytes = match optional(files::read_record(&self.spec_file(vm))) {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Ok(None),
            // A read is refused if the storage is unavailable, or the copy is not a regular file.
            // `exists` fails only in the first case. In the second, no node has written the copy.
            Err(error) if error.kind == VmErrorKind::Refused && self.exists().is_ok() => {
                warn!(%vm, %error, "ignoring the copy of the spec");
                return Ok(None);
            }
            Err(why) if why.kind == VmErrorKind::Refused => return Err(why),
            Err(why) => fail!(
                Failed,
                "cannot determine which node owns the VM: {why}; repair the storage, or delete that \
                 file if no other node has the VM"
            ),
        };
        match serde_json::from_slice(&bytes) {
            Ok(copy) => Ok(Some(copy)),
            Err(error) => {
                warn!(%vm, %error, "ignoring a damaged copy of the spec");
                Ok(None)
            }
        }
    }

    fn remove_spec_copy(&self, vm: &VmId) -> Result<()> {
        files::remove_json(&self.spec_file(vm))?;
        // Only remove a directory that is named after the VM. A disk that peerage did not create
        // can be in any directory.
        let (parent, _) = self.file.split();
        if parent.ends_with(vm.as_str()) {
            self.remove_empty_parent();
        }
        Ok(())
    }
}

/// The markers of a storage: empty files in a hidden directory, by which the hosts that share the
/// storage coordinate a migration.
struct MarkerFiles(StorageDir);

impl MarkerFiles {
    fn file(&self, name: &str) -> FileRef {
        self.0.file(format!("{DIR}/{name}"))
    }
}

impl MarkerStore for MarkerFiles {
    fn create(&self, name: &str) -> Result<()> {
        files::open(&self.file(name), OFlags::WRONLY | OFlags::CREATE).map(drop)
    }

    fn sync(&self, name: &str) -> Result<()> {
        files::sync_parents(&self.file(name))
    }

    fn exists(&self, name: &str) -> Result<bool> {
        files::exists(&self.file(name))
    }

    fn remove(&self, name: &str) -> Result<()> {
        files::remove(&self.file(name))
    }

    fn names(&self) -> Result<Vec<String>> {
        files::list(&self.0, DIR)
    }

    fn age(&self, name: &str) -> Option<Duration> {
        let file = files::open(&self.file(name), OFlags::RDONLY).ok()?;
        let modified = file.metadata().ok()?.modified().ok()?;
        modified.elapsed().ok()
    }

    fn path(&self, name: &str) -> String {
        self.file(name).path()
    }
}

/// Turns off Btrfs's copy on write for an empty file. qcow2 has its own copy on write, and the two
/// together fragment a disk.
fn disable_copy_on_write(empty: &File) {
    if is_on(empty, BTRFS_MAGIC) {
        // The disk also works without the flag, and `allows_direct_io` checks whether it is set.
        ioctl_setflags(empty, IFlags::NOCOW).or_log("cannot turn copy-on-write off");
    }
}

fn is_on(file: &File, magic: u32) -> bool {
    fstatfs(file).is_ok_and(|file_system| file_system.f_type as u32 == magic)
}
