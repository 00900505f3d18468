//! `peerage links --interfaces`, which shows the network interfaces of a host.

use peerage_api::cluster::node::GetStatus;
use peerage_api::network::{LinkState, ListInterfaces};

use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

pub(super) async fn print_interfaces(
    node: Option<String>,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let node = match node {
        Some(node) => node,
        None => client.call(&GetStatus {}).await?.node.id,
    };
    let request = ListInterfaces { node };
    let interfaces = console.with_progress("querying the node", client.call(&request)).await?;
    if console.wants_json() {
        return console.print_json(&interfaces);
    }
    let mut table = Table::new(&[
        "NAME",
        "TYPE",
        "LINK",
        "MTU",
        "PORT OF",
        "GUESTS",
        "MANAGED BY",
        "ADDRESSES",
    ]);
    for interface in &interfaces {
        let state = match interface.state {
            LinkState::Up => "up",
            LinkState::NoCarrier => "no carrier",
            LinkState::Down => "down",
        };
        let addresses = interface.addresses.join(" ");
        table.add_row([
            interface.name.as_str(),
            interface.kind.as_deref().unwrap_or("card"),
            state,
            &interface.mtu.to_string(),
            or_unknown(interface.master.as_deref()),
            &interface.guest_ports.to_string(),
            if interface.managed { "peerage" } else { "the host" },
            or_unknown(Some(&addresses)),
        ]);
    }
    console.print_table(&table)
}
