//! The `peerage events` command, which prints the event log.

use clap::Args;
use peerage_api::monitor::events::{Event, FollowEvents};

use crate::follow::{GapArgs, follow_stream, print_stream_items};
use crate::output::text::{or_unknown, to_single_line};
use crate::{CliResult, Client, Console};

/// Show the event log.
#[derive(Debug, Args)]
pub struct EventsArgs {
    /// Keep printing new events
    #[arg(long, short)]
    follow: bool,
    #[command(flatten)]
    gaps: GapArgs,
}

pub(crate) async fn print_events(
    args: EventsArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let print = |event: &Event, console: &mut Console| match console.wants_json() {
        true => console.print_json_line(event),
        false => console.print_line(&format_event(event)),
    };
    if !args.follow {
        let mut items =
            client.follow(&FollowEvents { follow: false, ..FollowEvents::default() }).await?;
        return print_stream_items(&mut items, &print, &args.gaps, console).await;
    }
    let from = |last_event_id| FollowEvents { last_event_id, ..FollowEvents::default() };
    follow_stream(from, print, &args.gaps, client, console).await
}

fn format_event(event: &Event) -> String {
    let node = or_unknown(event.node.as_deref());
    to_single_line(&format!("{}  {}  {node}  {}", event.at, event.kind, event.message))
}
