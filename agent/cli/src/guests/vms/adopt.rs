//! `peerage guest adopt`, which lets peerage manage a libvirt VM that it did not create.
//!
//! The privileged helper normally uses only the paths in root's allowlist, and such a VM can have
//! disks elsewhere. So this command runs as root on the VM's host, and writes a *permit*: a file
//! that shows the helper that root agrees. Dropping the permit deletes the file.

use std::any::Any;
use std::path::PathBuf;

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::vms::{AdoptVm, GetVm, VmDetails, VmId, VmResult, VmTask};
use peerage_api::guests::{Engine, ListGuests};
use peerage_api::{ApiError, ErrorCode};
use serde_json::json;

use super::hardware::print_warnings;
use super::job::{JobArgs, VmAction};
use crate::completion::guest_completer;
use crate::guests::selector::{is_name, select_vm};
use crate::jobs::follow_job;
use crate::output::confirm::Confirmation;
use crate::output::table::Table;
use crate::{CliError, CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct AdoptArgs {
    /// The name or UUID of a libvirt VM on this host, or a filter that matches only it
    #[arg(add = guest_completer(), required_unless_present = "all")]
    name: Option<String>,
    /// Adopt every libvirt VM of this host that peerage does not manage
    #[arg(long, conflicts_with_all = ["name", "undo", "detach"])]
    all: bool,
    /// Give an adopted VM back to libvirt, with its former definition if it has not changed since
    #[arg(long)]
    undo: bool,
    /// The helper's allowlist [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    job: JobArgs,
}

/// A request that the node has accepted. Its job needs the permit until it ends.
struct Submission {
    accepted: VmTask,
    permit: Box<dyn Any>,
}

pub(super) async fn adopt_vm(args: AdoptArgs, client: &Client, console: &mut Console) -> CliResult {
    // This client talks to the local agent, whatever `--node` says.
    let local = &client.clone().through(None);
    let host = local.call(&GetStatus {}).await?.node;
    let name = args.name.as_deref().unwrap_or_default();
    let is_filter = !is_name(name);
    let (node, name) = name.split_once('/').filter(|_| !is_filter).unwrap_or((&host.name, name));

    // Both `--node` and NODE/NAME can name another node.
    let mut named_nodes = client.forwarded_to().into_iter().chain([node]);
    if let Some(other) =
        named_nodes.find(|node| !node.eq_ignore_ascii_case(&host.name) && *node != host.id)
    {
        let message = format!("this command cannot be forwarded: run it as root on {other}");
        return Err(ApiError::new(ErrorCode::Refused, message).into());
    }
    if args.all {
        return adopt_all(&args, &host.name, local, console).await;
    }

    let selector = if is_filter {
        format!("{name} node:{}", host.id)
    } else {
        format!("{}/{name}", host.name)
    };
    let (_, uuid) = select_vm(&selector, local).await?;
    let Submission { accepted, permit } = submit_with_consent(&args, uuid, local, console).await?;
    if args.job.detach && accepted.task.is_some() {
        // The job reads the permit after this process exits, so keep the file. It expires later.
        std::mem::forget(permit);
    }
    let action = if args.undo { VmAction::Release } else { VmAction::Adopt };
    args.job.follow_and_report(action, &accepted, local, console).await
}

/// Adopts one VM after the other, and goes on after a failure.
async fn adopt_all(
    args: &AdoptArgs,
    node: &str,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let mut table = Table::default();
    let mut reports = Vec::new();
    let mut failures = 0;
    for (name, uuid) in list_unmanaged(node, client).await? {
        console.print_info(format_args!("checking {name}"));
        match adopt_and_wait(args, uuid.clone(), client, console).await {
            Ok(plan) => {
                let outcome = match (args.job.dry_run, needs_consent(&plan)) {
                    (false, _) => "adopted",
                    (true, false) => "would be adopted",
                    (true, true) => "would be adopted with your consent",
                };
                table.add_row([name.as_str(), outcome]);
                reports.push(json!({"name": name, "id": uuid, "differences": plan.differences}));
            }
            Err(CliError::Failed(error)) => {
                failures += 1;
                table.add_row([name.as_str(), error.message.as_str()]);
                reports.push(json!({"name": name, "id": uuid, "error": error}));
            }
            Err(other) => return Err(other),
        }
    }

    if console.wants_json() {
        console.print_json(&reports)?;
    } else if reports.is_empty() {
        console.print_info(format_args!("{node} lists no libvirt VM that peerage does not manage"));
    } else {
        console.print_table(&table)?;
    }
    if failures > 0 {
        let message = format!("the adoption failed for {failures} of {}", reports.len());
        let hint =
            "`peerage guest adopt NAME --dry-run` checks one VM, and --yes gives your consent";
        return Err(ApiError::new(ErrorCode::Refused, message).hint(hint).into());
    }
    Ok(())
}

async fn list_unmanaged(node: &str, client: &Client) -> Result<Vec<(String, VmId)>, ApiError> {
    let guests = client.call(&ListGuests { target: format!("node:{node}") }).await?;
    let mut unmanaged = Vec::new();
    for guest in guests.into_iter().filter(|guest| guest.engine == Engine::Libvirt) {
        let Ok(uuid) = guest.key.parse::<VmId>() else { continue };
        match client.call(&GetVm { node: guest.node_id, uuid: uuid.clone() }).await {
            // peerage already manages the VM.
            Ok(_) => {}
            // If it is refused for another reason, so is the adoption.
            Err(error) if error.code == ErrorCode::Refused => unmanaged.push((guest.name, uuid)),
            // The VM is being created or removed.
            Err(error) if matches!(error.code, ErrorCode::Busy | ErrorCode::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(unmanaged)
}

/// Adopts a VM, and returns its plan.
async fn adopt_and_wait(
    args: &AdoptArgs,
    uuid: VmId,
    client: &Client,
    console: &mut Console,
) -> Result<VmDetails, CliError> {
    let submission = submit_with_consent(args, uuid, client, console).await?;
    let VmTask { task, plan, .. } = &submission.accepted;
    if let Some(task) = task {
        follow_job::<VmResult>(task, client, console).await?;
    } else {
        for difference in &plan.differences {
            console.print_info(difference);
        }
        print_warnings(plan, console);
    }
    Ok(submission.accepted.plan)
}

/// Lists the differences of a plan that need consent, if any, and has the user accept the `risk`.
pub(super) fn require_consent(
    plan: &VmDetails,
    risk: &str,
    confirmation: Confirmation,
    console: &mut Console,
) -> CliResult {
    if !needs_consent(plan) {
        return Ok(());
    }
    for difference in plan.differences.iter().filter(|difference| difference.needs_consent) {
        console.warn(difference);
    }
    confirmation.require(risk, console)
}

pub(super) fn needs_consent(plan: &VmDetails) -> bool {
    plan.differences.iter().any(|difference| difference.needs_consent)
}

async fn submit_with_consent(
    args: &AdoptArgs,
    uuid: VmId,
    client: &Client,
    console: &mut Console,
) -> Result<Submission, CliError> {
    let request = AdoptVm { uuid, undo: args.undo, dry_run: args.job.dry_run };
    if !request.dry_run && !request.undo && !args.confirmation.yes {
        let probe = AdoptVm { dry_run: true, ..request.clone() };
        // The permit ends here, so that nobody can use it while root decides.
        let plan = submit(args, &probe, client, console).await?.accepted.plan;
        let risk = format!("the adoption changes {} as listed, from its next start", plan.name);
        require_consent(&plan, &risk, args.confirmation, console)?;
    }
    submit(args, &request, client, console).await
}

async fn submit(
    args: &AdoptArgs,
    request: &AdoptVm,
    client: &Client,
    console: &mut Console,
) -> Result<Submission, CliError> {
    let open_allowlist = client.allowlist_opener()?;
    let permit = open_allowlist(args.config.as_deref())?.permit_adoption(request.uuid.as_str())?;
    let accepted = console.with_progress("checking", client.call(request)).await?;
    Ok(Submission { accepted, permit })
}
