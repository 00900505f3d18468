//! The `peerage top` command.

use std::time::Duration;

use clap::Args;
use peerage_api::HumanDuration;
use peerage_api::cluster::members::MemberState;
use peerage_api::monitor::resources::{ListUsage, NodeUsage};
use serde_json::{Value, json};

use crate::follow::send_or_retry;
use crate::output::table::Table;
use crate::output::text::{format_size, or_unknown};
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
    let request = ListUsage { live: true };
    let mut nodes = client.call(&request).await?;
    loop {
        let rows = Vec::from_iter(nodes.iter().map(json_row));
        match (console.wants_json(), args.watch) {
            (true, false) => return console.print_json(&rows),
            (false, false) => return console.print_table(&usage_table(&nodes)),
            (true, true) => console.print_json_line(&rows)?,
            (false, true) => {
                console.clear_screen()?;
                console.print_table(&usage_table(&nodes))?;
                console.print_line("")?;
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
        nodes = send_or_retry(async || client.call(&request).await, console).await?;
    }
}

fn json_row(node: &NodeUsage) -> Value {
    json!({
        "node": node.node,
        "cpu": node.figures.get("cpu"),
        "memory_used": node.figures.get("memory_used").map(|bytes| *bytes as u64),
        "memory_total": node.figures.get("memory_total").map(|bytes| *bytes as u64),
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
    for node in nodes {
        let [cpu, iowait, load, used, total, net_in, net_out] =
            ["cpu", "iowait", "load", "memory_used", "memory_total", "net_in", "net_out"]
                .map(|name| node.figures.get(name).copied());
        let fullest = node.disks.iter().max_by(|a, b| a.share().total_cmp(&b.share()));
        let age = node.age_s.map_or("no data".to_owned(), format_seconds);
        let cells = [
            Some(node.node.clone()),
            cpu.map(format_percent),
            iowait.map(format_percent),
            load.map(|load| format!("{load:.2}")),
            used.zip(total).map(|(used, total)| {
                format!("{} of {}", format_size(used as u64), format_size(total as u64))
            }),
            fullest.map(|disk| format!("{} {}", format_percent(disk.share()), disk.mount)),
            net_in.map(|rate| format!("{}/s", format_size(rate as u64))),
            net_out.map(|rate| format!("{}/s", format_size(rate as u64))),
            node.uptime_s.map(format_seconds),
            Some(if node.state == MemberState::Alive {
                age
            } else {
                format!("{age} ({})", node.state)
            }),
        ];
        table.add_row(cells.iter().map(|cell| or_unknown(cell.as_deref())));
    }
    table
}

fn format_percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

fn format_seconds(seconds: u64) -> String {
    HumanDuration::ms(seconds.saturating_mul(1000)).to_string()
}
