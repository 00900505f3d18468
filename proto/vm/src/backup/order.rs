//! The order in which a VM's backups were made. After a wrong clock, it differs from the order of
//! their dates.

use std::collections::BTreeSet;

use peerage_guest::vm::{BackupName, JobOrder};

use super::catalog::Catalog;
use super::manifest::Manifest;

/// A run that is made this long after its time follows an outage, or a jump of the clock.
const LATE_RUN_MS: u64 = 7 * 86_400_000;

impl Catalog {
    /// Returns the [sequence number](Manifest::sequence) for a new backup.
    pub fn next_sequence(&self) -> u64 {
        let highest = self.names().filter_map(|name| self.manifest(name)?.sequence).max();
        highest.unwrap_or(0).saturating_add(1)
    }

    /// Returns the backups that are known to have been made before one with an earlier date.
    pub(super) fn out_of_order(&self) -> BTreeSet<&BackupName> {
        let mut found = BTreeSet::new();
        let mut highest = 0;
        for name in self.names() {
            // The backups of 0.3 have no numbers, but a base was made before its increments.
            found.extend(self.lineage(name).filter(|base| *base > name));

            if let Some(sequence) = self.manifest(name).and_then(|manifest| manifest.sequence) {
                if sequence < highest {
                    found.insert(name);
                }
                highest = highest.max(sequence);
            }
        }
        found
    }

    /// Returns the undamaged backup that an earlier attempt at the same run of a job has made.
    ///
    /// A clock that is set back repeats the times of runs. So only the job's last backup counts, and
    /// only if it is not dated in the future.
    pub fn backup_of_run(&self, cluster: &str, job: &JobOrder, now_ms: u64) -> Option<&BackupName> {
        let out_of_order = self.out_of_order();
        let (name, last) = self.of_cluster(cluster).find(|(name, manifest)| {
            manifest.origin.job.as_ref() == Some(&job.id) && !out_of_order.contains(name)
        })?;
        let is_of_run = last.run_ms == Some(job.run_ms) && last.origin.time_ms <= now_ms;
        (is_of_run && self.check(name).is_ok()).then_some(name)
    }

    /// Returns whether pruning is left to the job's next run, because the clock may have jumped
    /// ahead. A wrong date on `new` begins a period for each rule, and would displace the oldest
    /// monthly or yearly backup. A job that is always late still prunes.
    pub fn defers_pruning(&self, job: &JobOrder, new: &BackupName) -> bool {
        let Some(manifest) = self.manifest(new) else { return false };
        let previous = self
            .of_cluster(&manifest.origin.cluster)
            .find(|(name, other)| *name < new && other.origin.job == manifest.origin.job);
        let was_on_time = previous.is_some_and(|(_, previous)| !is_late(previous));
        job.retention.depends_on_dates() && is_late(manifest) && was_on_time
    }
}

fn is_late(manifest: &Manifest) -> bool {
    manifest
        .run_ms
        .is_some_and(|run_ms| manifest.origin.time_ms.saturating_sub(run_ms) > LATE_RUN_MS)
}
