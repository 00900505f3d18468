//! The backups of one VM on one storage: their chains, and which of them can be restored.
//!
//! An incremental backup is based on a parent, and can be restored only together with all of its
//! ancestors. Checks and pruning therefore look at whole chains.

use std::collections::BTreeMap;

use peerage_guest::vm::{BackupName, BackupRef, ByteSize, VmBackup, VmId, printable};
use serde::{Deserialize, Serialize};

use super::manifest::{Manifest, SavedGuest};
use crate::{Result, fail};

/// Maximum number of backups in a chain. It limits how many backups one damaged file can ruin, and
/// how many ancestors pruning must keep for the sake of one backup.
pub const CHAIN_LENGTH_MAX: usize = 14;

/// What was found of one backup.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// The file that describes the backup and names its parent, if that file can be read.
    pub manifest: Option<Manifest>,
    /// What is wrong with its own files.
    pub damage: Option<String>,
    /// When its own files were last verified. `None` if they never were, or if damage has been
    /// found since.
    pub verified_ms: Option<u64>,
}

/// The backups by name. A name starts with its time, so the oldest backup comes first.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Catalog(pub BTreeMap<BackupName, CatalogEntry>);

impl Catalog {
    /// Returns the name of a backup, and then those of its ancestors, whether or not they exist.
    /// It ends one name beyond the longest valid chain, so that a cycle of parents ends too.
    pub fn lineage<'c>(&'c self, name: &'c BackupName) -> impl Iterator<Item = &'c BackupName> {
        std::iter::successors(Some(name), |child| self.manifest(child)?.origin.parent.as_ref())
            .take(CHAIN_LENGTH_MAX + 1)
    }

    /// Returns the names of all backups, the oldest first.
    pub(super) fn names(&self) -> impl Iterator<Item = &BackupName> {
        self.0.keys()
    }

    /// Returns the manifest of a backup, if that can be read.
    pub fn manifest(&self, name: &BackupName) -> Option<&Manifest> {
        self.0.get(name)?.manifest.as_ref()
    }

    /// Returns a backup's manifest, after checking that neither the backup nor any of its ancestors
    /// is missing or known to be damaged.
    ///
    /// # Errors
    /// Why it cannot be restored.
    pub fn check(&self, name: &BackupName) -> Result<&Manifest> {
        if let Some(entry) = self.0.get(name)
            && let Some(why) = &entry.damage
        {
            fail!(Refused, "{why}");
        }

        let ancestors = self.lineage(name).enumerate().skip(1);
        for (depth, ancestor) in ancestors {
            let Some(entry) = self.0.get(ancestor) else {
                fail!(Refused, "the backup is based on {link}, which is missing", link = ancestor);
            };
            let is_chain_too_long = depth >= CHAIN_LENGTH_MAX;
            if entry.damage.is_some() || is_chain_too_long {
                fail!(Refused, "the backup is based on {link}, which is damaged", link = ancestor);
            }
        }

        match self.manifest(name) {
            Some(manifest) => Ok(manifest),
            None => fail!(NotFound, "there is no backup {name}: see `peerage guest backup list`"),
        }
    }

    /// Returns the backups of a cluster, the newest first.
    pub fn of_cluster<'c>(
        &'c self,
        cluster: &str,
    ) -> impl Iterator<Item = (&'c BackupName, &'c Manifest)> {
        self.0
            .iter()
            .rev()
            .filter_map(|(name, entry)| Some((name, entry.manifest.as_ref()?)))
            .filter(move |(_, manifest)| manifest.origin.cluster == cluster)
    }

    /// Returns the newest backup whose manifest cannot be read. Any older one could be its base.
    pub fn newest_unreadable(&self) -> Option<&BackupName> {
        self.0.keys().rfind(|name| self.manifest(name).is_none())
    }

    /// Returns what users see of the backups, the newest first.
    pub fn to_api(&self, storage: &str, vm: &VmId) -> Vec<VmBackup> {
        let newest_manifest = self.0.values().rev().find_map(|entry| entry.manifest.as_ref());
        let out_of_order = self.out_of_order();
        let mut backups = Vec::new();
        for (name, entry) in self.0.iter().rev() {
            let manifest = entry.manifest.as_ref();
            // An unreadable backup borrows the VM's name from the newest readable one.
            let vm_name = match manifest.or(newest_manifest) {
                Some(manifest) => format!("{:.255}", manifest.guest.name()),
                None => vm.to_string(),
            };
            backups.push(VmBackup {
                stored_on: None,
                identity: None,
                id: BackupRef {
                    storage: storage.to_owned(),
                    uuid: vm.clone(),
                    backup: name.clone(),
                },
                name: vm_name,
                origin: manifest.map(|manifest| manifest.origin.clone()).unwrap_or_default(),
                size: manifest.map(total_size).unwrap_or_default(),
                disks: manifest.map(disk_sizes).unwrap_or_default(),
                left_out: manifest.map(left_out).unwrap_or_default(),
                out_of_order: out_of_order.contains(name),
                verified_ms: self.chain_verified_ms(name),
                problem: self.check(name).err().map(|error| error.message),
            });
        }
        backups
    }

    /// Like [`to_api`](Self::to_api), with the identity that a restore needs.
    pub fn to_api_with_identities(&self, storage: &str, vm: &VmId) -> Vec<VmBackup> {
        let mut backups = self.to_api(storage, vm);
        for backup in &mut backups {
            backup.identity =
                self.manifest(&backup.id.backup).and_then(|manifest| manifest.identity.clone());
        }
        backups
    }

    /// Returns the oldest verification in a backup's chain, or `None` if any link is unverified.
    fn chain_verified_ms(&self, name: &BackupName) -> Option<u64> {
        let mut times_ms = Vec::new();
        for link in self.lineage(name) {
            let entry = self.0.get(link)?;
            times_ms.push(entry.verified_ms?);
        }
        times_ms.into_iter().min()
    }
}

fn disk_sizes(manifest: &Manifest) -> BTreeMap<String, ByteSize> {
    manifest.guest.disks().iter().map(|disk| (disk.name(), disk.chain.size)).collect()
}

fn left_out(manifest: &Manifest) -> Vec<String> {
    match &manifest.guest {
        SavedGuest::Vm(_) => Vec::new(),
        SavedGuest::Container(saved) => saved.spec.mount_paths().iter().map(printable).collect(),
    }
}

fn total_size(manifest: &Manifest) -> ByteSize {
    ByteSize(manifest.files.values().map(|file| file.bytes).fold(0, u64::saturating_add))
}
