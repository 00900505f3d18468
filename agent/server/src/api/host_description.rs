//! A cache for a worker's description of this host.
//!
//! An open Summary asks every two seconds, and each description takes a privileged process.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use peerage_api::guests::vms::VmHost;
use peerage_api::{ApiError, ErrorCode};
use peerage_base::task::spawn;
use peerage_guest::vm::VmContext;
use peerage_inventory::Kind;
use peerage_vms::Vms;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// How long a description is reused, and how long a failure is.
const LIFETIME: Duration = Duration::from_secs(20);
const FAILURE_LIFETIME: Duration = Duration::from_secs(5);

/// What a description depends on, as far as the agent can see it without a worker.
#[derive(PartialEq, Eq)]
pub(super) struct HostInputs {
    pub(super) allowlist_modified: Option<SystemTime>,
    pub(super) storages: Vec<String>,
    pub(super) bridges: Vec<String>,
}

struct Description {
    inputs: HostInputs,
    result: Result<VmHost, ApiError>,
    expires: Instant,
}

#[derive(Clone, Default)]
pub(super) struct HostDescriptionCache(Arc<Mutex<Option<Description>>>);

impl HostDescriptionCache {
    /// Returns a recent description for these inputs. At most one worker runs at a time.
    pub(super) async fn get(
        &self,
        vms: Vms,
        context: VmContext,
        inputs: HostInputs,
    ) -> Result<VmHost, ApiError> {
        let mut cached = self.0.clone().lock_owned().await;
        if let Some(last) = &*cached
            && last.inputs == inputs
            && Instant::now() < last.expires
        {
            return last.result.clone();
        }

        // The task outlives a caller that stops waiting, so that the next one gets its result.
        let task = spawn(async move {
            let result = vms.describe_host(Kind::Vm, context).await;
            let lifetime = if result.is_ok() { LIFETIME } else { FAILURE_LIFETIME };
            let expires = Instant::now() + lifetime;
            *cached = Some(Description { inputs, result: result.clone(), expires });
            result
        });
        task.await.map_err(|error| ApiError::new(ErrorCode::Busy, error.to_string()))?
    }
}
