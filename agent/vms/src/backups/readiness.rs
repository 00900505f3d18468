//! Finds out ahead of a run whether this node can run a backup job.
//!
//! A dry run would lock the VM, so this looks only at the settings and the helper's allowlist. The
//! reasons are shown to everyone who sees the VM, and therefore name no storage.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::jobs::JobEntry;
use crate::{VmSettings, Vms};

/// How long the helper's answer is used, if it allows backups and if it does not.
const ALLOWED_LIFETIME: Duration = Duration::from_secs(300);
const DENIED_LIFETIME: Duration = Duration::from_secs(5);

const HELPER_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(super) struct Readiness {
    settings: Option<VmSettings>,
    is_denied: bool,
    helper_asked_at: Option<Instant>,
}

impl Readiness {
    /// Observes the host again. If the helper does not answer, its last answer stands.
    pub(super) async fn refresh(&mut self, vms: &Vms) {
        self.settings = vms.settings().await.ok();

        let lifetime = if self.is_denied { DENIED_LIFETIME } else { ALLOWED_LIFETIME };
        if self.helper_asked_at.is_some_and(|at| at.elapsed() < lifetime) {
            return;
        }
        let answer = timeout(HELPER_TIMEOUT, vms.0.guests.helper().list_capabilities()).await;
        if let Ok(Ok(Some(capabilities))) = answer {
            self.is_denied = capabilities.get("backups") != Some(&true);
        }
        self.helper_asked_at = Some(Instant::now());
    }

    /// Returns why the next scheduled run of a job is known to fail on this node.
    pub(super) fn obstacle(&self, vms: &Vms, entry: &JobEntry) -> Option<&'static str> {
        if !entry.job.enabled {
            return None;
        }
        if entry.obstacle.is_some() {
            return Some("its storage was changed or removed: see `peerage guest backup-job list`");
        }
        if self.is_denied {
            return Some(
                "the VM's host does not allow backups: run `peerage helper allow backups` there",
            );
        }

        let settings = self.settings.as_ref()?;
        let storage = &entry.job.storage;
        match vms.backup_holder(settings, storage, &entry.job.nodes) {
            Ok(None) => {}
            // Only a run shows whether the other node can store it.
            Ok(Some(_)) => return None,
            Err(_) => return Some("none of its nodes has its storage: see `peerage storage list`"),
        }
        let is_mounting = settings.is_pending(&format!("storage/{storage}"));
        if !is_mounting && settings.storage(storage).is_err() {
            return Some("its storage is not active on the VM's node: see `peerage storage list`");
        }
        None
    }
}
