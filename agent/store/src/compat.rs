//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use crate::{ArchivedNodeData, Backup, DataDir, Disk, DiskOwner, Folder, Label, Store, StoreError};

#[doc(hidden)]
impl DataDir {
    #[deprecated = "renamed to `restore_identity`"]
    pub fn bring_back(
        folder: &Arc<Folder>,
        name: &str,
        backup: &Backup,
        extra_meta: &BTreeMap<String, Vec<u8>>,
    ) -> Result<Option<ArchivedNodeData>, StoreError> {
        Self::restore_identity(folder, name, backup, extra_meta)
    }

    #[deprecated = "renamed to `data_loss_error`"]
    pub fn lost(&self, what: &str) -> StoreError {
        self.data_loss_error(what)
    }

    #[deprecated = "renamed to `archive_node`"]
    pub fn set_aside(folder: &Arc<Folder>, name: &str) -> Result<ArchivedNodeData, StoreError> {
        Self::archive_node(folder, name)
    }
}

#[doc(hidden)]
impl Label {
    #[deprecated = "renamed to `has_same_names`"]
    pub fn names_as(&self, other: &Self) -> bool {
        self.has_same_names(other)
    }
}

#[doc(hidden)]
impl Store {
    #[deprecated = "renamed to `with_disk`"]
    pub fn over<D: Disk>(disk: D, backups: PathBuf) -> (Self, DiskOwner<D>) {
        Self::with_disk::<D>(disk, backups)
    }

    #[deprecated = "renamed to `probe_write`"]
    pub async fn try_out(&self, bytes: usize) -> Result<(), StoreError> {
        self.probe_write(bytes).await
    }
}

#[doc(hidden)]
impl StoreError {
    #[deprecated = "renamed to `needs_operator`"]
    pub fn needs_somebody(&self) -> bool {
        self.needs_operator()
    }
}

/// Keeps its input only with this crate's feature `test-util`, which a facade cannot see in `cfg`.
#[cfg(feature = "test-util")]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => { $($item)* };
}

#[cfg(not(feature = "test-util"))]
#[doc(hidden)]
#[macro_export]
macro_rules! if_test_util {
    ($($item:item)*) => {};
}
