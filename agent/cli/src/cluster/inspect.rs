//! `peerage invite inspect`: shows the contents of Join Information.

use clap::Args;
use peerage_api::cluster::invites::{Inspect, Inspection};

use super::token::read_token;
use crate::output::table::Table;
use crate::output::text::abbreviate_id;
use crate::{CliResult, Client, Console};

/// Show the contents of Join Information without using it.
#[derive(Debug, Args)]
pub(crate) struct InspectArgs {
    /// The Join Information; - reads it from stdin; if omitted, you are prompted for it
    token: Option<String>,
}

pub(super) async fn inspect_join_information(
    args: InspectArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let token = read_token(args.token.as_deref(), None, console)?;
    let inspection = client.call(&Inspect { token }).await?;
    if console.wants_json() {
        return console.print_json(&inspection);
    }
    console.print_table(&inspection_table(&inspection))
}

/// Renders the contents of Join Information as a table.
pub(super) fn inspection_table(inspection: &Inspection) -> Table {
    let datacenter = &inspection.datacenter;
    let mut table = Table::default();
    table.add_row(["Cluster", &format!("{} ({})", datacenter.name, datacenter.id)]);
    table.add_row(["Issuer", &inspection.issuer]);
    for (number, seed) in inspection.seeds.iter().enumerate() {
        let heading = if number == 0 { "Seeds" } else { "" };
        table.add_row([
            heading,
            &format!("{}  {}", abbreviate_id(&seed.id), seed.addresses.join(" ")),
        ]);
    }
    table.add_row(["Expires", &inspection.expires]);
    let uses = inspection.uses.map_or("any number".to_owned(), |uses| uses.to_string());
    let strict = if inspection.strict { ", and only while the issuing node is online" } else { "" };
    table.add_row(["Admits", &format!("{uses}{strict}")]);
    table.add_row(["Names", inspection.node_name.as_deref().unwrap_or("any")]);
    table.add_row(["Secret", if inspection.secret { "inside" } else { "a separate password" }]);
    let usable = match (&inspection.message, inspection.valid) {
        (None, true) => "yes, as far as this node can check",
        (None, false) => "no",
        (Some(message), _) => message,
    };
    table.add_row(["Usable", usable]);
    table
}
