//! Decides which backups of a VM are deleted after a backup job has made a new one.
//!
//! The job's retention selects the backups to keep. An incremental backup needs all of its
//! ancestors, so those stay too.

use std::collections::BTreeSet;

use peerage_guest::vm::{BackupName, JobOrder};
use peerage_model::vm_backups::Zone;

use super::catalog::Catalog;
use super::manifest::Manifest;

impl Catalog {
    /// Returns the backups to delete now that a job has made `new`. Children come before their
    /// parents, so an interrupted deletion breaks no chain.
    ///
    /// Only the job's own backups in its own cluster expire. A backup that is dated after `new`
    /// shows a wrong clock: it stays, and does not count towards the retention.
    pub fn expired(&self, job: &JobOrder, new: &BackupName) -> Vec<BackupName> {
        // Nothing is deleted in favour of a backup that cannot be restored.
        let Ok(Manifest { origin, .. }) = self.check(new) else { return Vec::new() };
        let mut job_backups = Vec::new();
        for (name, manifest) in self.of_cluster(&origin.cluster) {
            if name <= new && manifest.origin.job.as_ref() == Some(&job.id) {
                job_backups.push((name, manifest));
            }
        }

        let mut expired = self.apply_retention(&job_backups, job);
        expired.remove(&new);
        if let Some(unreadable) = self.newest_unreadable() {
            // Its parent is unknown, so it could be based on any older backup.
            expired.retain(|name| *name > unreadable);
        }
        self.deletable(&expired)
    }

    /// Returns the job's backups that its retention gives up, without regard to their chains.
    fn apply_retention<'c>(
        &self,
        job_backups: &[(&'c BackupName, &Manifest)],
        job: &JobOrder,
    ) -> BTreeSet<&'c BackupName> {
        // Only a good backup, which can be restored, counts towards the retention.
        let zone = Zone::named(&job.zone).unwrap_or_default();
        let good_backups: Vec<_> =
            job_backups.iter().copied().filter(|(name, _)| self.check(name).is_ok()).collect();
        let mut expired = beyond_retention(&good_backups, job, &zone);
        if expired.is_empty() {
            // Damaged backups are deleted only together with a good one.
            return expired;
        }

        // A backup may seem damaged because of a passing I/O error. So it is deleted only if it
        // would also expire as a good backup, and is older than every good backup that stays.
        let good_names = good_backups.iter().map(|(name, _)| *name);
        let oldest_kept = good_names.filter(|name| !expired.contains(name)).min();
        if let Some(oldest_kept) = oldest_kept {
            let expired_if_all_good = beyond_retention(job_backups, job, &zone);
            expired.extend(expired_if_all_good.into_iter().filter(|name| *name < oldest_kept));
        }
        expired
    }

    /// Returns the `expired` backups that no remaining backup is based on, children first.
    fn deletable<'c>(&'c self, expired: &BTreeSet<&'c BackupName>) -> Vec<BackupName> {
        let kept = self.names().filter(|name| !expired.contains(name));
        let needed: BTreeSet<_> = kept.flat_map(|name| self.lineage(name)).collect();

        let mut deletable: Vec<BackupName> =
            expired.difference(&needed).map(|&name| name.clone()).collect();
        deletable.sort_by_key(|name| std::cmp::Reverse(self.lineage(name).count()));
        deletable
    }
}

/// Returns the backups that the job's retention does not keep. `backups` has the newest first.
fn beyond_retention<'c>(
    backups: &[(&'c BackupName, &Manifest)],
    job: &JobOrder,
    zone: &Zone,
) -> BTreeSet<&'c BackupName> {
    let times_ms: Vec<u64> = backups.iter().map(|(_, manifest)| manifest.origin.time_ms).collect();
    let verdicts = job.retention.select(&times_ms, zone);
    let mut expired = BTreeSet::new();
    for (&(name, _), is_kept) in backups.iter().zip(verdicts) {
        if !is_kept {
            expired.insert(name);
        }
    }
    expired
}
