//! The `peerage guests` and `peerage who-has` commands, which list and find VMs and containers.

use std::time::Duration;

use clap::Args;
use peerage_api::guests::{GetTree, Guest, WatchGuests, WhoHas};
use peerage_api::{ApiError, ErrorCode};
use tokio::time::timeout;

use super::rows::{print_problems, table};
use crate::completion::nodes;
use crate::follow::{is_transient, retry};
use crate::table::Table;
use crate::{CliResult, Client, Console};

/// Debounce delay of `--watch`, so that a burst of changes prints one list.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Interval at which `--watch` redraws on a terminal, to keep the displayed CPU, memory and age
/// current.
const REFRESH: Duration = Duration::from_secs(5);

/// List the VMs and containers of all nodes.
#[derive(Debug, Args)]
pub struct GuestsArgs {
    /// A filter: part of a name, or terms such as tag:prod state:running name:web-*
    target: Vec<String>,
    /// Only guests on this node
    #[arg(long, value_name = "NODE", add = nodes())]
    on: Option<String>,
    /// Only guests of this engine: docker, podman, libvirt, incus, lxc, machined, pve or qemu
    #[arg(long)]
    engine: Option<String>,
    /// Only guests in this state: running, starting, stopping, stopped, paused, crashed or unknown
    #[arg(long)]
    state: Option<String>,
    /// Print the list again whenever it changes
    #[arg(long)]
    watch: bool,
}

/// Find the node or the guest that has an address or a name.
#[derive(Debug, Args)]
pub struct WhoHasArgs {
    /// An IP address, a MAC address, an id, or a name, which may contain * and ?
    what: String,
}

pub(crate) async fn guests(args: GuestsArgs, client: &Client, console: &mut Console) -> CliResult {
    let options = [("node", args.on), ("engine", args.engine), ("state", args.state)];
    let options = options.into_iter().filter_map(|(key, value)| Some(format!("{key}:{}", value?)));
    let target = args.target.into_iter().chain(options).collect::<Vec<_>>().join(" ");
    let request = GetTree { target: target.clone(), bare: false };
    let mut tree = console.with_progress("querying the nodes", client.call(&request)).await?;
    let follow = WatchGuests { target, ..WatchGuests::default() };
    let mut changes = if args.watch { Some(client.follow(&follow).await?) } else { None };
    let ages_too = console.stdout_is_terminal() && !console.wants_json();
    let mut shown: Option<Vec<Guest>> = None;
    loop {
        let guests: Vec<Guest> =
            tree.iter_mut().flat_map(|branch| std::mem::take(&mut branch.guests)).collect();
        let is_same = |shown: &Vec<Guest>| {
            shown.len() == guests.len()
                && guests.iter().zip(shown).all(|(a, b)| a.is_unchanged_from(b))
        };
        if ages_too || !shown.as_ref().is_some_and(is_same) {
            match (console.wants_json(), args.watch) {
                (true, true) => console.json_line(&guests)?,
                (true, false) => console.json(&guests)?,
                (false, _) => {
                    if args.watch {
                        console.clear_screen()?;
                    }
                    if guests.is_empty() {
                        console.info("no guests")
                    } else {
                        console.table(&table(&guests))?
                    }
                    print_problems(&tree, console);
                }
            }
        }
        let Some(stream) = &mut changes else { return Ok(()) };
        shown = Some(guests);
        match timeout(if ages_too { REFRESH } else { Duration::MAX }, stream.next()).await {
            Ok(Ok(Some(_))) => drop(
                timeout(DEBOUNCE, async { while let Ok(Some(_)) = stream.next().await {} }).await,
            ),
            Ok(_) => *stream = retry(async || client.follow(&follow).await, console).await?,
            Err(_) => {}
        }
        tree = match client.call(&request).await {
            Err(error) if is_transient(&error) => {
                retry(async || client.call(&request).await, console).await?
            }
            answer => answer?,
        };
    }
}

pub(crate) async fn who_has(
    WhoHasArgs { what }: WhoHasArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let holders = console
        .with_progress("querying the nodes", client.call(&WhoHas { what: what.clone() }))
        .await?;
    if holders.is_empty() {
        let error = ApiError::new(
            ErrorCode::NotFound,
            format!("no node and no guest is known to have {what}"),
        );
        return Err(error
            .hint("`peerage tree` reports engines and nodes whose guests are not known")
            .into());
    }
    if console.wants_json() {
        return console.json(&holders);
    }
    let mut nodes = Table::new(&[]);
    holders
        .iter()
        .filter(|it| it.guest.is_none())
        .for_each(|holder| nodes.row(["the node", &holder.node]));
    console.table(&nodes)?;
    let guests: Vec<&Guest> = holders.iter().filter_map(|holder| holder.guest.as_ref()).collect();
    if guests.is_empty() { Ok(()) } else { console.table(&table(guests)) }
}
