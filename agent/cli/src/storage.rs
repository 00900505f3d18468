//! The `peerage storage` commands.

use peerage_api::ByteSize;
use peerage_api::storage::ListStorage;

use super::settings::objects::{ObjectCommand, STORAGE, run_object_command};
use super::{CliResult, Client, Console};
use crate::output::table::Table;
use crate::output::text::or_unknown;

pub(super) async fn run_storage_command(
    command: ObjectCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    if !matches!(command, ObjectCommand::List) {
        return run_object_command(STORAGE, command, client, console).await;
    }
    let storages =
        console.with_progress("querying the nodes", client.call(&ListStorage {})).await?;
    if console.wants_json() {
        return console.print_json(&storages);
    }
    if storages.is_empty() {
        console.print_info(format_args!(
            "no storages: `peerage storage add --help` shows how to add one"
        ));
        return Ok(());
    }
    let size = |bytes: Option<u64>| {
        bytes.map(|bytes| ByteSize(bytes).to_binary_units().replace('\u{a0}', " "))
    };
    let mut table = Table::new(&["ID", "TYPE", "NODE", "STATE", "TOTAL", "USED", "REASON"]);
    for storage in &storages {
        for on in &storage.nodes {
            table.add_row([
                storage.id.as_str(),
                &storage.type_name,
                &on.node,
                on.state.as_str(),
                or_unknown(size(on.total).as_deref()),
                or_unknown(size(on.used).as_deref()),
                on.reason.as_deref().unwrap_or_default(),
            ]);
        }
    }
    console.print_table(&table)
}
