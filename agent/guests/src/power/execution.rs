//! The steps of one power action: check that it is needed, send it to the engine, and wait until the
//! list of guests shows its effect.

use std::time::Duration;

use peerage_api::guests::Powered;
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_guest::vm::TEMPLATE_STATUS;
use peerage_inventory::{
    Action, Engine, Guest, GuestKey, PowerOrder, PowerOutcome, PowerRequirement, State,
};
use peerage_jobs::JobContext;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{
    LISTING_LAG, LISTING_UPDATE_TIMEOUT, Power, PowerRequest, PowerResult, REMEMBERED_MAX,
    REMEMBERED_MS, cancelled_error, check_not_migrating, is_current, state_hint, with_name,
};
use crate::collector::CollectorRequest;
use crate::local::LocalGuests;

/// Cache file with the ids of recent operations.
const OPERATIONS_FILE: &str = "operations";

/// How long a guest that an error had halted is watched after a resume. QEMU repeats the failed
/// request, and halts again if the cause remains.
const RESUME_CHECK_DELAY: Duration = Duration::from_secs(3);

/// How long Proxmox VE may take to update the status of a VM.
const PVE_STATUS_LAG: Duration = Duration::from_secs(15);

/// What a successful action has done.
struct ActionEffect {
    /// Whether the engine was called.
    changed: bool,
    /// Describes the guest's resulting state.
    message: String,
}

impl Power {
    /// Executes an action, and records its request and its end in the guest's events.
    pub(super) async fn run_operation(
        &self,
        guest: &Guest,
        request: &PowerRequest,
        job: &JobContext,
        on_send: oneshot::Sender<()>,
    ) -> PowerResult {
        let PowerRequest { action, operation, by, .. } = request;
        let text = format!("{by} requested to {action} it");
        self.history.record_power_step(guest, operation, "asked", &text);

        let name = self.history.qualified_name(guest);
        let mut result = self.execute_action(guest, request, job, on_send).await;
        // Incus and LXD know no templates, and only name the device that prevents the start.
        if let Err(error) = &mut result
            && error.code == ErrorCode::Failed
            && guest.engine == Engine::Incus
            && guest.word == TEMPLATE_STATUS
        {
            error.message = format!(
                "{name} is a template, which cannot start: clone it with `peerage guest clone {name} \
                 NEW`",
                name = guest.name
            );
        }
        self.record_end(guest, operation, result.as_ref().map(|effect| effect.message.as_str()));
        let ActionEffect { changed, message } = result.map_err(|error| with_name(error, &name))?;

        let listed = self.local_guests.borrow();
        let state = match listed.state_of(&request.guest) {
            Some(state) if is_current(&listed, guest) => state,
            Some(_) => State::Unknown,
            None => State::Stopped,
        };
        Ok(Powered {
            operation: operation.clone(),
            guest: name,
            action: *action,
            changed,
            state,
            message,
        })
    }

    /// Performs the action, unless it is unnecessary or impossible. Signals `on_send` when a
    /// cancellation can no longer prevent it.
    async fn execute_action(
        &self,
        guest: &Guest,
        request: &PowerRequest,
        job: &JobContext,
        on_send: oneshot::Sender<()>,
    ) -> Result<ActionEffect, ApiError> {
        let action = request.action;
        self.check_not_frozen(guest)?;
        if action != Action::Kill {
            check_not_migrating(guest)?;
        }
        if action == Action::Start {
            self.prepare_start(guest).await?;
        }
        self.persist_operation(guest, request).await?;
        if matches!(action, Action::Stop | Action::Kill) {
            self.note_stop_request(request.guest.clone());
            self.restarts.cancel(&request.guest).await;
        }

        // Wait briefly before deciding that no action is needed: the engine's guest list lags
        // behind recent state changes.
        let listed = self
            .wait_for(LISTING_LAG, |listed| {
                requirement(listed, guest, request) == PowerRequirement::Engine
            })
            .await;
        let before = listed.inventory.guest(&request.guest).unwrap_or(guest);
        match requirement(&listed, guest, request) {
            PowerRequirement::Nothing => {
                let message = format!("it is already {}", before.state);
                return Ok(ActionEffect { changed: false, message });
            }
            PowerRequirement::Impossible(why) => {
                return Err(ApiError::new(ErrorCode::Refused, why));
            }
            PowerRequirement::Engine => {}
        }
        let has_pending_changes = match action {
            Action::Restart => self.has_pending_changes(before).await,
            _ => Ok(false),
        };

        if job.is_cancelled() {
            return Err(cancelled_error());
        }
        let _ = on_send.send(());
        let message = if has_pending_changes == Ok(true) {
            self.power_cycle(before, request, job).await?
        } else {
            self.order_and_wait(&listed, guest, request, has_pending_changes.err(), job).await?
        };
        Ok(ActionEffect { changed: true, message })
    }

