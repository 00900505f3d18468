//! Has a worker keep up each restic storage that a job or the schedule uses: it checks the repository,
//! forgets the backups that a job could not, and prunes.
//!
//! A prune locks the whole repository, so the nodes of a storage take turns, one on each day.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_backups::jobs::BackupJob;
use peerage_backups::schedule::BackupSchedule;
use peerage_guest::vm::{BackupRequest, StorageBackend, VmErrorKind, VmRequest};
use peerage_node::membership::Membership;
use tokio::time::sleep;
use tracing::warn;

use crate::Vms;

/// An agent that has just started first catches up with the jobs.
const FIRST_DELAY: Duration = Duration::from_secs(30);
const INTERVAL: Duration = Duration::from_hours(1);
const DAY_MS: u64 = 86_400_000;

impl Vms {
    /// Never returns.
    pub(super) async fn keep_up_offsite_storages(&self, membership: &Membership) {
        sleep(FIRST_DELAY).await;
        loop {
            let jobs = membership.replica.read(BackupJob::all).await.unwrap_or_default();
            // The jobs of a restored cluster are disabled for as long as it may be a trial.
            let enabled = jobs.into_values().filter(|job| job.enabled);
            let mut storages: BTreeSet<String> =
                enabled.flat_map(|job| job.copy_to.into_iter().chain([job.storage])).collect();
            let schedule = membership.replica.read(BackupSchedule::of).await.unwrap_or_default();
            storages.extend(schedule.map(|schedule| schedule.storage));
            for storage in storages {
                self.keep_up(membership, storage).await;
            }
            sleep(INTERVAL).await;
        }
    }

    async fn keep_up(&self, membership: &Membership, storage: String) {
        let Ok(settings) = self.settings().await else { return };
        let backend = settings.storage(&storage).map(|found| &found.backend);
        if !matches!(backend, Ok(StorageBackend::Restic { .. })) {
            return;
        }

        let roster = membership.roster();
        let mut nodes = membership.members.alive();
        nodes.insert(membership.me);
        nodes.retain(|node| {
            *node == membership.me || settings.is_storage_enabled(&storage, &roster, node)
        });
        let turn = (self.0.node.now().wall_ms / DAY_MS) as usize % nodes.len();
        let prunes = nodes.iter().nth(turn) == Some(&membership.me);

        let request = VmRequest::Backup(BackupRequest::KeepUp { storage: storage.clone(), prunes });
        // A locked repository is tried again in an hour.
        if let Err(error) = self.run_unattended(request, settings.context()).await
            && !matches!(error.kind, VmErrorKind::Busy | VmErrorKind::NotAllowed)
        {
            warn!(storage, %error, "cannot check or prune the restic repository");
        }
    }
}
