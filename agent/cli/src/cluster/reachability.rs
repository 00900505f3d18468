//! The `peerage node reachability` command, which shows which nodes can reach each other.

use std::num::NonZeroU32;

use clap::Args;
use peerage_api::cluster::links::{ListReach, Reach, Reached};
use peerage_api::cluster::members::MemberState;

use crate::output::table::Table;
use crate::output::text::UNKNOWN;
use crate::{CliResult, Client, Console};

/// Show which nodes reach each other.
#[derive(Debug, Args)]
pub struct ReachabilityArgs {
    /// List only the nodes that come after this name, to page through a large cluster
    #[arg(long, value_name = "NAME")]
    after: Option<String>,
    /// The number of nodes to query, at most 48
    #[arg(long, value_name = "N", default_value = "16")]
    limit: NonZeroU32,
    /// Before reporting, open connections between nodes that are not yet connected to each other
    #[arg(long)]
    measure: bool,
}

pub(crate) async fn print_reachability(
    args: ReachabilityArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let request = ListReach { after: args.after, limit: Some(args.limit), measure: args.measure };
    let rows = console.with_progress("querying the nodes", client.call(&request)).await?;
    if console.wants_json() {
        return console.print_json(&rows);
    }
    console.print_table(&reachability_table(&rows))
}

/// Renders the matrix: each cell shows how the row's node reaches the column's node.
fn reachability_table(rows: &[Reach]) -> Table {
    let mut headings = vec!["FROM"];
    headings.extend(rows.iter().map(|row| row.name.as_str()));
    let mut table = Table::new(&headings);
    for row in rows {
        let cells = rows.iter().map(|column| match row.to.iter().find(|to| to.id == column.id) {
            _ if row.id == column.id => "self".to_owned(),
            Some(to) => format_cell(to),
            None => UNKNOWN.to_owned(),
        });
        table.add_row([row.name.clone()].into_iter().chain(cells));
    }
    table
}

fn format_cell(to: &Reached) -> String {
    match (&to.state, to.rtt_ms) {
        (MemberState::Down, _) => "no".to_owned(),
        (_, Some(rtt_ms)) if to.path == "direct" => format!("{rtt_ms:.1}ms"),
        (MemberState::Alive, _) if to.path == "-" => crate::output::text::NOT_MEASURED.to_owned(),
        _ => to.path.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn matrix_shows_how_each_node_reaches_the_others() {
        let to = |id: &str, state: &str, path: &str, rtt_ms: Option<f64>| json!({"id": id, "state": state, "path": path, "rtt_ms": rtt_ms});
        let rows: Vec<Reach> = serde_json::from_value(json!([
            {"name": "pve-1", "id": "01", "to": [
                to("02", "alive", "direct", Some(0.42)), to("03", "alive", "via pve-2", Some(1.0))]},
            {"name": "pve-2", "id": "02", "to": [to("01", "down", "-", None)]},
            {"name": "pve-3", "id": "03", "to": []},
        ]))
        .unwrap();
        let expected = "\
FROM   pve-1  pve-2  pve-3
pve-1  self   0.4ms  via pve-2
pve-2  no     self   -
pve-3  -      -      self
";
        assert_eq!(reachability_table(&rows).to_string(), expected);
    }
}