    /// Sends the action to the engine, waits for its effect, and describes that. `pending_error` is
    /// why the pending changes of a guest that restarts are unknown.
    async fn order_and_wait(
        &self,
        listed: &LocalGuests,
        guest: &Guest,
        request: &PowerRequest,
        pending_error: Option<ApiError>,
        job: &JobContext,
    ) -> Result<String, ApiError> {
        let action = request.action;
        let engine = guest.engine;
        let before = listed.inventory.guest(&request.guest).unwrap_or(guest);
        job.report(&format!("waiting for {engine} to {action} the guest"));
        let order = PowerOrder::new(before, action, request.timeout);
        let response_timeout = order.response_timeout();
        let time_given = order.deadline();
        // Proxmox VE carries these out in the background, and the timeout covers only the shutdown.
        let is_deferred =
            before.is_ha_managed() || (engine == Engine::Pve && action == Action::Restart);
        let deadline = Instant::now() + if is_deferred { response_timeout } else { time_given };

        let response = timeout(response_timeout, self.send_order(listed, order)).await;
        let outcome = response.map_err(|_| self.no_answer_error(guest, time_given))??;
        if outcome == PowerOutcome::NoUnit {
            let _ = self.collector.try_send(CollectorRequest::RemoveUnit(request.guest.clone()));
            let message = "neither the container nor its unit exists any more";
            return Err(ApiError::new(ErrorCode::NotFound, message));
        }
        let accepted = format!("{engine} has accepted the {action}");
        self.history.record_power_step(before, &request.operation, "accepted", &accepted);
        if outcome == PowerOutcome::Untold {
            return Ok(describe_unconfirmed_reboot(engine, pending_error));
        }

        // Unless the action has only begun, it is done, and just the listing has to follow.
        let limit = match outcome {
            PowerOutcome::Begun => deadline.saturating_duration_since(Instant::now()),
            _ => LISTING_UPDATE_TIMEOUT,
        };
        let listed = self
            .wait_for(limit, |listed| {
                action.has_taken_effect(before, listed.inventory.guest(&request.guest))
            })
            .await;
        let after = listed.inventory.guest(&request.guest);
        let has_taken_effect = action.has_taken_effect(before, after);
        if action == Action::Resume && before.is_halted_by_error() {
            self.check_resumed(&request.guest).await?;
        }
        if has_taken_effect {
            return Ok(action.outcome(outcome, before, after));
        }

        let name = self.history.qualified_name(guest);
        let state = after.map_or(State::Unknown, |after| after.state);
        if outcome == PowerOutcome::Begun {
            return Err(unfinished_error(before, &name, action, state, HumanDuration(time_given)));
        }
        if !is_current(&listed, guest) {
            return Ok(format!(
                "{engine} reports that the {action} is done; its list of guests has not been \
                 updated yet"
            ));
        }
        if state == State::Running && matches!(action, Action::Stop | Action::Kill) {
            let message = format!(
                "{engine} reports that the {action} is done, but still lists the guest as running"
            );
            return Err(ApiError::new(ErrorCode::Failed, message).hint(state_hint(&name)));
        }
        Ok(action.outcome(outcome, before, after))
    }

