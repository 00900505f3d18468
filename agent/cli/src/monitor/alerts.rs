//! `peerage node alerts` and `peerage node ack`.

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::monitor::alerts::{AcknowledgeAlert, Alert, ListAlerts};

use crate::completion::node_completer;
use crate::output::table::Table;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct AlertsArgs {
    /// The node [default: this one]
    #[arg(value_name = "NODE", add = node_completer())]
    name: Option<String>,
}

#[derive(Debug, Args)]
pub struct AckArgs {
    /// The node's name, id or id prefix
    #[arg(value_name = "NODE", add = node_completer())]
    name: String,
    /// The alert's ID, or the device, pool, mount point or storage that it is about
    alert: String,
    /// Withdraw the acknowledgement
    #[arg(long)]
    undo: bool,
}

pub(crate) async fn list_alerts(
    args: AlertsArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let node = match args.name {
        Some(name) => name,
        None => client.call(&GetStatus {}).await?.node.id,
    };
    print_alerts(&client.call(&ListAlerts { node }).await?, console)
}

pub(crate) async fn acknowledge_alert(
    args: AckArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let AckArgs { name: node, alert, undo } = args;
    print_alerts(&client.call(&AcknowledgeAlert { node, alert, undo }).await?, console)
}

fn print_alerts(alerts: &[Alert], console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(&alerts);
    }
    if alerts.is_empty() {
        console.print_info("the node has no alerts");
        return Ok(());
    }
    let mut table = Table::new(&["ID", "LEVEL", "STATE", "MESSAGE"]);
    for alert in alerts {
        table.add_row([&alert.id, alert.level.as_str(), alert.state.as_str(), &alert.message]);
    }
    console.print_table(&table)?;
    if alerts.iter().any(|alert| !alert.observed) {
        console.print_info(
            "an alert without current data stays until you dismiss it with `peerage node ack`",
        );
    }
    Ok(())
}
