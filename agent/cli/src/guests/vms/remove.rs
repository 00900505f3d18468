//! `peerage guest remove`, which deletes guests once the user has confirmed the loss of their disks.

use clap::Args;
use peerage_api::guests::Guest;
use peerage_api::guests::vms::{DiskDetails, GetVm, RemoveVm, VmId};
use peerage_api::{ApiError, ErrorCode};

use super::hardware::format_disk;
use super::job::{JobArgs, VmAction};
use crate::completion::guest_completer;
use crate::guests::batch::{Batch, BatchArgs, JobCost};
use crate::guests::selector::{GUESTS_HELP, only_name, select_vm, vm_id};
use crate::guests::unique_name::Risk;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[arg(help = GUESTS_HELP, required = true, add = guest_completer())]
    guests: Vec<String>,
    /// Leave its disks where they are, as when their storage is gone
    #[arg(long)]
    keep_disks: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn remove_vm(
    args: RemoveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(guest) = only_name(&args.guests) else {
        return remove_selection(&args, client, console).await;
    };
    let (node, uuid) = select_vm(guest, client).await?;
    let request = args.to_request(node, uuid, client).await?;
    if args.needs_confirmation() {
        confirm_removal(&preview_loss(&request, client).await?, &request.name, console)?;
    }

    let accepted = console.with_progress("checking", client.call(&request)).await?;
    args.job.follow_and_report(VmAction::Remove, &accepted, client, console).await
}

async fn remove_selection(args: &RemoveArgs, client: &Client, console: &mut Console) -> CliResult {
    let batch =
        Batch::select_vms(&args.guests, Risk::Destructive, args.batch, client, console).await?;
    let request_for = async |guest: &Guest, client: &Client| {
        args.to_request(guest.node_id.clone(), vm_id(guest, &guest.full_name())?, client).await
    };
    if args.needs_confirmation() && !batch.guests().is_empty() {
        let mut losses = Vec::new();
        for guest in batch.guests() {
            let preview = async { preview_loss(&request_for(guest, client).await?, client).await };
            losses.push(match console.with_progress("checking", preview).await {
                Ok(loss) => loss,
                Err(error) => format!(
                    "this tries to delete {}, which fails at present: {}",
                    guest.full_name(),
                    error.message
                ),
            });
        }
        confirm_removal(&losses.join("\n"), &batch.format_count(), console)?;
    }

    let submit = async |guest: &Guest, client: &Client| {
        let accepted = client.call(&request_for(guest, client).await?).await?;
        Ok(VmAction::Remove.submission(guest, accepted))
    };
    batch.run(JobCost::Light, args.job.detach, submit, client, console).await
}

impl RemoveArgs {
    fn needs_confirmation(&self) -> bool {
        !self.job.dry_run && !self.batch.confirmation.yes
    }

    async fn to_request(
        &self,
        node: String,
        uuid: VmId,
        client: &Client,
    ) -> Result<RemoveVm, ApiError> {
        let name = client.call(&GetVm { node: node.clone(), uuid: uuid.clone() }).await?.name;
        Ok(RemoveVm { node, uuid, name, keep_disks: self.keep_disks, dry_run: self.job.dry_run })
    }
}

/// Describes what a dry run would delete.
async fn preview_loss(request: &RemoveVm, client: &Client) -> Result<String, ApiError> {
    let preview = client.call(&RemoveVm { dry_run: true, ..request.clone() }).await?;
    let disks = if request.keep_disks { ", and keeps its disks" } else { " and its disks" };
    let summary = format!("this deletes {}/{}{disks}", preview.node, request.name);
    Ok(disk_loss_error(&summary, &preview.plan.disks).message)
}

/// Shows the loss, and has the user type `answer`: the name of the guest, or how many there are.
fn confirm_removal(loss: &str, answer: &str, console: &mut Console) -> CliResult {
    let loss = &ApiError::new(ErrorCode::Refused, loss);
    require_terminal(loss, console)?;
    if !console.confirm_by_name(loss, answer)? {
        let message = format!("that is not {answer}: nothing was removed");
        return Err(ApiError::new(ErrorCode::Refused, message).into());
    }
    Ok(())
}

/// Builds the refusal that lists the disks which would be lost. Without a terminal, the command
/// fails with this error. On a terminal, its message is shown before the user is asked.
pub(super) fn disk_loss_error(summary: &str, disks: &[DiskDetails]) -> ApiError {
    let mut lines = vec![summary.to_owned()];
    for disk in disks {
        // The base of a linked disk is not deleted, so it is not listed.
        let without_base = DiskDetails { base: None, ..disk.clone() };
        lines.push(format!("  {}: {}", disk.name, format_disk(&without_base)));
    }

    ApiError::new(ErrorCode::Refused, lines.join("\n"))
}

/// Fails with `loss` if there is no terminal to ask on. A deleted disk cannot be brought back, so a
/// script must pass `--yes`.
pub(super) fn require_terminal(loss: &ApiError, console: &Console) -> Result<(), ApiError> {
    if console.can_prompt() {
        return Ok(());
    }
    Err(loss.clone().hint("nothing was changed; without a terminal, confirm with --yes"))
}
