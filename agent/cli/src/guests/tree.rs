//! The `peerage tree` command, which prints the nodes and their guests as a tree.

use clap::Args;
use peerage_api::cluster::node::GetStatus;
use peerage_api::guests::{Branch, GetTree, Guest};

use super::rows::{format_state, print_inventory_problems};
use super::selector::list_filter;
use crate::output::table::Table;
use crate::output::text::{format_count, to_single_line};
use crate::{CliResult, Client, Console};

/// Show the Data Center with its nodes and their guests.
#[derive(Debug, Args)]
pub struct TreeArgs {
    /// A filter: part of a name, or terms such as tag:prod state:running name:web-*
    target: Vec<String>,
}

pub(crate) async fn print_tree(
    args: TreeArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = GetTree { target: list_filter(&args.target, client).await, bare: false };
    let branches = console.with_progress("querying the nodes", client.call(&request)).await?;
    if console.wants_json() {
        print_inventory_problems(&branches, console);
        return console.print_json(&branches);
    }
    // Fall back to a generic title on error: a user who is allowed to view a guest might not be
    // allowed to read this node's status.
    let name = match client.call(&GetStatus {}).await {
        Ok(status) => {
            status.datacenter.map_or("(standalone)".to_owned(), |datacenter| datacenter.name)
        }
        Err(_) => "Data Center".to_owned(),
    };
    let guest_count = branches.iter().map(|branch| branch.guests.len() as u64).sum();
    console.print_line(&format!(
        "{}: {}, {}",
        to_single_line(&name),
        format_count(branches.len() as u64, "node"),
        format_count(guest_count, "guest")
    ))?;

    // A node that is itself a listed guest is drawn below that guest.
    let mut roots = Vec::from_iter(&branches);
    roots.retain(|branch| {
        let mut guests = branches.iter().flat_map(|other| &other.guests);
        let is_nested = branch.host.is_some()
            && guests.any(|guest| guest.member.as_ref() == Some(&branch.name));
        !is_nested
    });
    let mut printer = TreePrinter { branches: &branches, table: Table::new(&[]) };
    for (index, branch) in roots.iter().enumerate() {
        printer.add_node(branch, "", index + 1 == roots.len());
    }
    console.print_table(&printer.table)?;
    print_inventory_problems(&branches, console);
    Ok(())
}

struct TreePrinter<'b> {
    branches: &'b [Branch],
    table: Table,
}

impl TreePrinter<'_> {
    fn add_node(&mut self, branch: &Branch, prefix: &str, is_last: bool) {
        let state = match &branch.maintenance {
            Some(maintenance) => {
                format!("{}, in maintenance ({})", branch.state, maintenance.phase.as_str())
            }
            None => branch.state.to_string(),
        };
        let child_prefix =
            self.add_row(prefix, is_last, [&branch.name, "node", &state, &branch.tags.join(",")]);
        for (index, guest) in branch.guests.iter().enumerate() {
            self.add_guest(guest, &child_prefix, index + 1 == branch.guests.len());
        }
    }

    fn add_guest(&mut self, guest: &Guest, prefix: &str, is_last: bool) {
        let kind = format!("{} {}", guest.engine, guest.kind.as_str());
        let cells = [&*guest.name, &kind, &format_state(guest), &guest.tags.join(",")];
        let child_prefix = self.add_row(prefix, is_last, cells);
        if let Some(nested_node) =
            self.branches.iter().find(|branch| Some(&branch.name) == guest.member.as_ref())
        {
            let is_only_child = true;
            self.add_node(nested_node, &child_prefix, is_only_child);
        }
    }

    /// Adds a row, and returns the prefix for its children.
    fn add_row(
        &mut self,
        prefix: &str,
        is_last: bool,
        [name, kind, state, tags]: [&str; 4],
    ) -> String {
        let (twig, indent) = if is_last { ("└─ ", "   ") } else { ("├─ ", "│  ") };
        self.table.add_row([&format!("{prefix}{twig}{name}"), kind, state, tags]);
        format!("{prefix}{indent}")
    }
}
