//! `peerage network forward`, which publishes a guest's port on a node.

use std::num::NonZeroU16;

use clap::Subcommand;
use peerage_api::forwards::{
    AddPortForward, ListPortForwards, RemovePortForward, Transport, parse_node_port,
};

use super::print_change;
use crate::completion::node_completer;
use crate::guests::selector::to_name_or_uuid;
use crate::output::table::Table;
use crate::output::text::UNKNOWN;
use crate::settings::objects::{NETWORK, ObjectCommand, run_object_command};
use crate::{CliResult, Client, Console};

#[derive(Debug, Subcommand)]
pub enum NetworkCommand {
    #[command(flatten)]
    Object(ObjectCommand),
    /// Publish the ports of guests behind NAT on a node
    #[command(subcommand)]
    Forward(ForwardCommand),
}

#[derive(Debug, Subcommand)]
pub enum ForwardCommand {
    /// List the port forwards of all nodes
    List,
    /// Publish a guest's port on all IPv4 addresses of a node
    Add {
        /// The node
        #[arg(add = node_completer())]
        node: String,
        /// The node's port, such as tcp/8080
        #[arg(value_parser = parse_node_port)]
        port: (Transport, NonZeroU16),
        /// The guest and its port, such as web:80 [default port: the same]
        #[arg(value_name = "GUEST:PORT", value_parser = parse_destination)]
        destination: (String, Option<NonZeroU16>),
    },
    /// Remove a port forward
    Remove {
        /// The node
        #[arg(add = node_completer())]
        node: String,
        /// The node's port, such as tcp/8080
        #[arg(value_parser = parse_node_port)]
        port: (Transport, NonZeroU16),
    },
}

fn parse_destination(text: &str) -> Result<(String, Option<NonZeroU16>), &'static str> {
    let Some((guest, port)) = text.rsplit_once(':') else { return Ok((text.to_owned(), None)) };
    Ok((guest.to_owned(), Some(port.parse().map_err(|_| "the port must be from 1 to 65535")?)))
}

pub(crate) async fn run_network_command(
    command: NetworkCommand,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let change = match command {
        NetworkCommand::Object(command) => {
            return run_object_command(NETWORK, command, client, console).await;
        }
        NetworkCommand::Forward(ForwardCommand::List) => {
            return list_forwards(client, console).await;
        }
        NetworkCommand::Forward(ForwardCommand::Add {
            node,
            port: (protocol, port),
            destination,
        }) => {
            let (guest, guest_port) = destination;
            let guest = to_name_or_uuid(&guest, client).await?;
            let guest_port = guest_port.unwrap_or(port);
            client.call(&AddPortForward { node, protocol, port, guest, guest_port }).await?
        }
        NetworkCommand::Forward(ForwardCommand::Remove { node, port: (protocol, port) }) => {
            client.call(&RemovePortForward { node, protocol, port: port.get() }).await?
        }
    };
    print_change(&change, console)
}

async fn list_forwards(client: &Client, console: &mut Console) -> CliResult {
    let forwards = client.call(&ListPortForwards {}).await?;
    if console.wants_json() {
        return console.print_json(&forwards);
    }
    if forwards.is_empty() {
        console.print_info("there are no port forwards: `peerage network forward add` adds one");
        return Ok(());
    }
    let mut table = Table::new(&["NODE", "PORT", "GUEST", "ADDRESS", "STATE"]);
    for forward in forwards {
        let problem = forward.problem.map(|problem| format!(": {problem}")).unwrap_or_default();
        table.add_row([
            forward.node,
            format!("{}/{}", forward.protocol, forward.port),
            format!("{}:{}", forward.guest, forward.guest_port),
            forward.address.map_or(UNKNOWN.to_owned(), |address| address.to_string()),
            format!("{}{problem}", forward.state.as_str()),
        ]);
    }
    console.print_table(&table)
}
