//! `peerage guest adopt`, which lets peerage manage a libvirt VM that it did not create.
//!
//! The privileged helper normally uses only the paths in root's allowlist, and such a VM can have
//! disks elsewhere. So this command runs as root on the VM's host, and writes a *permit*: a file
//! that shows the helper that root agrees. Dropping the permit deletes the file.

use std::path::PathBuf;

use clap::Args;
use peerage_api::node::GetStatus;
use peerage_api::vms::AdoptVm;
use peerage_api::{ApiError, ErrorCode};

use super::job::{JobArgs, VmAction};
use crate::completion::guest_completer;
use crate::guests::selector::select_vm;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct AdoptArgs {
    /// The name or UUID of a libvirt VM on this host
    #[arg(add = guest_completer())]
    name: String,
    /// The helper's allowlist [default: /etc/peerage/helper.toml]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    job: JobArgs,
}

pub(super) async fn adopt_vm(args: AdoptArgs, client: &Client, console: &mut Console) -> CliResult {
    // This client talks to the local agent, whatever `--node` says.
    let local = &client.clone().through(None);
    let host = local.call(&GetStatus {}).await?.node;
    let (node, name) = args.name.split_once('/').unwrap_or((&host.name, &args.name));

    // Both `--node` and NODE/NAME can name another node.
    let is_this_host = |node: &str| node.eq_ignore_ascii_case(&host.name) || node == host.id;
    let mut named_nodes = client.forwarded_to().into_iter().chain([node]);
    if let Some(other) = named_nodes.find(|node| !is_this_host(node)) {
        let message = format!("this command cannot be forwarded: run it as root on {other}");
        return Err(ApiError::new(ErrorCode::Refused, message).into());
    }

    let (_, uuid) = select_vm(&format!("{}/{name}", host.name), local).await?;
    let open_allowlist = local.allowlist_opener()?;
    let permit = open_allowlist(args.config.as_deref())?.permit_adoption(uuid.as_str())?;

    let request = AdoptVm { uuid, dry_run: args.job.dry_run };
    let accepted = console.with_progress("checking", local.call(&request)).await?;
    if args.job.detach && accepted.task.is_some() {
        // The job reads the permit after this process exits, so keep the file. It expires later.
        std::mem::forget(permit);
    }
    args.job.follow_and_report(VmAction::Adopt, &accepted, local, console).await
}
