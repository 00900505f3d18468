//! Chooses the base of an incremental backup, and removes the obsolete dirty bitmaps.
//!
//! In a dirty bitmap, QEMU marks the blocks of a disk that change after a backup. That backup is
//! *tracked* while its bitmap is valid. It can then be the *base* of a backup of only the changes.

use peerage_guest::vm::{BackupName, ByteSize};
use peerage_vm::backup::{CHAIN_LENGTH_MAX, Catalog, Manifest};
use peerage_vm::spec::{Disk, VmSpec};
use peerage_vm::storage::VolumeId;
use peerage_vm::{Result, fail};

use crate::storage::disk_metadata::{BitmapSupport, DiskEditor, DiskMetadata, bitmap_prefix};

/// The dirty bitmaps that a VM's disks had when a backup began.
pub(crate) struct DiskBitmaps<'a> {
    editor: &'a DiskEditor<'a>,
    spec: &'a VmSpec,
    /// The metadata of each disk, in the order of `spec.disks`.
    metadata: Vec<DiskMetadata>,
    /// Each storage has its own chain of backups. The names of its bitmaps start with this prefix.
    storage_prefix: String,
}

/// An earlier backup on which an incremental backup can be based.
pub(super) struct BaseBackup<'c> {
    pub(super) name: &'c BackupName,
    /// The bitmap that has recorded every write since that backup.
    pub(super) bitmap: &'c str,
}

impl<'a> DiskBitmaps<'a> {
    /// Reads the bitmaps of all disks in `spec`, for copies to `storage`, which can be any unique text.
    pub(crate) fn inspect(
        editor: &'a DiskEditor<'a>,
        spec: &'a VmSpec,
        storage: &str,
    ) -> Result<Self> {
        let mut metadata = Vec::new();
        for disk in &spec.disks {
            metadata.push(editor.inspect(disk)?);
        }
        Ok(Self { editor, spec, metadata, storage_prefix: bitmap_prefix(storage) })
    }

    /// Returns a random name for a new bitmap, or `None` if the disks cannot have one.
    pub(crate) fn generate_name(&self) -> Option<String> {
        // A template's disks cannot be changed, because its linked clones keep them locked.
        if self.spec.template
            || self.metadata.iter().any(|disk| disk.bitmap_support == BitmapSupport::None)
        {
            return None;
        }
        let prefix = &self.storage_prefix;
        Some(format!("{prefix}{:016x}", rand::random::<u64>()))
    }

    /// Removes this storage's bitmaps from the disks, except for `kept_bitmap`.
    pub(crate) fn remove_all_except(&self, kept_bitmap: Option<&str>) -> Result<()> {
        if self.spec.template {
            return Ok(());
        }
        let prefix = self.storage_prefix.as_str();
        let is_obsolete = |bitmap: &str| bitmap.starts_with(prefix) && Some(bitmap) != kept_bitmap;
        for (disk, disk_metadata) in self.spec.disks.iter().zip(&self.metadata) {
            if disk_metadata.bitmaps.keys().any(|bitmap| is_obsolete(bitmap)) {
                self.editor.remove_bitmaps(disk, is_obsolete)?;
            }
        }
        Ok(())
    }

    /// Finds a base among the backups that this cluster of nodes has made. The message of an error
    /// completes the sentence "this is a full backup, because".
    pub(super) fn find_base<'c>(
        &self,
        catalog: &'c Catalog,
        cluster: &str,
        new: &BackupName,
    ) -> Result<BaseBackup<'c>> {
        if self.spec.template {
            fail!(Refused, "the disks of a template have no dirty bitmaps");
        }
        for (disk, disk_metadata) in self.spec.disks.iter().zip(&self.metadata) {
            if disk_metadata.bitmap_support == BitmapSupport::None {
                fail!(Refused, "{} has a dirty bitmap only while the VM runs", disk.name());
            }
        }

        // Only a tracked backup can be the base. If there is none, the newest backup goes through
        // the checks instead, so that the user learns why it is unsuitable.
        let tracked =
            catalog.of_cluster(cluster).find(|(_, backup)| self.valid_bitmap(backup).is_some());
        // Backups dated before the new one are preferred.
        let newest = catalog.of_cluster(cluster).max_by_key(|(name, _)| (*name < new, *name));
        let Some((name, candidate)) = tracked.or(newest) else {
            fail!(Refused, "the storage has no earlier one");
        };

        // Pruning relies on a base being dated before its increments. This also leaves a misdated
        // backup free to be removed.
        if name > new {
            fail!(Refused, "the last one is dated in the future");
        }
        if !has_same_disks(candidate.guest.disks(), &self.spec.disks) {
            fail!(Refused, "a disk was added, removed, grown, moved or restored");
        }
        if catalog.check(name).is_err() {
            fail!(Refused, "the last one is damaged");
        }
        if catalog.lineage(name).count() >= CHAIN_LENGTH_MAX {
            fail!(Refused, "the chain has reached {CHAIN_LENGTH_MAX} backups");
        }
        // This check comes last, because it could hide the real reason. In the cases above, an
        // earlier attempt at this backup may have removed the bitmap before it failed.
        let Some(bitmap) = self.valid_bitmap(candidate) else {
            fail!(
                Refused,
                "the dirty bitmap of the last one is gone, as after a crash, a migration or a \
                 rollback, or after any stop if a disk is not a qcow2 file"
            );
        };
        Ok(BaseBackup { name, bitmap })
    }

    /// Returns the name of the bitmap that a backup has started, if it is valid on every disk.
    fn valid_bitmap<'m>(&self, backup: &'m Manifest) -> Option<&'m str> {
        backup.bitmap.as_deref().filter(|bitmap| self.is_valid(bitmap))
    }

    /// Returns whether every disk has a bitmap of this name that has recorded every write.
    pub(crate) fn is_valid(&self, bitmap: &str) -> bool {
        self.metadata.iter().all(|disk| disk.bitmaps.get(bitmap) == Some(&true))
    }

    /// Returns whether a bitmap is known to mark no block of any disk.
    pub(crate) fn is_clean(&self, bitmap: &str) -> bool {
        self.metadata.iter().all(|disk| disk.clean_bitmaps.contains(bitmap))
    }
}

fn has_same_disks(old: &[Disk], new: &[Disk]) -> bool {
    old.iter().map(layout).eq(new.iter().map(layout))
}

fn layout(disk: &Disk) -> (u8, VolumeId, ByteSize) {
    (disk.index, disk.volume_id(), disk.chain.size)
}
