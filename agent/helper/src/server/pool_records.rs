//! Records which libvirt pools peerage has defined, so that it removes only those.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::error::RequestError;
use crate::program::is_installed;
use crate::storage::libvirt_pool::Pool;
use crate::storage::records::{STATE_DIR, recorded_ids, write_or_remove};
use crate::unconfined::HostTask;

use tracing::info;

const EXTENSION: &str = ".pool";

/// Makes the libvirt pool of the storage `id` match `wanted`.
pub(super) async fn reconcile_pool(id: &str, wanted: Option<Pool>) -> Result<(), RequestError> {
    let recorded = tokio::fs::read(record_path(id)).await.ok();
    let recorded: Option<Pool> = recorded.and_then(|text| serde_json::from_slice(&text).ok());
    if let Some(pool) = recorded.filter(|pool| Some(pool) != wanted.as_ref()) {
        if is_installed("virsh") {
            run_task(id, HostTask::UndefinePool { id: id.to_owned(), pool }).await?;
            info!("removed the libvirt pool of storage/{id}");
        }
        write_or_remove(record_path(id), None, 0o600).await?;
    }
    if let Some(pool) = wanted {
        // The record comes first, so that a crash leaves no pool that would never be removed.
        write_or_remove(record_path(id), serde_json::to_string(&pool).ok(), 0o600).await?;
        run_task(id, HostTask::DefinePool { id: id.to_owned(), pool }).await?;
    }
    Ok(())
}

/// Removes the pools of all storages except `retained`.
pub(super) async fn remove_pools_except<T>(
    retained: &BTreeMap<String, T>,
) -> Result<(), RequestError> {
    let mut outcome = Ok(());
    for id in recorded_ids(EXTENSION).iter().filter(|id| !retained.contains_key(*id)) {
        outcome = outcome.and(reconcile_pool(id, None).await);
    }
    outcome
}

async fn run_task(id: &str, task: HostTask) -> Result<(), RequestError> {
    let done = task.run().await.map(drop);
    done.map_err(|why| {
        RequestError::Process(format!("its libvirt pool peerage-{id} failed: {why}"))
    })
}

fn record_path(id: &str) -> PathBuf {
    Path::new(STATE_DIR).join(format!("{id}{EXTENSION}"))
}
