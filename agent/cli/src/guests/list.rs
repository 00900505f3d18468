//! The `peerage guest list` and `peerage who-has` commands, which list and find VMs and containers.

use std::time::Duration;

use clap::Args;
use peerage_api::guests::{GetTree, Guest, WatchGuests, WhoHas};
use peerage_api::{ApiError, ErrorCode};
use tokio::time::timeout;

use super::pool_names::PoolNames;
use super::rows::{guests_table, print_inventory_problems};
use super::selector::list_filter;
use crate::completion::{node_completer, pool_completer};
use crate::follow::{retry_while_unavailable, send_or_retry};
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

/// Debounce delay of `--follow`, so that a burst of changes prints one list.
const DEBOUNCE: Duration = Duration::from_millis(50);

/// Interval at which `--follow` redraws on a terminal, to keep the displayed CPU, memory and age
/// current.
const REFRESH: Duration = Duration::from_secs(5);

/// List the VMs and containers of all nodes.
#[derive(Debug, Args)]
pub struct GuestsArgs {
    /// A filter: part of a name, or terms such as tag:prod state:running name:web-*
    target: Vec<String>,
    /// Only guests on this node
    #[arg(long, value_name = "NODE", add = node_completer())]
    on: Option<String>,
    /// Only guests of this engine: docker, podman, libvirt, incus, lxc, machined, pve or qemu
    #[arg(long)]
    engine: Option<String>,
    /// Only guests in this state: running, starting, stopping, stopped, paused, crashed or unknown
    #[arg(long)]
    state: Option<String>,
    /// Only guests in this pool
    #[arg(long, add = pool_completer())]
    pool: Option<String>,
    /// Print the list again whenever it changes
    #[arg(long = "follow", short = 'f')]
    watch: bool,
}

/// Find the node or the guest that has an address or a name.
#[derive(Debug, Args)]
pub struct WhoHasArgs {
    /// An IP address, a MAC address, an id, or a name, which may contain * and ?
    what: String,
}

pub(crate) async fn list_guests(
    args: GuestsArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if let [word] = &args.target[..] {
        crate::habits::hint_if_verb(word, "part of a guest's name", "guest list", console);
    }
    let options =
        [("node", args.on), ("engine", args.engine), ("state", args.state), ("pool", args.pool)];
    let terms = options.into_iter().filter_map(|(key, value)| Some(format!("{key}:{}", value?)));
    let filter = list_filter(&args.target, client).await;
    let target = [filter].into_iter().chain(terms).collect::<Vec<_>>().join(" ");

    let request = GetTree { target: target.clone(), bare: false };
    let fetch = async || tokio::try_join!(client.call(&request), PoolNames::fetch(client));
    let (mut tree, mut pools) = console.with_progress("querying the nodes", fetch()).await?;
    let watch_request = WatchGuests { target, ..WatchGuests::default() };
    let mut changes = if args.watch { Some(client.follow(&watch_request).await?) } else { None };

    let redraws_periodically = console.stdout_is_terminal() && !console.wants_json();
    let redraw_interval = if redraws_periodically { REFRESH } else { Duration::MAX };
    let mut last_printed: Option<Vec<Guest>> = None;
    loop {
        let guests: Vec<Guest> =
            tree.iter_mut().flat_map(|branch| std::mem::take(&mut branch.guests)).collect();
        let is_unchanged = last_printed.as_ref().is_some_and(|printed| {
            printed.len() == guests.len()
                && guests.iter().zip(printed).all(|(new, old)| new.is_unchanged_from(old))
        });
        if redraws_periodically || !is_unchanged {
            if !console.wants_json() {
                if args.watch {
                    console.clear_screen()?;
                }
                print_list(&guests, &pools, console)?;
            } else if args.watch {
                console.print_json_line(&pools.attach(&guests))?;
            } else {
                console.print_json(&pools.attach(&guests))?;
            }
            print_inventory_problems(&tree, console);
        }
        let Some(stream) = &mut changes else { return Ok(()) };
        last_printed = Some(guests);

        match timeout(redraw_interval, stream.next()).await {
            // A guest has changed. The changes that follow at once are part of the same list.
            Ok(Ok(Some(_))) => {
                let _ = timeout(DEBOUNCE, async { while let Ok(Some(_)) = stream.next().await {} })
                    .await;
            }
            // The stream has ended or failed, as when the agent restarts.
            Ok(_) => {
                *stream =
                    retry_while_unavailable(async || client.follow(&watch_request).await, console)
                        .await?
            }
            Err(_elapsed) => {}
        }
        (tree, pools) = send_or_retry(&fetch, console).await?;
    }
}

/// Prints the table of guests, with a column for their pools if one of them has a pool.
fn print_list(guests: &[Guest], pools: &PoolNames, console: &mut Console) -> CliResult {
    if guests.is_empty() {
        console.print_info("no guests");
    } else {
        let mut table = guests_table(guests);
        if guests.iter().any(|guest| pools.of(guest).is_some()) {
            let names = guests.iter().map(|guest| or_unknown(pools.of(guest)));
            table.add_column(["POOL"].into_iter().chain(names));
        }
        console.print_table(&table)?;
    }
    Ok(())
}

pub(crate) async fn run_who_has(
    WhoHasArgs { what }: WhoHasArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = WhoHas { what: what.clone() };
    let holders = console.with_progress("querying the nodes", client.call(&request)).await?;
    if holders.is_empty() {
        let error = ApiError::new(ErrorCode::NotFound, format!("no node or guest matches {what}"));
        return Err(error
            .hint("`peerage tree` reports engines and nodes whose guests are not known")
            .into());
    }
    if console.wants_json() {
        return console.print_json(&holders);
    }

    let mut nodes = Table::new(&[]);
    for holder in holders.iter().filter(|holder| holder.guest.is_none()) {
        nodes.add_row(["the node", &holder.node]);
    }
    console.print_table(&nodes)?;
    let guests: Vec<&Guest> = holders.iter().filter_map(|holder| holder.guest.as_ref()).collect();
    if guests.is_empty() { Ok(()) } else { console.print_table(&guests_table(guests)) }
}
