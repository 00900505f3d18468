//! Remembers each restore on disk until its guest has its identity.
//!
//! A worker can create the guest although its job fails or its agent dies. The recovery then writes the
//! grants, the pool and the stale marks.

use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{VmContext, VmId, VmRequest};
use peerage_types::id::PoolId;
use serde::{Deserialize, Serialize};

use super::Restoration;
use crate::Vms;

const FILE: &str = "restorations";

#[derive(Serialize, Deserialize)]
struct PendingRestoration {
    task: String,
    restoration: Restoration,
    pool: Option<PoolId>,
}

impl Vms {
    pub(crate) async fn save_pending_restoration(
        &self,
        restoration: &Restoration,
        pool: Option<PoolId>,
        task: &str,
    ) {
        let pending =
            PendingRestoration { task: task.to_owned(), restoration: restoration.clone(), pool };
        self.replace_pending(restoration.new_id(), Some(pending)).await;
    }

    pub(super) async fn forget_pending_restoration(&self, id: &VmId) {
        self.replace_pending(id, None).await;
    }

    async fn replace_pending(&self, id: &VmId, new: Option<PendingRestoration>) {
        let _lock = self.0.pending_restorations.lock().await;
        let cache = self.0.guests.cache();
        let mut all: Vec<PendingRestoration> = cache.read_items(FILE).await;
        all.retain(|pending| pending.restoration.new_id() != id);
        all.extend(new);
        cache.write_items(FILE, all).await;
    }

    /// Finishes the restores whose jobs have ended, or forgets them if they have left no guest. No worker
    /// may have unfinished work. Returns whether a job still runs.
    pub(crate) async fn finish_pending_restorations(
        &self,
        context: &VmContext,
    ) -> Result<bool, ApiError> {
        let mut is_running = false;
        for PendingRestoration { task, restoration, pool } in
            self.0.guests.cache().read_items(FILE).await
        {
            if self.0.guests.jobs().running(&task).is_some() {
                is_running = true;
                continue;
            }

            let id = restoration.new_id().clone();
            match self.query_vm(VmRequest::Show(id.clone()), context.clone()).await {
                Ok(_) => self.finish_restoration(restoration, pool).await?,
                Err(error) if error.code == ErrorCode::NotFound => {
                    self.forget_pending_restoration(&id).await
                }
                Err(error) => return Err(error),
            }
        }
        Ok(is_running)
    }
}
