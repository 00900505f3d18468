//! Starts and stops Proxmox VE guests with `qm` and `pct`.

use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_inventory::{Action, Kind, PVE_CONTAINER_PAUSE_REFUSAL, PowerOrder, PowerOutcome};
use tokio::time::{Instant, sleep};

use super::kind_of;
use super::status::{Process, Runtime};
use crate::command::run_command;
use crate::discovery::EngineSite;
use crate::driver::EngineError;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(crate) async fn apply_power_action(
    site: &EngineSite,
    order: &PowerOrder,
) -> Result<PowerOutcome, EngineError> {
    let kind = kind_of(site, &order.id).await?;
    let id = order.id.as_str();
    let seconds = order.deadline().as_secs().to_string();
    let program = if kind == Kind::Vm { "qm" } else { "pct" };
    let shutdown = [program, "shutdown", id, "--timeout", &seconds];
    let argv: &[&str] = match (order.action, kind) {
        (Action::Start, _) => &[program, "start", id],
        (Action::Stop, _) => &shutdown,
        (Action::Kill, _) => &[program, "stop", id],
        (Action::Restart, Kind::Vm) => &[program, "reboot", id, "--timeout", &seconds],
        // `pct reboot` would kill the container at the timeout (pve-container, `vm_reboot`).
        (Action::Restart, Kind::Container) => {
            let deadline = Instant::now() + order.deadline() + order.grace_period() / 2;
            run_command(None, &shutdown).await.map_err(|error| {
                EngineError::failed(format!(
                    "{error}; if the guest shuts down later, it will not be restarted"
                ))
            })?;
            wait_for_container_exit(id, deadline).await?;
            &[program, "start", id]
        }
        (Action::Pause, Kind::Vm) => &[program, "suspend", id],
        (Action::Resume, Kind::Vm) => &[program, "resume", id],
        (Action::Pause | Action::Resume, Kind::Container) => {
            return Err(EngineError::failed(PVE_CONTAINER_PAUSE_REFUSAL));
        }
    };
    run_command(None, argv).await?;
    // The action is only begun: for an HA guest the command records a request, and after
    // `qm reboot` it is qmeventd that starts the VM.
    Ok(PowerOutcome::Begun)
}

pub(crate) async fn reset_vm(site: &EngineSite, id: &str) -> Result<(), EngineError> {
    if kind_of(site, id).await? != Kind::Vm {
        return Err(EngineError::failed("a container cannot be reset"));
    }
    run_command(None, &["qm", "reset", id]).await.map(drop)
}

/// Waits until a container has stopped. `pct shutdown` does so itself, except for an HA guest.
async fn wait_for_container_exit(id: &str, deadline: Instant) -> Result<(), EngineError> {
    loop {
        let id = id.to_owned();
        let process =
            spawn_blocking(move || Runtime::of_this_host().find_process(&id, Kind::Container));
        if !matches!(process.await, Ok(Process::Alive { .. })) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(EngineError::failed(
                "the guest did not shut down in time and is still running; if it shuts down \
                 later, it will not be restarted",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
