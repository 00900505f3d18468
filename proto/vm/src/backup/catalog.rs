//! The backups of one VM on one storage: their chains, and which of them can be pruned.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{BackupName, BackupRef, ByteSize, JobOrder, VmBackup, VmId};
use peerage_model::vm_backups::Zone;

use super::manifest::Manifest;
use crate::{Result, fail};

/// Maximum number of backups in a chain. It bounds what one damaged file costs, and what pruning
/// must keep for one backup.
pub const CHAIN_LENGTH_MAX: usize = 14;

/// What was found of one backup.
#[derive(Debug, Clone, Default)]
pub struct CatalogEntry {
    /// Its manifest, if that can be read.
    pub manifest: Option<Manifest>,
    /// What is wrong with its own files.
    pub damage: Option<String>,
    /// When its own files were last verified. `None` also for damage that is newer than that.
    pub verified_ms: Option<u64>,
}

/// The backups, by name and so by time.
#[derive(Debug, Clone, Default)]
pub struct Catalog(pub BTreeMap<BackupName, CatalogEntry>);

impl Catalog {
    /// Returns a backup, and then each that it is based on, whether or not they exist.
    pub fn lineage<'c>(&'c self, name: &'c BackupName) -> impl Iterator<Item = &'c BackupName> {
        std::iter::successors(Some(name), |it| self.manifest(it)?.origin.parent.as_ref())
            .take(CHAIN_LENGTH_MAX + 1)
    }

    /// Returns the manifest of a backup, if that can be read.
    pub fn manifest(&self, name: &BackupName) -> Option<&Manifest> {
        self.0.get(name)?.manifest.as_ref()
    }

    /// Checks that neither a backup nor any that it is based on is known to be damaged.
    ///
    /// # Errors
    /// Why it cannot be restored.
    pub fn check(&self, name: &BackupName) -> Result<&Manifest> {
        for (depth, link) in self.lineage(name).enumerate() {
            match (self.0.get(link).map(|it| &it.damage), depth) {
                (Some(None), ..CHAIN_LENGTH_MAX) | (None, 0) => {}
                (Some(Some(why)), 0) => fail!(Refused, "{why}"),
                (None, _) => fail!(Refused, "the backup is based on {link}, which is missing"),
                _ => fail!(Refused, "the backup is based on {link}, which is damaged"),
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
        let all = self.0.iter().rev().filter_map(|(name, it)| Some((name, it.manifest.as_ref()?)));
        all.filter(move |(_, it)| it.origin.cluster == cluster)
    }

    /// Returns the newest backup whose manifest cannot be read. Any older one could be its base.
    pub fn newest_unreadable(&self) -> Option<&BackupName> {
        self.0.keys().rfind(|it| self.manifest(it).is_none())
    }

    /// Returns the backups to delete now that a job has made `new`, each before those that it is
    /// based on.
    ///
    /// Only the job's own backups in its own cluster expire, and only good ones count as kept. A
    /// damaged one may only have met an I/O error, so it stays until it would expire as a good one and
    /// all that are kept are newer. One that is dated after `new` shows a wrong clock: it stays, and
    /// does not count.
    pub fn expired(&self, job: &JobOrder, new: &BackupName) -> Vec<BackupName> {
        let Ok(Manifest { origin, .. }) = self.check(new) else { return Vec::new() };
        let own = self
            .of_cluster(&origin.cluster)
            .filter(|(name, it)| *name <= new && it.origin.job.as_ref() == Some(&job.id));
        let own = Vec::from_iter(own);
        let zone = Zone::named(&job.zone).unwrap_or_default();
        let good = Vec::from_iter(own.iter().copied().filter(|it| self.check(it.0).is_ok()));
        let [mut expired, of_all] = [&good, &own].map(|backups| {
            let times = Vec::from_iter(backups.iter().map(|(_, it)| it.origin.time_ms));
            let verdicts = backups.iter().zip(job.retention.select(&times, &zone));
            BTreeSet::from_iter(verdicts.filter(|it| !it.1).map(|it| it.0.0))
        });
        if !expired.is_empty() {
            let oldest_kept = good.iter().map(|it| it.0).filter(|it| !expired.contains(it)).min();
            expired.extend(of_all.into_iter().filter(|it| Some(*it) < oldest_kept));
        }
        let unreadable = self.newest_unreadable();
        expired.retain(|it| Some(*it) > unreadable && *it != new);
        let kept = self.0.keys().filter(|it| !expired.contains(it));
        let needed = BTreeSet::from_iter(kept.flat_map(|it| self.lineage(it)));
        let mut expired = Vec::from_iter(expired.difference(&needed).map(|it| (*it).clone()));
        expired.sort_by_key(|it| std::cmp::Reverse(self.lineage(it).count()));
        expired
    }

    /// Returns what users see of the backups, the newest first.
    pub fn to_api(&self, storage: &str, vm: &VmId) -> Vec<VmBackup> {
        let any = self.0.values().rev().find_map(|it| it.manifest.as_ref());
        let backups = self.0.iter().rev().map(|(name, CatalogEntry { manifest, .. })| VmBackup {
            id: BackupRef { storage: storage.to_owned(), uuid: vm.clone(), backup: name.clone() },
            name: manifest
                .as_ref()
                .or(any)
                .map_or(vm.to_string(), |it| format!("{:.255}", it.spec.name)),
            origin: manifest.as_ref().map(|it| it.origin.clone()).unwrap_or_default(),
            size: ByteSize(
                manifest
                    .iter()
                    .flat_map(|it| it.files.values())
                    .fold(0, |sum, it| it.bytes.saturating_add(sum)),
            ),
            verified_ms: self.lineage(name).map(|it| self.0.get(it)?.verified_ms).min().flatten(),
            problem: self.check(name).err().map(|it| it.message),
        });
        backups.collect()
    }
}
