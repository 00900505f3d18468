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
    if !args.follow {
        let mut items =
            client.follow(&FollowEvents { follow: false, ..FollowEvents::default() }).await?;
        return print_stream_items(&mut items, &print_event, &args.gaps, console).await;
    }
    let request = |last_event_id| FollowEvents { last_event_id, ..FollowEvents::default() };
    follow_stream(request, print_event, &args.gaps, client, console).await
}

fn print_event(event: &Event, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json_line(event)
    } else {
        console.print_line(&format_event(event))
    }
}

fn format_event(event: &Event) -> String {
    let node = or_unknown(event.node.as_deref());
    to_single_line(&format!("{}  {}  {node}  {}", event.at, event.kind, event.message))
}
