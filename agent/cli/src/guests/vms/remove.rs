//! `peerage guest remove`, which deletes a VM once the user has confirmed the loss of its disks.

use clap::Args;
use peerage_api::guests::vms::{DiskDetails, GetVm, RemoveVm};
use peerage_api::{ApiError, ErrorCode};

use super::hardware::format_disk;
use super::job::{JobArgs, VmAction};
use crate::completion::guest_completer;
use crate::guests::selector::select_vm;
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The VM, as [NODE/]NAME or [NODE/]UUID
    #[arg(add = guest_completer())]
    guest: String,
    /// Leave its disks where they are, as when their storage is gone
    #[arg(long)]
    keep_disks: bool,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn remove_vm(
    args: RemoveArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let (node, uuid) = select_vm(&args.guest, client).await?;
    let name = client.call(&GetVm { node: node.clone(), uuid: uuid.clone() }).await?.name;
    let request =
        RemoveVm { node, uuid, name, keep_disks: args.keep_disks, dry_run: args.job.dry_run };

    if !request.dry_run && !args.confirmation.yes {
        confirm_removal(&request, client, console).await?;
    }

    let accepted = console.with_progress("checking", client.call(&request)).await?;
    args.job.follow_and_report(VmAction::Remove, &accepted, client, console).await
}

/// Shows what a dry run would delete, and has the user type the VM's name.
async fn confirm_removal(request: &RemoveVm, client: &Client, console: &mut Console) -> CliResult {
    let preview = client.call(&RemoveVm { dry_run: true, ..request.clone() }).await?;
    let disks = if request.keep_disks { ", and keeps its disks" } else { " and its disks" };
    let summary = format!("this deletes {}/{}{disks}", preview.node, request.name);
    let loss = disk_loss_error(&summary, &preview.plan.disks);
    require_terminal(&loss, console)?;
    if !console.confirm_by_name(&loss, &request.name)? {
        let message = "that is not its name: nothing was removed";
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
