//! Runs one power action as a task.

use peerage_api::guests::{Action, Guest, PowerGuest, PowerTask, Powered, StartPowerTask};
use peerage_api::{ApiError, ErrorCode};
use serde::Serialize;

use crate::jobs::wait_for_outcome;
use crate::output::text::to_single_line;
use crate::{CliResult, Client, Console};

/// How far an action is when the command stops waiting for it.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum PowerReport {
    Ended(Powered),
    Detached { guest: String, action: Action, task: String, operation: String },
}

impl PowerReport {
    /// Prints the outcome to stderr, and the ID of a detached task to stdout.
    pub(super) fn print(&self, console: &mut Console) -> CliResult {
        match self {
            Self::Ended(Powered { guest, message, .. }) => {
                console.print_info(format_args!("{guest}: {message}"));
                Ok(())
            }
            Self::Detached { .. } if console.wants_json() => Ok(()),
            Self::Detached { guest, action, task, .. } => {
                console.print_info(format_args!(
                    "{guest}: the {action} was requested; `peerage task follow` waits for its end"
                ));
                console.print_line(&to_single_line(task))
            }
        }
    }
}

pub(super) async fn run_power_task(
    guest: &Guest,
    request: PowerGuest,
    detach: bool,
    client: &Client,
) -> Result<PowerReport, ApiError> {
    let PowerTask { task, operation } = client.call(&StartPowerTask::from(request.clone())).await?;
    if detach {
        let guest = guest.full_name();
        let action = request.action;
        return Ok(PowerReport::Detached { guest, action, task, operation });
    }
    let outcome = match wait_for_outcome(&task, client).await {
        Ok(outcome) => outcome,
        // A rule can hide the task. A request with the same operation ID only waits for it.
        Err(error) if matches!(error.code, ErrorCode::Forbidden | ErrorCode::NotFound) => {
            client.call(&PowerGuest { operation: Some(operation), ..request }).await
        }
        Err(error) => Err(error.hint(format!(
            "the result is unknown; see `peerage task follow {task}`, or repeat the \
             request with `--operation {operation}` to make sure that it runs at most once"
        ))),
    };
    outcome.map(PowerReport::Ended)
}
