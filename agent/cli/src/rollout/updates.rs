//! The `peerage updates` command.

use clap::Args;
use peerage_api::HumanDuration;
use peerage_api::rollout::updates::{GetUpdates, ListUpdates, NodeUpdates, list_removals};

use crate::completion::node_completer;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

#[derive(Debug, Args)]
pub struct UpdatesArgs {
    /// List the packages of this node
    #[arg(value_name = "NODE", add = node_completer())]
    node: Option<String>,
}

pub(crate) async fn print_updates(
    args: UpdatesArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let Some(node) = args.node else {
        let nodes = console
            .with_progress("querying the nodes", client.call(&ListUpdates::default()))
            .await?;
        return match console.wants_json() {
            true => console.print_json(&nodes),
            false => console.print_table(&summary_table(&nodes)),
        };
    };
    crate::habits::hint_if_verb(&node, "the name of a node", "updates", console);
    let request = GetUpdates { node, ..GetUpdates::default() };
    let updates = console.with_progress("querying the node", client.call(&request)).await?;
    if console.wants_json() {
        return console.print_json(&updates);
    }
    console.print_table(&summary_table(std::slice::from_ref(&updates)))?;
    let removals = updates.removals.unwrap_or_default();
    if updates.packages.is_empty() && removals.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(&["PACKAGE", "INSTALLED", "AVAILABLE", "ORIGIN"]);
    for package in &updates.packages {
        table.add_row([
            &package.name,
            or_unknown(package.installed.as_deref()),
            &package.available,
            &package.origin,
        ]);
    }
    for package in &removals {
        let fate = package
            .replaced_by
            .as_ref()
            .map_or("removed".to_owned(), |new| format!("replaced by {new}"));
        table.add_row([&package.name, or_unknown(package.installed.as_deref()), &fate, ""]);
    }
    console.print_line("")?;
    console.print_table(&table)
}

fn summary_table(nodes: &[NodeUpdates]) -> Table {
    let mut table =
        Table::new(&["NODE", "PEERAGE", "UPDATES", "LISTS AGE", "REBOOT", "COMMANDS", "MESSAGE"]);
    for node in nodes {
        let mut notes = Vec::from_iter(node.message.clone());
        if let Some(removals) = node.removals.as_deref()
            && !removals.is_empty()
        {
            notes.push(format!("an upgrade would remove {}", list_removals(removals)));
        }
        let message = notes.join("; ");
        let cells = [
            Some(node.node.clone()),
            node.version.clone(),
            node.pending.map(|count| count.to_string()),
            node.lists_age_s.map(|age| HumanDuration::ms(age.saturating_mul(1000)).to_string()),
            node.reboot_required
                .map(|is_required| if is_required { "required" } else { "no" }.to_owned()),
            node.commands
                .as_ref()
                .map(|names| if names.is_empty() { "none".to_owned() } else { names.join(",") }),
        ];
        let cells = cells.iter().map(|cell| or_unknown(cell.as_deref()));
        table.add_row(cells.chain([message.as_str()]));
    }
    table
}
