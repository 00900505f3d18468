//! The `peerage events` command, which prints the event log.

use clap::Args;
use peerage_api::events::{Event, FollowEvents};

use super::follow::{GapArgs, follow, print_all};
use super::text::{one_line, or_unknown};
use super::{CliResult, Client, Console};

/// Show the event log.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep printing new events
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    gaps: GapArgs,
}

pub(super) async fn events(args: EventsArgs, client: &Client, console: &mut Console) -> CliResult {
    let print = |event: &Event, console: &mut Console| match console.wants_json() {
        true => console.json_line(event),
        false => console.line(&line(event)),
    };
    if !args.follow {
        let mut items =
            client.follow(&FollowEvents { follow: false, ..FollowEvents::default() }).await?;
        return print_all(&mut items, &print, &args.gaps, console).await;
    }
    let from = |last_event_id| FollowEvents { last_event_id, ..FollowEvents::default() };
    follow(from, print, &args.gaps, client, console).await
}

fn line(event: &Event) -> String {
    let node = or_unknown(event.node.as_deref());
    one_line(&format!("{}  {}  {node}  {}", event.at, event.kind, event.message))
}
