//! The `peerage settings watch` command, which prints settings changes as they happen.

use clap::Args;
use peerage_api::monitor::events::{WatchSettings, WatchedChange};

use super::super::follow::{GapArgs, follow_stream};
use super::{CliResult, Client, Console};
use crate::output::text::{describe_change, to_single_line};

/// Print changes as they happen.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Only documents whose path starts with this string: g for g1 and gateway/lan, storage/ for
    /// all below storage
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    #[command(flatten)]
    gaps: GapArgs,
}

pub(super) async fn watch_settings(
    args: WatchArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let from = |last_event_id| WatchSettings {
        prefix: args.prefix.clone(),
        last_event_id,
        ..WatchSettings::default()
    };
    follow_stream(from, print_change, &args.gaps, client, console).await
}

fn print_change(item: &WatchedChange, console: &mut Console) -> CliResult {
    if console.wants_json() {
        console.print_json_line(item)
    } else {
        console.print_line(&format_change(item))
    }
}

fn format_change(item: &WatchedChange) -> String {
    let done = describe_change(&item.set, &item.unset, item.removed);
    to_single_line(&format!("{}  {done}  (by {} on {})", item.path, item.actor, item.writer))
}
