//! The `peerage top` command.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use peerage_api::cluster::members::MemberState;
use peerage_api::guests::statistics::{ListVmStatistics, VmStatistics};
use peerage_api::guests::{Guest, ListGuests};
use peerage_api::monitor::resources::{ListUsage, NodeUsage};
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use serde::Serialize;
use serde_json::{Value, json};

use crate::follow::send_or_retry;
use crate::output::table::Table;
use crate::output::text::{format_size, or_unknown};
use crate::{CliResult, Client, Console};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of guests in the table, so that the nodes stay on the screen.
const GUEST_ROWS_MAX: usize = 20;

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
    let mut usage = Usage::fetch(client).await?;
    loop {
        match (console.wants_json(), args.watch) {
            (true, false) => return console.print_json(&usage.json_rows()),
            (false, false) => return usage.print_tables(console),
            (true, true) => console.print_json_line(&usage.json_rows())?,
            (false, true) => {
                console.clear_screen()?;
                usage.print_tables(console)?;
                console.print_line("")?;
            }
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
        usage = send_or_retry(async || Usage::fetch(client).await, console).await?;
    }
}

/// The nodes and the running guests that the caller may see.
struct Usage {
    nodes: Vec<NodeUsage>,
    /// The busiest first.
    guests: Vec<GuestUsage>,
}

#[derive(Serialize)]
struct GuestUsage {
    #[serde(flatten)]
    guest: Guest,
    statistics: Option<VmStatistics>,
}

impl Usage {
    async fn fetch(client: &Client) -> Result<Self, ApiError> {
        let requests =
            (ListUsage { live: true }, ListGuests::default(), ListVmStatistics::default());
        let (nodes, guests, statistics) = tokio::join!(
            client.call(&requests.0),
            client.call(&requests.1),
            client.call(&requests.2)
        );
        // A user may see only nodes, or only guests.
        let (nodes, mut guests) = match (nodes, guests) {
            (Ok(nodes), Err(error)) if error.code == ErrorCode::Forbidden => (nodes, Vec::new()),
            (Err(error), Ok(guests)) if error.code == ErrorCode::Forbidden => (Vec::new(), guests),
            (nodes, guests) => (nodes?, guests?),
        };
        // An agent of 0.4 has no statistics, which then show as unknown.
        let mut by_guest = BTreeMap::new();
        for vm in statistics.unwrap_or_default() {
            by_guest.insert((vm.node_id.clone(), vm.uuid.to_string()), vm);
        }

        // The last known guests of a node that does not answer have no current load.
        guests.retain(|guest| !guest.state.is_off() && guest.age_s.is_none());
        guests
            .sort_by(|a, b| b.cpu_percent.unwrap_or(0.0).total_cmp(&a.cpu_percent.unwrap_or(0.0)));
        let guests = guests.into_iter().map(|guest| GuestUsage {
            statistics: by_guest.remove(&(guest.node_id.clone(), guest.key.clone())),
            guest,
        });
        Ok(Self { nodes, guests: guests.collect() })
    }

    /// Returns one object for each node. One of which only guests are visible has no figures.
    fn json_rows(&self) -> Vec<Value> {
        let mut guests_by_node: BTreeMap<&str, Vec<&GuestUsage>> = BTreeMap::new();
        for usage in &self.guests {
            guests_by_node.entry(&usage.guest.node).or_default().push(usage);
        }
        let mut rows = Vec::new();
        for node in &self.nodes {
            let guests = guests_by_node.remove(node.node.as_str()).unwrap_or_default();
            rows.push(json_row(&node.node, Some(node), &guests));
        }
        rows.extend(guests_by_node.iter().map(|(name, guests)| json_row(name, None, guests)));
        rows
    }

    fn print_tables(&self, console: &mut Console) -> CliResult {
        if !self.nodes.is_empty() {
            console.print_table(&usage_table(&self.nodes))?;
        }
        if self.guests.is_empty() {
            if self.nodes.is_empty() {
                console.print_info("no guest is running");
            }
            return Ok(());
        }
        if !self.nodes.is_empty() {
            console.print_line("")?;
        }
        console.print_table(&guests_table(&self.guests))?;
        if self.guests.len() > GUEST_ROWS_MAX {
            console.print_info(format_args!(
                "these are the busiest of {} running guests: --json has all",
                self.guests.len()
            ));
        }
        Ok(())
    }
}

fn json_row(name: &str, node: Option<&NodeUsage>, guests: &[&GuestUsage]) -> Value {
    let [cpu, used, total] = ["cpu", "memory_used", "memory_total"]
        .map(|figure| node.and_then(|node| node.figures.get(figure).copied()));
    let disks = node.into_iter().flat_map(|node| &node.disks);
    json!({
        "node": name,
        "cpu": cpu,
        "memory_used": used.map(|bytes| bytes as u64),
        "memory_total": total.map(|bytes| bytes as u64),
        "disks": Vec::from_iter(disks.map(|disk| json!({"mount": disk.mount, "used": disk.used, "total": disk.total}))),
        "age_s": node.and_then(|node| node.age_s),
        "guests": guests,
    })
}

fn guests_table(guests: &[GuestUsage]) -> Table {
    let headings =
        ["GUEST", "KIND", "CPU", "MEMORY", "DISK READ", "DISK WRITE", "NET IN", "NET OUT"];
    let mut table = Table::new(&headings);
    for GuestUsage { guest, statistics } in guests.iter().take(GUEST_ROWS_MAX) {
        let statistics = statistics.as_ref();
        let memory = match statistics.and_then(|vm| Some((vm.memory_used_bytes?, vm.memory_bytes)))
        {
            Some((used, total)) => Some(format!("{} of {}", format_size(used), format_size(total))),
            None => guest.memory_bytes.map(format_size),
        };
        let rates = statistics.and_then(|vm| vm.rates);
        let cells = [
            Some(format!("{}/{}", guest.node, guest.name)),
            Some(guest.kind.as_str().to_owned()),
            guest.cpu_percent.map(|percent| format!("{percent:.1}%")),
            memory,
            rates.map(|rates| format_rate(rates.disk_read)),
            rates.map(|rates| format_rate(rates.disk_write)),
            rates.map(|rates| format_rate(rates.net_in)),
            rates.map(|rates| format_rate(rates.net_out)),
        ];
        table.add_row(cells.iter().map(|cell| or_unknown(cell.as_deref())));
    }
    table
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
            net_in.map(format_rate),
            net_out.map(format_rate),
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

fn format_rate(bytes_per_second: f64) -> String {
    format!("{}/s", format_size(bytes_per_second as u64))
}

fn format_percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

fn format_seconds(seconds: u64) -> String {
    HumanDuration::ms(seconds.saturating_mul(1000)).to_string()
}
