//! Runs a power action on guests, for the page of one guest and for bulk actions.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use peerage_access_proto::Caller;
use peerage_api::ApiResult;
use peerage_api::guests::{Action, Guest, PowerGuest, Powered, StartPowerTask};
use peerage_api::monitor::jobs::FollowTask;
use peerage_api::monitor::tasks::TaskStatus;
use peerage_base::task::spawn;
use peerage_server::api::Agent;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use crate::view::View;

/// How many guests are handled at once, unless `max_workers` in the `options` setting is lower.
const CONCURRENCY: usize = 8;

/// The pause between two long polls of a task.
const FOLLOW_DELAY: Duration = Duration::from_millis(50);

/// Returns a random operation ID, which makes resubmitting a form idempotent.
pub(super) fn new_operation_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

fn power_request(guest: &Guest, action: Action, operation: &str) -> PowerGuest {
    PowerGuest {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        action,
        timeout: None,
        operation: Some(operation.to_owned()),
    }
}

/// Runs an action on one guest, and waits up to `wait_max`. Returns its task, unless the guest's state
/// already shows the result.
pub(super) async fn run_on_one_guest(
    view: &View,
    action: Action,
    guest: &Guest,
    operation: &str,
    wait_max: Duration,
) -> ApiResult<Option<String>> {
    let read_only = false;
    let caller = view.authorized_caller(read_only)?;
    let request = StartPowerTask::from(power_request(guest, action, operation));
    let task = view.agent.serve_form(&caller, request).await?.task;
    match timeout(wait_max, wait_for_outcome(&view.agent, &caller, &task)).await {
        Ok(Some(Err(error))) => Err(error),
        // A guest has the same state after a restart as before it.
        Ok(Some(Ok(_))) if action != Action::Restart => Ok(None),
        // This includes a task that is still running, or that cannot be followed.
        _ => Ok(Some(task)),
    }
}

/// Runs an action on these guests. Returns the outcomes that arrive in time, keyed by index in
/// `guests`.
pub(super) async fn run_power_action(
    view: &View,
    action: Action,
    guests: &[Guest],
    operation: &str,
    wait_max: Duration,
) -> BTreeMap<usize, ApiResult<Powered>> {
    let mut pending = Vec::new();
    for (index, guest) in guests.iter().enumerate() {
        let request = power_request(guest, action, operation);
        let agent = view.agent.clone();
        let read_only = false;
        let caller = view.authorized_caller(read_only);
        pending.push(async move {
            let outcome = match caller {
                Ok(caller) => run_as_task(&agent, &caller, request).await,
                Err(error) => Err(error),
            };
            (index, outcome)
        });
    }

    // The actions run in a task of their own, so that they continue after the deadline.
    let (sender, mut ended) = mpsc::channel(guests.len().max(1));
    let mut running = stream::iter(pending).buffer_unordered(concurrency(view));
    spawn(async move {
        while let Some(outcome) = running.next().await {
            // Sending fails if the page stopped waiting for outcomes, which is harmless.
            let _ = sender.try_send(outcome);
        }
    });

    let deadline = Instant::now() + wait_max;
    let mut outcomes = BTreeMap::new();
    while let Ok(Some((index, outcome))) = timeout_at(deadline, ended.recv()).await {
        outcomes.insert(index, outcome);
    }
    outcomes
}

/// Returns how many guests are handled at once.
fn concurrency(view: &View) -> usize {
    match view.options.get("max_workers").and_then(serde_json::Value::as_u64) {
        Some(limit) => limit.clamp(1, CONCURRENCY as u64) as usize,
        None => CONCURRENCY,
    }
}

/// Starts an action as a task, and waits for its outcome. If the task cannot be followed, this falls
/// back to a plain request that waits for the action. The operation ID keeps it from running twice.
async fn run_as_task(agent: &Agent, caller: &Caller, request: PowerGuest) -> ApiResult<Powered> {
    let started = agent.serve_form(caller, StartPowerTask::from(request.clone())).await?;
    if let Some(outcome) = wait_for_outcome(agent, caller, &started.task).await {
        return outcome;
    }
    agent.serve_form(caller, request).await
}

/// Waits until a task ends. Returns `None` if it cannot be followed, or ends without an outcome.
async fn wait_for_outcome(
    agent: &Agent,
    caller: &Caller,
    task: &str,
) -> Option<ApiResult<Powered>> {
    loop {
        let details = agent.serve_form(caller, FollowTask::until_end(task)).await.ok()?;
        if let Some(outcome) = details.outcome() {
            return Some(outcome);
        }
        if details.record.status != TaskStatus::Running {
            return None;
        }
        sleep(FOLLOW_DELAY).await;
    }
}
