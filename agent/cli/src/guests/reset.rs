//! `peerage guest reset`, the hard reset of VMs.

use clap::Args;
use peerage_api::guests::{Guest, ResetGuest, State};

use super::accepted_job::DetachArgs;
use super::batch::{Batch, BatchArgs, JobCost, Submission};
use super::selector::{only_name, select_guest};
use super::unique_name::Risk;
use crate::completion::guest_completer;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct ResetVmArgs {
    /// VMs as [NODE/][ENGINE:]NAME, or a filter that selects them, such as tag:test
    #[arg(required = true, add = guest_completer())]
    guests: Vec<String>,
    /// Only show the selected guests
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    batch: BatchArgs,
    #[command(flatten)]
    job: DetachArgs,
}

pub(super) async fn reset_vms(
    args: ResetVmArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let ResetVmArgs { guests, dry_run, batch, job } = args;
    if let (Some(name), false) = (only_name(&guests), dry_run) {
        let guest = select_guest(name, client).await?;
        return job.run(&request_for(&guest), client, console).await;
    }

    let mut batch = Batch::select(&guests, Risk::Destructive, batch, client, console).await?;
    batch.skip_in_filter("it is not a VM of libvirt or Proxmox VE", |guest| {
        !ResetGuest::is_offered(guest.engine, guest.kind)
    });
    // The last known state of a node that does not answer may be outdated.
    batch.skip_in_filter("it is not running", |guest| {
        guest.age_s.is_none() && (guest.state.is_off() || guest.state == State::Paused)
    });
    if dry_run {
        return batch.print_selection(console);
    }
    batch.confirm_filter("reset", console)?;
    let submit = async |guest: &Guest, client: &Client| {
        Ok(Submission::Task(client.call(&request_for(guest)).await?.task))
    };
    batch.run(JobCost::Light, job.detach, submit, client, console).await
}

fn request_for(guest: &Guest) -> ResetGuest {
    ResetGuest { node: guest.node_id.clone(), engine: guest.engine, key: guest.key.clone() }
}