    /// Fails if a resumed guest is still halted by an error, or halts again at once.
    async fn check_resumed(&self, key: &GuestKey) -> Result<(), ApiError> {
        if key.engine == Engine::Pve {
            self.wait_for(PVE_STATUS_LAG, |listed| !listed.is_halted_by_error(key)).await;
        }
        let listed =
            self.wait_for(RESUME_CHECK_DELAY, |listed| listed.is_halted_by_error(key)).await;
        if !listed.is_halted_by_error(key) {
            return Ok(());
        }
        Err(ApiError::new(ErrorCode::Failed, "the guest is still halted by an error")
            .hint("free space on its storage or repair it, and resume the guest again"))
    }

    /// Persists an operation's id before it begins, so that it is not repeated after an agent
    /// crash.
    async fn persist_operation(
        &self,
        guest: &Guest,
        request: &PowerRequest,
    ) -> Result<(), ApiError> {
        let _lock = self.file_lock.lock().await;
        let now_ms = self.history.node.now().wall_ms;
        // Each entry has the guest, the operation's id, and when it began.
        let mut recent: Vec<(GuestKey, String, u64)> = self.cache.read_items(OPERATIONS_FILE).await;
        recent.retain(|(.., at_ms)| now_ms.saturating_sub(*at_ms) < REMEMBERED_MS);
        if recent
            .iter()
            .any(|(guest, operation, _)| *guest == request.guest && *operation == request.operation)
        {
            let message =
                "this operation started before the agent restarted, and will not be repeated";
            return Err(ApiError::new(ErrorCode::Failed, message)
                .hint(state_hint(&self.history.qualified_name(guest))));
        }
        recent.push((request.guest.clone(), request.operation.clone(), now_ms));
        let newest = recent.split_off(recent.len().saturating_sub(REMEMBERED_MAX));
        self.cache.write_items(OPERATIONS_FILE, newest).await;
        Ok(())
    }
}

fn describe_unconfirmed_reboot(engine: Engine, pending_error: Option<ApiError>) -> String {
    match pending_error {
        None => format!("the reboot was requested; {engine} does not report whether it happened"),
        Some(error) => {
            format!("only a reboot was requested, because its pending changes are unknown: {error}")
        }
    }
}

/// Returns the error for an action that has begun, and has left the guest in `state` after the time
/// that it was `given`.
fn unfinished_error(
    before: &Guest,
    name: &str,
    action: Action,
    state: State,
    given: HumanDuration,
) -> ApiError {
    let engine = before.engine;
    if before.is_ha_managed() && action != Action::Restart {
        let message = format!(
            "the guest is still {state}, and Proxmox HA has yet to {action} it: {}",
            action.effect(before)
        );
        return ApiError::new(ErrorCode::Failed, message)
            .hint("the request is still pending: see `ha-manager status` on that host");
    }
    if action == Action::Restart && state.is_off() {
        let message = format!("it has shut down, but {engine} has not started it again");
        let hint = format!("`peerage guest start {}`", name);
        return ApiError::new(ErrorCode::Failed, message).hint(hint);
    }
    let message = format!(
        "the guest is still {state} {given} after {engine} asked it to {action}; it was not forced"
    );
    let hint = format!(
        "allow more time with --timeout, or force it to stop with `peerage guest kill {}`",
        name
    );
    ApiError::new(ErrorCode::Failed, message).hint(hint)
}

/// Returns what the request needs, given the guest's listed state. A stale state counts as unknown.
fn requirement(listed: &LocalGuests, guest: &Guest, request: &PowerRequest) -> PowerRequirement {
    let state = match listed.state_of(&request.guest) {
        Some(state) if is_current(listed, guest) => state,
        _ => State::Unknown,
    };
    request.action.requirement(guest.engine, guest.kind, state)
}
