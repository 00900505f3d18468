//! The routes that start and stop guests.

use peerage_api::Span;
use peerage_api::guests::engine_actions::ResetGuest;
use peerage_api::guests::{Action, Guest, StartPowerTask};
use peerage_inventory::DEADLINE_MAX;

use crate::call::{Call, Data};
use crate::error::Result;
use crate::tasks::{Steps, Subject};

/// Starts a power action, and returns its task.
pub(super) async fn request(
    call: &Call,
    guest: &Guest,
    action: Action,
    timeout: Option<Span>,
) -> Result<String> {
    let Guest { node_id: node, engine, key, .. } = guest.clone();
    Ok(call.run(StartPowerTask { node, engine, key, action, timeout, operation: None }).await?.task)
}

pub(super) async fn perform(steps: &Steps, guest: &Guest, action: Action) -> Result<()> {
    steps.follow(&request(&steps.call, guest, action, None).await?).await
}

async fn respond(mut call: Call, verb: &str, action: Action) -> Result<Data> {
    let numbered = call.guest().await?;
    let seconds = call
        .params
        .parse::<u64>("timeout")?
        .filter(|_| matches!(action, Action::Stop | Action::Restart));
    let timeout = seconds.map(|seconds| Span::seconds(seconds.clamp(1, DEADLINE_MAX.as_secs())));
    let kills = call.params.flag("forceStop")?;
    let task = request(&call, &numbered.guest, action, timeout).await?;
    let started = call.start(Subject::of_guest(verb, &numbered), |steps| async move {
        match steps.follow(&task).await {
            Err(_) if kills => perform(&steps, &numbered.guest, Action::Kill).await,
            result => result,
        }
    });
    started.upid().await
}

pub(crate) async fn start(call: Call) -> Result<Data> {
    respond(call, "start", Action::Start).await
}

pub(crate) async fn stop(call: Call) -> Result<Data> {
    respond(call, "stop", Action::Kill).await
}

pub(crate) async fn shut_down(call: Call) -> Result<Data> {
    respond(call, "shutdown", Action::Stop).await
}

pub(crate) async fn reboot(call: Call) -> Result<Data> {
    respond(call, "reboot", Action::Restart).await
}

pub(crate) async fn suspend(mut call: Call) -> Result<Data> {
    call.params.allow_only("todisk", &["0"])?;
    respond(call, "pause", Action::Pause).await
}

pub(crate) async fn resume(call: Call) -> Result<Data> {
    respond(call, "resume", Action::Resume).await
}

pub(crate) async fn reset(mut call: Call) -> Result<Data> {
    let numbered = call.guest().await?;
    let Guest { node_id: node, engine, key, .. } = numbered.guest.clone();
    let task = call.run(ResetGuest { node, engine, key }).await?.task;
    call.follow_in_task(Subject::of_guest("reset", &numbered), task).await
}
