//! Decides which backups of a VM are deleted after a backup job has made a new one.
//!
//! The job's *retention*, such as "keep seven daily backups", selects the backups to keep. The
//! others are *candidates* for deletion. A candidate still stays if an incremental backup that is
//! kept is based on it.
//!
//! A backup's name starts with its time, so a smaller name means an older backup.

use std::collections::BTreeSet;

use peerage_guest::vm::{BackupName, JobOrder};
use peerage_settings::zone::Zone;

use super::catalog::Catalog;

/// A backup that the job has made.
#[derive(Clone, Copy)]
struct JobBackup<'c> {
    name: &'c BackupName,
    time_ms: u64,
    is_restorable: bool,
}

impl Catalog {
    /// Returns the backups to delete now that a job has made `new`. Children come before their
    /// parents, so an interrupted deletion breaks no chain.
    ///
    /// Only the job's own backups in its own and its former clusters expire. A backup that is dated after `new`
    /// shows a wrong clock: it stays, and does not count towards the retention.
    pub fn expired(&self, job: &JobOrder, new: &BackupName) -> Vec<BackupName> {
        // Nothing is deleted in favour of a backup that cannot be restored.
        let Ok(new_manifest) = self.check(new) else { return Vec::new() };

        let mut job_backups = Vec::new();
        for name in self.0.keys().rev() {
            let Some(manifest) = self.manifest(name) else { continue };
            let cluster = &manifest.origin.cluster;
            let is_ours =
                *cluster == new_manifest.origin.cluster || job.former_clusters.contains(cluster);
            let is_from_job = is_ours && manifest.origin.job.as_ref() == Some(&job.id);
            if is_from_job && name <= new {
                let time_ms = manifest.origin.time_ms;
                let is_restorable = self.check(name).is_ok();
                job_backups.push(JobBackup { name, time_ms, is_restorable });
            }
        }

        let mut candidates = deletion_candidates(&job_backups, job);
        candidates.remove(&new);
        if let Some(unreadable) = self.newest_unreadable() {
            // The parent of an unreadable backup is unknown, so every older backup must stay.
            candidates.retain(|name| *name > unreadable);
        }
        self.deletable(&candidates)
    }

    /// Returns the candidates that no remaining backup is based on, children first.
    fn deletable<'c>(&'c self, candidates: &BTreeSet<&'c BackupName>) -> Vec<BackupName> {
        // The lineage of a backup consists of the backup itself and all of its ancestors.
        let kept = self.names().filter(|name| !candidates.contains(name));
        let needed: BTreeSet<_> = kept.flat_map(|name| self.lineage(name)).collect();

        let mut deletable: Vec<BackupName> =
            candidates.difference(&needed).map(|&name| name.clone()).collect();
        deletable.sort_by_key(|name| std::cmp::Reverse(self.lineage(name).count()));
        deletable
    }
}

/// Returns the backups that the job no longer wants, even if other backups are based on them.
fn deletion_candidates<'c>(backups: &[JobBackup<'c>], job: &JobOrder) -> BTreeSet<&'c BackupName> {
    let time_zone = Zone::named(&job.zone).unwrap_or_default();

    // Only a backup that can be restored counts towards the retention.
    let restorable: Vec<_> =
        backups.iter().copied().filter(|backup| backup.is_restorable).collect();
    let mut candidates = beyond_retention(&restorable, job, &time_zone);
    if candidates.is_empty() {
        // Damaged backups are deleted only together with a restorable one.
        return candidates;
    }

    let kept = restorable.iter().filter(|backup| !candidates.contains(&backup.name));
    let oldest_kept = kept.map(|backup| backup.name).min();
    let Some(oldest_kept) = oldest_kept else { return candidates };

    // A backup may seem damaged because of a temporary I/O error. So it is deleted only if it
    // would expire even without damage, and is older than every restorable backup that stays.
    let expired_ignoring_damage = beyond_retention(backups, job, &time_zone);
    for name in expired_ignoring_damage {
        if name < oldest_kept {
            candidates.insert(name);
        }
    }
    candidates
}

/// Returns the backups that the job's retention does not keep. `backups` has the newest first.
fn beyond_retention<'c>(
    backups: &[JobBackup<'c>],
    job: &JobOrder,
    time_zone: &Zone,
) -> BTreeSet<&'c BackupName> {
    let times_ms: Vec<u64> = backups.iter().map(|backup| backup.time_ms).collect();
    let keep_flags = job.retention.select(&times_ms, time_zone);
    let mut expired = BTreeSet::new();
    for (backup, is_kept) in backups.iter().zip(keep_flags) {
        if !is_kept {
            expired.insert(backup.name);
        }
    }
    expired
}
