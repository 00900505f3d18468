//! Sends an operation to a local engine: directly if the agent may, and otherwise through the helper.

use std::path::PathBuf;

use peerage_engines::EngineSite;
use peerage_guest::{GuestError, GuestOperation, GuestOutcome};
use peerage_helper::{HelperClient, OutputHandler};
use tokio::time::timeout;

pub(super) async fn perform(
    helper: &HelperClient,
    site: &EngineSite,
    operation: &GuestOperation,
) -> Result<GuestOutcome, GuestError> {
    perform_with_output(helper, site, operation, None).await
}

/// Like [`perform`]. If the helper carries the operation out, `on_output` gets the engine's log.
pub(super) async fn perform_with_output(
    helper: &HelperClient,
    site: &EngineSite,
    operation: &GuestOperation,
    on_output: Option<OutputHandler<'_>>,
) -> Result<GuestOutcome, GuestError> {
    if !operation.needs_helper() {
        match peerage_engines::perform(site, operation).await {
            Err(GuestError::Denied(_)) => {}
            result => return result,
        }
    }
    let performing = helper.perform(operation, configured_path(site), on_output);
    timeout(operation.timeout(), performing).await.map_err(|_| GuestError::TimedOut)?
}

/// Returns the engine's location if the configuration sets it. The allowlist must then list it too.
pub(super) fn configured_path(site: &EngineSite) -> Option<PathBuf> {
    site.is_configured.then(|| site.place.clone())
}
