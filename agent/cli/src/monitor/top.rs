//! The `peerage top` command.

use std::time::Duration;

use clap::Args;
use peerage_api::cluster::members::MemberState;
use peerage_api::monitor::resources::{ListUsage, NodeUsage};
use peerage_api::{ByteSize, HumanDuration};
use serde_json::{Value, json};

use crate::follow::{is_transient, retry_while_unavailable};
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct TopArgs {
    /// Print the values again every two seconds
    #[arg(long = "follow", short = 'f')]
    watch: bool,
}

pub(crate) async fn print_usage(
    args: TopArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let fetch = async || client.call(&ListUsage { live: true }).await;
    let mut nodes = fetch().await?;
    loop {
        let rows = || Vec::from_iter(nodes.iter().map(json_row));
        match (console.wants_json(), args.watch) {
            (true, false) => return console.print_json(&rows()),
            (false, false) => return console.print_table(&usage_table(&nodes)),
            (true, true) => console.print_json_line(&rows())?,
            (false, true) => {
                console.clear_screen()?;
                console.print_table(&usage_table(&nodes))?;
                console.print_line("")?;
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
        nodes = match fetch().await {
            Err(error) if is_transient(&error) => retry_while_unavailable(fetch, console).await?,
            answer => answer?,
        };
    }
}

fn json_row(node: &NodeUsage) -> Value {
    let bytes = |name: &str| node.figures.get(name).map(|bytes| *bytes as u64);
    json!({
        "node": node.node,
        "cpu": node.figures.get("cpu"),
        "memory_used": bytes("memory_used"),
        "memory_total": bytes("memory_total"),
        "disks": Vec::from_iter(node.disks.iter().map(|disk| json!({"mount": disk.mount, "used": disk.used, "total": disk.total}))),
        "age_s": node.age_s,
    })
}

fn usage_table(nodes: &[NodeUsage]) -> Table {
    let mut table = Table::new(&[
        "NODE",
        "CPU",
        "IOWAIT",
        "LOAD",
        "MEMORY",
        "FULLEST DISK",
        "NET IN",
        "NET OUT",
        "UPTIME",
        "AGE",
    ]);
    let size = |bytes: f64| ByteSize(bytes as u64).to_binary_units().replace('\u{a0}', " ");
    let percent = |share: f64| format!("{:.0}%", share * 100.0);
    let duration = |seconds: u64| HumanDuration::ms(seconds.saturating_mul(1000)).to_string();
    for node in nodes {
        let figure = |name: &str| node.figures.get(name).copied();
        let fullest = node.disks.iter().max_by(|a, b| a.share().total_cmp(&b.share()));
        let age = node.age_s.map_or("no data".to_owned(), duration);
        let cells = [
            Some(node.node.clone()),
            figure("cpu").map(percent),
            figure("iowait").map(percent),
            figure("load").map(|load| format!("{load:.2}")),
            figure("memory_used")
                .zip(figure("memory_total"))
                .map(|(used, total)| format!("{} of {}", size(used), size(total))),
            fullest.map(|disk| format!("{} {}", percent(disk.share()), disk.mount)),
            figure("net_in").map(|rate| format!("{}/s", size(rate))),
            figure("net_out").map(|rate| format!("{}/s", size(rate))),
            node.uptime_s.map(duration),
            Some(if node.state == MemberState::Alive {
                age
            } else {
                format!("{age} ({})", node.state)
            }),
        ];
        table.add_row(cells.iter().map(|cell| crate::output::text::or_unknown(cell.as_deref())));
    }
    table
}
