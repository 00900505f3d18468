//! The `peerage storage` commands.

use peerage_api::storage::ListStorage;

use super::settings::objects::{ObjectCommand, STORAGE, run_object_command};
use super::{CliResult, Client, Console};
use crate::output::table::Table;
use crate::output::text::{format_size, or_unknown};

pub(super) async fn run_storage_command(
    command: ObjectCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if !matches!(command, ObjectCommand::List) {
        return run_object_command(STORAGE, command, client, console).await;
    }
    let storages =
        console.with_progress("querying the nodes", client.call(&ListStorage::default())).await?;
    if console.wants_json() {
        return console.print_json(&storages);
    }
    if storages.is_empty() {
        console.print_info(format_args!(
            "no storages: `peerage storage add --help` shows how to add one"
        ));
        return Ok(());
    }

    let mut table = Table::new(&["ID", "TYPE", "NODE", "STATE", "TOTAL", "USED", "REASON"]);
    for storage in &storages {
        for on in &storage.nodes {
            table.add_row([
                storage.id.as_str(),
                &storage.type_name,
                &on.node,
                on.state.as_str(),
                or_unknown(on.total.map(format_size).as_deref()),
                or_unknown(on.used.map(format_size).as_deref()),
                on.reason.as_deref().unwrap_or_default(),
            ]);
        }
    }
    console.print_table(&table)
}
