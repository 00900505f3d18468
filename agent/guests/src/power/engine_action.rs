//! Runs an [engine action](peerage_api::guests::engine_actions), such as a reset, as a job.

use std::sync::Arc;

use peerage_api::guests::engine_actions::ActionSpec;
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::GuestError;
use peerage_inventory::{Guest, GuestKey, State};
use peerage_jobs::{Completion, JobSpec};

use super::{LISTING_LAG, Power, PowerRequest, check_not_migrating, engine_error, with_name};

impl Power {
    /// Starts an engine action as a job, and returns the ID of its task.
    ///
    /// # Errors
    /// The guest does not exist, does not run, or lacks the action.
    pub async fn start_engine_action(
        self: &Arc<Self>,
        action: &'static ActionSpec,
        key: &GuestKey,
        by: &str,
    ) -> Result<String, ApiError> {
        let guest = self.find_guest(key).await?;
        let name = self.history.qualified_name(&guest);
        let checked = self.check_engine_action(action, &guest, &name).await;
        checked.map_err(|error| with_name(error, &name))?;
        let permit = self.acquire_permit()?;

        let task = self.new_task(action.name, &guest).by(by);
        let spec = JobSpec::uncancellable(task, action.privilege, action.cancel_remedy);
        let power = self.clone();
        let by = by.to_owned();
        let job = self.jobs.start(spec, |_| async move {
            let _permit = permit;
            let result = power.run_engine_action(action, &guest, &by).await;
            result.map_err(|error| with_name(error, &name))?;
            Ok(Completion::ok(action.success, ()).stored())
        });
        Ok(job.saved_id().await)
    }

    async fn check_engine_action(
        &self,
        action: &ActionSpec,
        guest: &Guest,
        name: &str,
    ) -> Result<(), ApiError> {
        if !(action.is_offered)(guest.engine, guest.kind) {
            let hint = (action.alternative)(name);
            return Err(ApiError::new(ErrorCode::Refused, action.refusal).hint(hint));
        }
        self.check_not_frozen(guest)?;
        check_not_migrating(guest)?;

        // The list may not show a start yet that has just ended.
        let key = guest.full_key();
        let listed = self.wait_for(LISTING_LAG, |listed| listed.is_running(&key)).await;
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

    async fn run_engine_action(
        &self,
        action: &ActionSpec,
        guest: &Guest,
        by: &str,
    ) -> Result<(), ApiError> {
        let id = PowerRequest::new_id();
        let request = format!("{by} requested to {action} it", action = action.name);
        self.history.record_power_step(guest, &id, "asked", &request);

        let listed = self.local_guests.borrow().clone();
        let result = match self.send(&listed, &(action.operation)(guest.into())).await {
            Ok(outcome) if outcome == action.outcome => Ok(()),
            Ok(_) => Err(engine_error(guest.source(), &GuestError::UnexpectedResponse.to_string())),
            Err(error) => Err(error),
        };
        if result.is_ok() && action.reboots {
            // The guest has forgotten a request to shut down, so a restart would wait in vain.
            self.restarts.cancel(&guest.full_key()).await;
        }
        self.record_end(guest, &id, result.as_ref().map(|()| action.success));
        result
    }
}
