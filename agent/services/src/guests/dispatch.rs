//! Sends an operation to a local engine: directly if the agent may, and otherwise through the helper.

use std::path::PathBuf;

use peerage_engines::EngineSite;
use peerage_guest::{GuestError, GuestOperation, GuestOutcome};
use peerage_helper::HelperClient;
use tokio::time::timeout;

pub(super) async fn perform(
    helper: &HelperClient,
    site: &EngineSite,
    operation: &GuestOperation,
) -> Result<GuestOutcome, GuestError> {
    if !operation.needs_helper() {
        match peerage_engines::perform(site, operation).await {
            Err(GuestError::Denied(_)) => {}
            result => return result,
        }
    }
    let result =
        timeout(operation.timeout(), helper.perform(operation, configured_path(site))).await;
    result.map_err(|_| GuestError::TimedOut)?
}

/// Returns the engine's location if the configuration sets it. The allowlist must then list it too.
pub(super) fn configured_path(site: &EngineSite) -> Option<PathBuf> {
    site.is_configured.then(|| site.place.clone())
}
