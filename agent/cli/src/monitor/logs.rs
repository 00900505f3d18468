//! The commands `peerage logs` and `peerage guest logs`.

use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::Guest;
use peerage_api::monitor::logs::{GetAgentLog, GetGuestLog, LINES_MAX, LogPage};
use peerage_api::{ErrorCode, JsonResponse, Operation, Since};

use crate::follow::is_transient;
use crate::output::local_time::TimeArg;
use crate::{CliResult, Client, Console};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// After a page with this many lines, more may be waiting.
const BURST_LINES: usize = 20;

#[derive(Debug, Args)]
pub struct AgentLogArgs {
    /// The node [default: this one]
    #[arg(value_name = "NODE")]
    name: Option<String>,
    #[command(flatten)]
    lines: LogArgs,
}

#[derive(Debug, Args)]
pub struct LogArgs {
    /// Keep printing new lines
    #[arg(long, short)]
    follow: bool,
    /// Print only the last N lines, at most 5000 [default: 100, or all with --since]
    #[arg(long, short = 'n', value_name = "N", value_parser = clap::value_parser!(u32).range(0..=LINES_MAX as i64))]
    tail: Option<u32>,
    /// Print only lines since this time, such as 2h or 2026-01-02T03:04:05Z
    #[arg(long, value_name = "TIME")]
    since: Option<TimeArg>,
}

pub(crate) async fn print_agent_log(
    args: AgentLogArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let node = match args.name {
        Some(name) => name,
        None => client.call(&GetStatus {}).await?.node.id,
    };
    let request = |tail, since, after| GetAgentLog { node: node.clone(), tail, since, after };
    print_log(request, args.lines, client, console).await
}

pub(crate) async fn print_guest_log(
    guest: &Guest,
    args: LogArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = |tail, since, after| GetGuestLog {
        node: guest.node_id.clone(),
        engine: guest.engine,
        key: guest.key.clone(),
        tail,
        since,
        after,
    };
    print_log(request, args, client, console).await
}

/// Prints a log. `request` builds a request from its fields `tail`, `since` and `after`.
async fn print_log<O: Operation<Answer = JsonResponse<LogPage>>>(
    request: impl Fn(Option<u32>, Option<Since>, Option<String>) -> O,
    args: LogArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let since = args.since.map(|since| since.resolve(console));
    let mut page = client.call(&request(args.tail, since, None)).await?;
    let mut is_waiting = false;
    loop {
        if let Some(note) = page.note.take() {
            console.warn(note);
        }
        let is_burst = page.lines.len() >= BURST_LINES;
        for line in page.lines.drain(..) {
            let time = line.time_ms.map(|ms| {
                humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(ms)).to_string()
            });
            match (console.wants_json(), time) {
                (true, time) => console
                    .print_json_line(&serde_json::json!({"time": time, "text": line.text}))?,
                (false, Some(time)) => console.print_line(&format!("{time} {}", line.text))?,
                (false, None) => console.print_line(&line.text)?,
            }
        }
        if !args.follow {
            return Ok(());
        }
        if !is_burst {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // Once there is a cursor, it takes the place of `--since`.
        let since = if page.cursor.is_some() { None } else { since };
        match client.call(&request(Some(LINES_MAX as u32), since, page.cursor.clone())).await {
            Ok(next) => {
                page = next;
                is_waiting = false;
            }
            Err(error) if is_transient(&error) || error.code == ErrorCode::NodeUnreachable => {
                if !is_waiting {
                    console.warn(format_args!("{}; still trying", error.message));
                }
                is_waiting = true;
            }
            Err(error) => return Err(error.into()),
        }
    }
}
