//! Has workers make the images private that releases up to 0.4 have stored for all users to read.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_guest::vm::{StorageBackend, VmContext, VmOutcome, VmRequest};
use peerage_types::backoff::Backoff;
use tokio::time::{sleep, timeout};
use tracing::debug;

use super::Vms;

/// A storage may become active late, and an image may be in use on another host for long.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(3600));

/// After this time, a storage that hangs no longer holds up the others.
const WORKER_TIMEOUT: Duration = Duration::from_secs(120);

impl Vms {
    /// Returns once each storage that is enabled on this node has been found without a public image.
    pub async fn protect_images(self) {
        if !self.has_run_workers().await {
            return;
        }
        let mut protected = BTreeSet::new();
        for attempt in 0.. {
            sleep(RETRY.wait(attempt)).await;
            let Ok(settings) = self.settings().await else { return };
            let mut remaining = settings.context_with_inactive().storages;
            remaining.retain(|storage| {
                matches!(storage.backend, StorageBackend::Directory { .. })
                    && !protected.contains(&storage.id)
            });
            if remaining.is_empty() {
                return;
            }

            for storage in remaining {
                if settings.storage(&storage.id).is_ok()
                    && self.protect_images_on(&storage.id, settings.context()).await
                {
                    protected.insert(storage.id);
                }
            }
        }
    }

    /// Returns whether nothing is left to do on a storage.
    async fn protect_images_on(&self, storage: &str, context: VmContext) -> bool {
        let request = VmRequest::ProtectImages(storage.to_owned());
        match timeout(WORKER_TIMEOUT, self.run_unattended(request, context)).await {
            Ok(Ok(VmOutcome::Images(still_public))) => still_public.is_empty(),
            outcome => {
                debug!(storage, ?outcome, "the images were not made private");
                false
            }
        }
    }
}
