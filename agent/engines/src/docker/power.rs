//! Starts and stops containers, through their systemd unit if they have one.

use std::time::Duration;

use hyper::{Method, StatusCode};
use peerage_api::text::url_encoded;
use peerage_inventory::{Action, DEADLINE_MAX, PowerOrder, PowerOutcome};
use tokio::time::{Instant, timeout};

use super::{ContainerDetails, Docker, success_body};
use crate::discovery::EngineSite;
use crate::driver::{Driver as _, EngineError};
use crate::systemd;

/// Default stop timeout of a Podman container, in seconds.
const STOP_SECONDS: u64 = 10;

/// How long to wait for a container that has Docker's `default-stop-timeout`, which the API does not
/// show.
const DEFAULT_STOP_WAIT: Duration = Duration::from_secs(300);

/// Starts or stops a container. Unless the order has a timeout, it waits as long as the container's own.
pub(crate) async fn apply_power_action(
    site: &EngineSite,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let mut docker = Docker::new(site);
    within(order, order.deadline(), docker.connect()).await?;
    match act_through_unit(&mut docker, order).await? {
        Some(outcome) => Ok(outcome),
        None => act_through_api(&mut docker, order).await,
    }
}

/// Uses the container's unit, because systemd would otherwise undo the action. Returns `None` if the
/// engine has to act.
async fn act_through_unit(
    docker: &mut Docker,
    order: &PowerOrder,
) -> Result<Option<PowerOutcome>, EngineError> {
    let (Some(unit), Action::Start | Action::Stop | Action::Restart) = (&order.unit, order.action)
    else {
        return Ok(None);
    };
    let source = docker.site.source;
    // The name of a rootless container ends in `@USER`, which the engine does not know.
    let name = order.name.split('@').next().unwrap_or_default();
    let pid = within(order, order.deadline(), docker.pid_of(name)).await?;
    let running_pid = pid.filter(|pid| *pid != 0);
    let mut is_controlled_by_unit =
        systemd::unit_runs_container(source, unit, [name, &order.id], running_pid).await?;
    if !is_controlled_by_unit && order.action == Action::Start && running_pid.is_none() {
        is_controlled_by_unit = systemd::unit_starts_pod(source, unit).await?;
    }
    if is_controlled_by_unit {
        let outcome = systemd::control_unit(source.user, unit, order.action).await?;
        // A container that was started manually survives its unit. An error counts as stopped:
        // Podman returns one while it removes a container.
        let survives =
            order.action == Action::Stop && matches!(docker.pid_of(name).await, Ok(Some(1..)));
        return Ok((!survives).then_some(outcome));
    }
    if pid.is_some() || order.id != order.name {
        return Ok(None);
    }
    if !systemd::is_unit_loaded(source, unit).await? {
        return Ok(Some(PowerOutcome::NoUnit));
    }
    Err(EngineError::failed(format!(
        "the container no longer exists, and {unit} does not mention it: if that unit creates it, \
         run `systemctl start {unit}`"
    )))
}

async fn act_through_api(
    docker: &mut Docker,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let stops = matches!(order.action, Action::Stop | Action::Restart);
    let ContainerDetails { config, host_config, .. } = match stops {
        true => within(order, order.deadline(), docker.inspect(&order.id)).await?,
        false => ContainerDetails::default(),
    };
    // `seconds` is when the engine kills the container, and `wait` how long its response may take.
    let (seconds, wait) = match (order.timeout_s, config.stop_timeout.map(u64::try_from)) {
        _ if !stops => (None, order.deadline()),
        (Some(seconds), _) => (Some(seconds), order.deadline()),
        (_, Some(Ok(own_seconds))) => (
            Some(own_seconds),
            Duration::from_secs(own_seconds).clamp(order.deadline(), DEADLINE_MAX),
        ),
        // A negative stop timeout means that the engine never kills the container.
        (_, Some(Err(_))) => (None, DEADLINE_MAX),
        // Without an explicit timeout, Podman kills a container immediately on restart.
        (_, None) if docker.is_podman => (Some(STOP_SECONDS), order.deadline()),
        (_, None) => (None, DEFAULT_STOP_WAIT),
    };

    let verb = if order.action == Action::Resume { "unpause" } else { order.action.as_str() };
    let query = seconds.map(|seconds| format!("?t={seconds}")).unwrap_or_default();
    let path =
        format!("{}/containers/{}/{verb}{query}", docker.prefix, url_encoded(&order.id, false));
    let begun = Instant::now();
    let response = within(order, wait, docker.client.request(Method::POST, &path, "")).await?;
    if response.status() != StatusCode::NOT_MODIFIED {
        success_body(response)?;
    }
    // Infer a kill from the elapsed time if there is no exit code to show it, as after a restart or
    // for an auto-removed container.
    let has_exit_code = order.action == Action::Stop && !host_config.auto_remove;
    let is_late = seconds.is_some_and(|seconds| begun.elapsed().as_secs() >= seconds);
    Ok(if is_late && !has_exit_code { PowerOutcome::Killed } else { PowerOutcome::Done })
}

/// Limits a call of an order that has no timeout. The caller enforces that of any other.
async fn within<T>(
    order: &PowerOrder,
    limit: Duration,
    call: impl Future<Output = Result<T, EngineError>>,
) -> Result<T, EngineError> {
    if !order.uses_timeout_of_guest() {
        return call.await;
    }
    timeout(limit + order.grace_period(), call).await.map_err(|_| EngineError::timed_out(limit))?
}
