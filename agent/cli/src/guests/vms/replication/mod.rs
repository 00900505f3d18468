//! `peerage guest replicate`, which keeps replicas of a guest on other nodes.

pub(crate) mod job;
mod status;
mod wait;

use clap::{ArgGroup, Args};
use peerage_api::guests::replication::{
    DiscardReplica, GetReplication, GuestReplication, ReplicationOptions, SetReplication,
    StopReplication,
};
use peerage_api::guests::vms::VmId;
use peerage_api::{ApiError, Span};

use self::wait::RoundWait;
use crate::completion::{guest_completer, node_completer, object_completer};
use crate::guests::migrate::parse_rate;
use crate::guests::selector::{GUEST_HELP, ambiguous_name_error, select_vm, select_vm_at_risk};
use crate::guests::unique_name::Risk;
use crate::output::confirm::Confirmation;
use crate::{CliResult, Client, Console};

/// The options that cannot be combined with --status, --off or --discard.
const POLICY_OPTIONS: [&str; 5] = ["to", "every", "storage", "bwlimit", "wait"];

#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("action").conflicts_with_all(POLICY_OPTIONS),
    group = ArgGroup::new("change").args(POLICY_OPTIONS).multiple(true).requires("guest")
)]
pub struct ReplicateArgs {
    #[arg(help = GUEST_HELP, add = guest_completer())]
    guest: Option<String>,
    #[command(flatten)]
    policy: PolicyArgs,
    /// Wait until each replica is newer than this command
    #[arg(long)]
    wait: bool,
    /// Show the state and the age of each replica; this is the default
    #[arg(long, group = "action")]
    status: bool,
    /// Stop replicating the guest, and delete its replicas, unless a job selects it
    #[arg(long, group = "action", requires = "guest")]
    off: bool,
    /// Delete the replica on this node now
    #[arg(long, value_name = "NODE", group = "action", requires = "guest", add = node_completer())]
    discard: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Debug, Args)]
struct PolicyArgs {
    /// The nodes that keep a replica
    #[arg(long, value_name = "NODES", value_delimiter = ',', add = node_completer())]
    to: Option<Vec<String>>,
    /// The interval between two rounds, from 15s to 1d [default: 1m]
    #[arg(long, value_name = "DURATION")]
    every: Option<Span>,
    /// The storage for the replicas, or '' for the default [default: the one with the ID of the guest's own,
    /// or else the only local one]
    #[arg(long, value_name = "ID", add = object_completer("storage"))]
    storage: Option<String>,
    /// The most to send in a second, such as 100M, or 0 for the default [default: as for migrations]
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    bwlimit: Option<u64>,
}

impl PolicyArgs {
    fn is_empty(&self) -> bool {
        self.to.is_none()
            && self.every.is_none()
            && self.storage.is_none()
            && self.bwlimit.is_none()
    }

    fn into_options(self) -> ReplicationOptions {
        ReplicationOptions {
            nodes: self.to,
            every_s: self.every.map(Span::saturating_seconds),
            storage: self.storage,
            bwlimit: self.bwlimit,
        }
    }
}

pub(super) async fn replicate(
    args: ReplicateArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(guest) = &args.guest else { return status::show_status(None, client, console).await };

    if let Some(node) = args.discard {
        let uuid = select_replicated(guest, Risk::Destructive, client).await?;
        args.confirmation.ask(&format!("Delete the replica of {guest} on {node}?"), console)?;
        let change = client.call(&DiscardReplica { node, uuid }).await?;
        return console.print_result(&change, &change.message);
    }
    if args.off {
        let (node, uuid) = match select_vm(guest, client).await {
            Err(error) if select_replicated(guest, Risk::Destructive, client).await.is_ok() => {
                let hint = format!(
                    "only a replica is left: `peerage guest replicate {guest} --discard NODE` deletes it"
                );
                return Err(error.hint(hint).into());
            }
            selected => selected?,
        };
        let question = format!("Stop replicating {guest}, and delete its replicas?");
        args.confirmation.ask(&question, console)?;
        let change = client.call(&StopReplication { node, uuid }).await?;
        return console.print_result(&change, &change.message);
    }
    if args.policy.is_empty() {
        let uuid = select_replicated(guest, Risk::Harmless, client).await?;
        if args.wait {
            RoundWait::begin(&uuid, client).await?.finish(client, console).await?;
        }
        return status::show_status(Some(uuid), client, console).await;
    }

    let (node, uuid) = select_vm(guest, client).await?;
    let request = SetReplication { node, uuid: uuid.clone(), options: args.policy.into_options() };
    if !args.wait {
        let change = client.call(&request).await?;
        return console.print_result(&change, &change.message);
    }
    let wait = RoundWait::begin(&uuid, client).await?;
    console.print_info(client.call(&request).await?.message);
    wait.finish(client, console).await?;
    status::show_status(Some(uuid), client, console).await
}

/// Resolves a name to a UUID, also if only a replica of the guest is left.
async fn select_replicated(text: &str, risk: Risk, client: &Client) -> Result<VmId, ApiError> {
    let error = match select_vm_at_risk(text, risk, client).await {
        Ok((_, uuid)) => return Ok(uuid),
        Err(error) => error,
    };
    let replication = client.call(&GetReplication { uuid: None }).await?;
    match find_replicated(&replication.guests, text)? {
        Some(guest) => Ok(guest.uuid.clone()),
        None => Err(error),
    }
}

/// Returns the guest that `[NODE/]NAME` or `[NODE/]UUID` names. Fails if several match.
pub(super) fn find_replicated<'g>(
    guests: &'g [GuestReplication],
    text: &str,
) -> Result<Option<&'g GuestReplication>, ApiError> {
    let (node, name) = match text.split_once('/') {
        Some((node, name)) => (Some(node), name),
        None => (None, text),
    };
    let name = without_engine(name);
    let matches: Vec<&GuestReplication> = guests
        .iter()
        .filter(|guest| guest.name == name || guest.uuid.as_str() == name)
        .filter(|guest| node.is_none_or(|node| guest.node.eq_ignore_ascii_case(node)))
        .collect();
    if matches.len() > 1 {
        let names = matches.iter().map(|guest| format!("{}/{}", guest.node, guest.uuid));
        return Err(ambiguous_name_error(text, names.collect()));
    }
    Ok(matches.first().copied())
}

/// Returns the name in `[ENGINE:]NAME`.
pub(super) fn without_engine(name: &str) -> &str {
    name.strip_prefix("libvirt:").or(name.strip_prefix("incus:")).unwrap_or(name)
}
