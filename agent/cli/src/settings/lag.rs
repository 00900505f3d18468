//! The `settings lag` command, which lists the nodes whose settings are not yet in sync with this
//! node's.

use peerage_api::HumanDuration;
use peerage_api::cluster::members::{Lag, ListLag};

use super::{CliResult, Client, Console};
use crate::output::table::Table;
use crate::output::text::{UNKNOWN, abbreviate_id, format_count, or_unknown};

/// Maximum number of lagging members named in the progress line.
const NAMED_MAX: usize = 3;

pub(super) async fn print_replication_lag(client: &Client, console: &mut Console) -> CliResult {
    let members = console.with_progress("querying the agent", client.call(&ListLag {})).await?;
    if console.wants_json() {
        return console.print_json(&members);
    }
    let mut table = Table::new(&["NAME", "SETTINGS", "BEHIND", "SINCE", "REPORTED", "REASON"]);
    for member in &members {
        let Lag { name, digest, in_sync, age_s, since, message, .. } = member;
        let settings = match (in_sync, digest) {
            (true, _) => "the same".to_owned(),
            (false, Some(digest)) => format!("other settings ({})", abbreviate_id(digest)),
            (false, None) => UNKNOWN.to_owned(),
        };
        let behind =
            member.behind.map_or(UNKNOWN.to_owned(), |behind| format_count(behind, "change"));
        let reported = age_s.map_or(UNKNOWN.to_owned(), |age_s| {
            format!("{} ago", HumanDuration::from_secs_f64(age_s).to_compact())
        });
        table.add_row([
            name.as_str(),
            &settings,
            &behind,
            or_unknown(since.as_deref()),
            &reported,
            or_unknown(message.as_deref()),
        ]);
    }
    console.print_table(&table)?;
    match members.iter().filter(|member| !member.in_sync).count() {
        0 => console.print_info("all nodes are in sync"),
        behind => console.print_info(format_args!(
            "{behind} of {} nodes are not in sync yet; they catch up automatically",
            members.len()
        )),
    }
    Ok(())
}

/// Awaits a write and shows its replication progress.
pub(super) async fn with_replication_progress<T>(
    write: impl Future<Output = T>,
    client: &Client,
    console: &mut Console,
) -> T {
    let progress = async || Some(progress_text(&client.call(&ListLag {}).await.ok()?));
    console.with_progress_detail("waiting for the nodes", progress, write).await
}

/// Describes how many members are in sync with this node, and names those that are not.
fn progress_text(members: &[Lag]) -> String {
    let lagging = Vec::from_iter(members.iter().filter(|member| !member.in_sync));
    let names = lagging.iter().take(NAMED_MAX).map(|member| match &member.message {
        Some(why) => format!("{} ({why})", member.name),
        None => member.name.clone(),
    });
    let named = Vec::from_iter(names).join(", ");
    let late = lagging.len();
    let there = members.len() - late;
    let of = members.len();
    match late {
        0 => format!("on {there} of {of}"),
        1..=NAMED_MAX => format!("on {there} of {of}, not yet on {named}"),
        _ => format!("on {there} of {of}, not yet on {named} and {} more", late - NAMED_MAX),
    }
}
