//! The hard reset of a VM. Its process and its state stay the same, so only the engine's response
//! shows that it has happened.

use std::sync::Arc;

use peerage_access_proto::Privilege;
use peerage_api::guests::ResetGuest;
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::{GuestOperation, GuestOutcome};
use peerage_inventory::{Guest, GuestKey, State};
use peerage_jobs::{Completion, JobSpec};
use tokio::time::Instant;

use super::{LISTING_LAG, Power, PowerRequest, check_not_migrating, unexpected_error};

const CANCEL_REMEDY: &str = "a reset cannot be withdrawn: wait for the task to end";

impl Power {
    /// Starts the reset of a VM as a job, and returns the ID of its task.
    ///
    /// # Errors
    /// If the guest does not exist, is not a running VM, or its engine has no reset.
    pub async fn reset(self: &Arc<Self>, key: &GuestKey, by: &str) -> Result<String, ApiError> {
        let guest = self.find_guest(key).await?;
        let name = self.history.qualified_name(&guest);
        self.check_reset(&guest, &name).await.map_err(|error| with_name(error, &name))?;
        let permit = self.acquire_permit()?;

        let task = self.new_task("reset", &guest).by(by);
        let spec = JobSpec::uncancellable(task, Privilege::GuestPower, CANCEL_REMEDY);
        let power = self.clone();
        let by = by.to_owned();
        let job = self.jobs.start(spec, |_| async move {
            let _permit = permit;
            let message = power.run_reset(&guest, &by).await;
            let message = message.map_err(|error| with_name(error, &name))?;
            Ok(Completion::ok(message, ()).stored())
        });
        Ok(job.saved_id().await)
    }

    async fn check_reset(&self, guest: &Guest, name: &str) -> Result<(), ApiError> {
        if !ResetGuest::is_offered(guest.engine, guest.kind) {
            let message = "only VMs of libvirt and Proxmox VE can be reset";
            return Err(ApiError::new(ErrorCode::Refused, message)
                .hint(format!("run `peerage guest kill {name}`, and start it again")));
        }
        self.check_not_frozen(guest)?;
        check_not_migrating(guest)?;

        let key = guest.full_key();

        let listed =
            self.wait_until(Instant::now() + LISTING_LAG, |listed| listed.is_running(&key)).await;
        match listed.state_of(&key) {
            Some(State::Paused) => Err(ApiError::new(ErrorCode::Refused, "it is paused")
                .hint(format!("resume it with `peerage guest resume {name}`"))),
            Some(state) if state.is_off() => {
                Err(ApiError::new(ErrorCode::Refused, "it is not running")
                    .hint(format!("start it with `peerage guest start {name}`")))
            }
            _ => Ok(()),
        }
    }

    async fn run_reset(&self, guest: &Guest, by: &str) -> Result<String, ApiError> {
        let operation = PowerRequest::new_id();
        let request = format!("{by} requested to reset it");
        self.history.record_power_step(guest, &operation, "asked", &request);

        let listed = self.local_guests.borrow().clone();
        let result = match self.send(&listed, &GuestOperation::Reset(guest.into())).await {
            Ok(GuestOutcome::Reset) => Ok("it was reset".to_owned()),
            Ok(_) => Err(unexpected_error(guest.source())),
            Err(error) => Err(error),
        };
        if result.is_ok() {
            // The guest has forgotten a request to shut down, so a restart would wait in vain.
            self.restarts.cancel(&guest.full_key()).await;
        }
        self.record_end(guest, &operation, result.as_deref());
        result
    }
}

fn with_name(error: ApiError, name: &str) -> ApiError {
    ApiError { message: format!("{name}: {error}"), ..error }
}
