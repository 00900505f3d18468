//! What all commands on VMs do once their request is accepted: print the plan, or follow the job.
//!
//! A node answers such a request with a *plan*, which describes the VM as it will be. Unless the
//! request is a dry run, the node also starts a job, and returns the ID of the task that tracks it.

use clap::Args;
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{VmResult, VmTask};
use serde::Serialize;
use tokio::time::Instant;

use super::hardware::{print_hardware, print_warnings};
use super::ready::{AwaitedVm, ReadyArgs, WaitReport};
use crate::guests::accepted_job::print_detached;
use crate::guests::batch::{GuestReport, Status, Submission};
use crate::jobs::follow_job_with_warnings;
use crate::{CliResult, Client, Console};

#[derive(Debug, Clone, Copy, Args)]
pub(super) struct JobArgs {
    /// Only check the request, and show the plan
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Print the ID of the task, and return without waiting for it
    #[arg(long)]
    pub(super) detach: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VmAction {
    Create,
    Change,
    Remove,
    Adopt,
    Import,
    Release,
    Recover,
}

impl VmAction {
    fn participle(self) -> &'static str {
        match self {
            Self::Create => "created",
            Self::Change => "changed",
            Self::Remove => "removed",
            Self::Adopt => "adopted",
            Self::Import => "imported",
            Self::Release => "given back to libvirt",
            Self::Recover => "recovered",
        }
    }

    /// Turns the response for one of several guests into a task to follow, or into the result of a dry run.
    pub(super) fn submission(self, guest: &Guest, accepted: VmTask) -> Submission {
        let name = guest.full_name();
        let mut report = match accepted.task.clone() {
            Some(task) => {
                GuestReport::success(name, String::new(), &()).of_task(task, Status::Running)
            }
            None => {
                let message = format!("dry run: it would be {}", self.participle());
                GuestReport::success(name, message, &accepted)
            }
        };
        report.notes = accepted.notes;
        Submission::Report(Box::new(report.with_warnings(&accepted.plan.warnings)))
    }

    fn describe_dry_run(self, guest: &str) -> String {
        let done = self.participle();
        match self {
            Self::Create => format!(
                "dry run: {guest} would be {done} like this; its UUID and generated MAC \
                 addresses are examples"
            ),
            Self::Remove => format!("dry run: {guest} would be {done} with these disks"),
            Self::Change | Self::Import | Self::Adopt | Self::Release | Self::Recover => {
                format!("dry run: {guest} would be {done} like this")
            }
        }
    }
}

/// The output of `--json`.
#[derive(Serialize)]
struct VmReport<'r> {
    /// `NODE/ENGINE:NAME`, as in the output of the other commands.
    guest: String,
    node: &'r str,
    notes: &'r [String],
    warnings: Vec<String>,
    #[serde(flatten)]
    result: VmResult,
    #[serde(flatten)]
    wait: &'r WaitReport,
}

impl JobArgs {
    /// Prints the plan of a dry run, or the task's ID with `--detach`. Otherwise follows the job,
    /// and prints its result.
    pub(super) async fn follow_and_report(
        self,
        action: VmAction,
        accepted: &VmTask,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        self.follow_until_ready(action, accepted, ReadyArgs::default(), None, client, console).await
    }

    /// Like [`follow_and_report`](Self::follow_and_report), and then waits as `ready` asks.
    /// `key` is a public key that the VM must accept.
    pub(super) async fn follow_until_ready(
        self,
        action: VmAction,
        accepted: &VmTask,
        ready: ReadyArgs,
        key: Option<&str>,
        client: &Client,
        console: &mut Console,
    ) -> CliResult {
        let VmTask { node, task: task_id, plan, notes } = accepted;
        let is_dry_run = task_id.is_none();
        if console.wants_json() && (self.detach || is_dry_run) {
            print_warnings(plan, console);
            return console.print_json(accepted);
        }
        for note in notes {
            console.print_info(note);
        }

        let guest = format!("{node}/{}", plan.name);
        let Some(task_id) = task_id else {
            print_hardware(node, plan, console)?;
            console.print_info(action.describe_dry_run(&guest));
            return Ok(());
        };
        if self.detach {
            // The job's output has these warnings too, but `--detach` does not show that output.
            print_warnings(plan, console);
            return print_detached(accepted, task_id, console);
        }

        let (result, warnings) =
            follow_job_with_warnings::<VmResult>(task_id, client, console).await?;
        if action == VmAction::Import && plan.template {
            console.print_info(format_args!(
                "it is a template: see `peerage guest clone {guest} --help`"
            ));
        } else {
            print_next_steps(action, &guest, &result, console);
        }
        let uuid = result.id.clone();
        let vm = AwaitedVm { node, name: &result.name, uuid, key, started: Instant::now() };
        let wait = ready.wait_and_print(&vm, client, console).await?;
        if console.wants_json() {
            let guest = format!("{node}/{}:{}", result.id.engine(), result.name);
            console.print_json(&VmReport { guest, node, notes, warnings, result, wait: &wait })?;
        }
        wait.into_result()
    }
}

/// Says how to use a new VM, and which changes wait for a restart.
fn print_next_steps(action: VmAction, guest: &str, result: &VmResult, console: &mut Console) {
    if matches!(action, VmAction::Create | VmAction::Import | VmAction::Recover) {
        let next_step = if result.running {
            format!("{guest} is running; see `peerage guest console {guest}`")
        } else {
            format!("start it with `peerage guest start {guest}`")
        };
        console.print_info(next_step);
    }
    if !result.pending.is_empty() {
        let items = result.pending.join(", ");
        console.print_info(format_args!("pending until it is stopped and started: {items}"));
    }
}
