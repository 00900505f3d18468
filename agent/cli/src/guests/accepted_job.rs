//! Follows the job that a request about one guest has started, or prints its task with `--detach`.

use clap::Args;
use peerage_api::guests::snapshots::AcceptedJob;
use peerage_api::{JsonResponse, Operation};
use serde::Serialize;
use serde_json::Value;

use crate::jobs::{follow_job, print_follow_hint};
use crate::output::text::to_single_line;
use crate::{CliResult, Client, Console};

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct DetachArgs {
    /// Print the ID of the task, and return without waiting for it
    #[arg(long)]
    pub(super) detach: bool,
}

impl DetachArgs {
    /// Sends a request and follows its job. `--json` prints the job's result, or else its task.
    pub(super) async fn run(
        self,
        request: &impl Operation<Answer = JsonResponse<AcceptedJob>>,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        let accepted =
            console.with_progress("checking", client.clone().through(None).call(request)).await?;

        if self.detach {
            return print_detached(&accepted, &accepted.task, console);
        }

        let result: Value = follow_job(&accepted.task, client, console).await?;
        if !console.wants_json() {
            return Ok(());
        }
        if result.is_null() { console.print_json(&accepted) } else { console.print_json(&result) }
    }
}

/// Prints the ID of a task that is not waited for, or with `--json` the node's whole response.
pub(super) fn print_detached(
    response: &impl Serialize,
    task: &str,
    console: &mut Console,
) -> CliResult {
    if console.wants_json() {
        return console.print_json(response);
    }
    print_follow_hint(task, console);
    console.print_line(&to_single_line(task))
}
