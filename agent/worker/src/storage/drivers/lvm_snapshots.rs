//! The snapshots of a thin logical volume (lvmthin(7)).
//!
//! Each is an inactive thin volume, named `VOLUME.snap.NAME`. It does not depend on its origin or on
//! other snapshots, so a rollback keeps them all.

use peerage_vm::Result;
use peerage_vm::spec::LogicalVolume;

use crate::storage::lvm;
use crate::storage_driver::{SnapshotStore, StorageSnapshot};

/// The ending of the volume that a rollback prepares.
const REPLACEMENT_SUFFIX: &str = ".rollback";

pub(super) struct ThinSnapshots<'v>(pub(super) &'v LogicalVolume);

impl ThinSnapshots<'_> {
    fn prefix(&self) -> String {
        format!("{}.snap.", self.0.name)
    }

    fn sibling(&self, name: String) -> LogicalVolume {
        LogicalVolume { name, ..self.0.clone() }
    }

    /// Returns the volume of a snapshot. LVM reserves names with `_tdata` and the like, and a
    /// snapshot's name has no plus sign.
    fn volume_of(&self, snapshot: &str) -> LogicalVolume {
        self.sibling(self.prefix() + &snapshot.replace('_', "+"))
    }

    fn replacement(&self) -> LogicalVolume {
        self.sibling(format!("{}{REPLACEMENT_SUFFIX}", self.0.name))
    }

    /// Deletes all snapshots, and what an interrupted rollback has left.
    pub(super) fn delete_all(&self) -> Result<()> {
        let prefix = self.prefix();
        for name in lvm::neighbors(self.0)? {
            if name.starts_with(&prefix) || name == self.replacement().name {
                lvm::remove(&self.sibling(name))?;
            }
        }
        Ok(())
    }

    /// Gives the snapshots the names that belong to a volume named `volume_name`.
    pub(super) fn rename_all(&self, volume_name: &str) -> Result<()> {
        let renamed = self.sibling(volume_name.to_owned());
        for StorageSnapshot { name, .. } in self.list()? {
            lvm::rename(&self.volume_of(&name), &ThinSnapshots(&renamed).volume_of(&name).name)?;
        }
        Ok(())
    }
}

impl SnapshotStore for ThinSnapshots<'_> {
    fn list(&self) -> Result<Vec<StorageSnapshot>> {
        let prefix = self.prefix();
        let mut snapshots = Vec::new();
        for volume in lvm::neighbors(self.0)? {
            if let Some(name) = volume.strip_prefix(&prefix) {
                snapshots.push(StorageSnapshot { name: name.replace('+', "_"), obstacle: None });
            }
        }
        Ok(snapshots)
    }

    fn take(&self, name: &str) -> Result<()> {
        lvm::inactive_snapshot(&self.volume_of(name), &self.0.name)
    }

    fn roll_back(&self, name: &str) -> Result<()> {
        // The replacement comes first, so that a pool that refuses it does not cost the volume.
        let replacement = self.replacement();
        lvm::remove(&replacement)?;
        lvm::snapshot(&replacement, &self.volume_of(name).name)?;
        lvm::remove(self.0)?;
        lvm::rename(&replacement, &self.0.name)
    }

    fn delete(&self, name: &str) -> Result<()> {
        lvm::remove(&self.volume_of(name))
    }
}
