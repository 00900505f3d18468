//! The `peerage links` command, which shows and sets the addresses (links) at which nodes are
//! reached.

use clap::{Args, Subcommand};
use peerage_api::Span;
use peerage_api::cluster::links::{
    ConfirmLinks, GetLinks, GetNodeLinks, Links, OwnLink, PeerLinks, RequestedLink, ResetLinks,
    SetLinks,
};
use peerage_api::cluster::members::MemberState;

use crate::output::table::Table;
use crate::output::text::{UNKNOWN, or_unknown};
use crate::{CliResult, Client, Console};

/// Show or set the addresses of this node and the others.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct LinksArgs {
    #[command(subcommand)]
    command: Option<LinksCommand>,
    /// Show only the links of this member: its name, id or id prefix
    node: Option<String>,
    /// Show the host's network interfaces instead, and which of them peerage manages
    #[arg(long)]
    interfaces: bool,
}

#[derive(Debug, Subcommand)]
enum LinksCommand {
    /// Replace all links of this node; the change persists across restarts
    Set {
        /// An IP address of this node, or a DNS name that other nodes resolve when they connect;
        /// the default port is the agent's. Priority 1 is the highest and the default, 255 the
        /// lowest; links of equal priority are tried in order
        #[arg(required = true, value_name = "ADDRESS[:PORT][@PRIORITY]")]
        links: Vec<RequestedLink>,
        /// Revert to the previous links after this time, such as 60s, unless you run
        /// `peerage links confirm`
        #[arg(long = "for", value_name = "SPAN")]
        lasts: Option<Span>,
    },
    /// Keep the links set with `peerage links set --for`, so that they are not reverted
    Confirm,
    /// Reset to the links in the configuration file, or else to the host's interfaces
    Auto,
}

pub(crate) async fn run_links_command(
    args: LinksArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let waiting = "querying the agent";
    if args.interfaces {
        return super::interfaces::print_interfaces(args.node, client, console).await;
    }
    let links = match (args.command, args.node) {
        (None, None) => console.with_progress(waiting, client.call(&GetLinks {})).await?,
        (None, Some(node)) => {
            crate::habits::hint_if_verb(&node, "the name of a node", "links", console);
            let links = console.with_progress(waiting, client.call(&GetNodeLinks { node })).await?;
            return print_node_links(&links, console);
        }
        (Some(LinksCommand::Set { links, lasts }), _) => {
            let request = SetLinks { links, try_for: lasts };
            console.with_progress("setting the links", client.call(&request)).await?
        }
        (Some(LinksCommand::Confirm), _) => {
            console.with_progress("confirming the links", client.call(&ConfirmLinks {})).await?
        }
        (Some(LinksCommand::Auto), _) => {
            console.with_progress("setting the links", client.call(&ResetLinks {})).await?
        }
    };
    print_links(&links, console)
}

fn print_links(links: &Links, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(links);
    }
    console.print_table(&own_links_table(links))?;
    if !links.peers.is_empty() {
        console.print_line("")?;
        console.print_table(&peers_table(&links.peers))?;
    }
    if let Some(until) = &links.tried_until {
        console.print_info(format_args!(
            "on trial until {until}, unless you run `peerage links confirm`"
        ));
    }
    if let Some(overruled) = &links.overruled {
        console.print_info(format_args!(
            "set at run time; this overrides {overruled} until `peerage links auto`"
        ));
    }
    Ok(())
}

fn own_links_table(links: &Links) -> Table {
    let mut table = Table::new(&["LINK", "PRIORITY", "NAME", "INTERFACE", "IN", "SOURCE"]);
    let source = links.layer.as_deref().unwrap_or(&links.source);
    for OwnLink { address, priority, name, interface, peers_in, .. } in &links.links {
        let priority = priority.to_string();
        let peers_in = peers_in.to_string();
        let name = or_unknown(name.as_deref());
        let interface = or_unknown(interface.as_deref());
        table.add_row([address.as_str(), &priority, name, interface, &peers_in, source]);
    }
    table
}

fn peers_table(peers: &[PeerLinks]) -> Table {
    let mut table = Table::new(&["PEER", "STATE", "LINK", "RTT", "PATH"]);
    for peer in peers {
        let link = or_unknown(peer.address.as_deref());
        table.add_row([
            peer.name.as_str(),
            peer.state.as_str(),
            link,
            &format_rtt(peer),
            &peer.path,
        ]);
    }
    table
}

fn print_node_links(links: &PeerLinks, console: &mut Console) -> CliResult {
    if console.wants_json() {
        return console.print_json(links);
    }
    console.print_table(&node_links_table(links))?;
    // The address in use can be missing from the table: the peer connected from behind NAT or from
    // another port, or its link is a DNS name that was resolved. Print the address separately in
    // that case.
    if let Some(address) = &links.address
        && !links.addresses.contains(address)
        && !links.seen_at.contains(address)
    {
        if links.dialled == Some(true) {
            console.print_info(format_args!("{} is reached at {address}", links.name));
        } else {
            console.print_info(format_args!("{} is connected from {address}", links.name));
        }
    }
    Ok(())
}

fn node_links_table(links: &PeerLinks) -> Table {
    let mut table = Table::new(&["LINK", "RANK", "USE"]);
    for (index, address) in links.addresses.iter().chain(&links.seen_at).enumerate() {
        let usage = if links.address.as_ref() == Some(address) {
            format_rtt(links)
        } else if index < links.addresses.len() {
            UNKNOWN.to_owned()
        } else {
            "its source address when it joined".to_owned()
        };
        table.add_row([address.as_str(), &(index + 1).to_string(), &usage]);
    }
    table
}

fn format_rtt(peer: &PeerLinks) -> String {
    let missing =
        if peer.state == MemberState::Alive { crate::output::text::NOT_MEASURED } else { UNKNOWN };
    peer.rtt_ms.map_or(missing.to_owned(), |rtt_ms| format!("{rtt_ms:.1}ms"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn link_tables_are_aligned_and_mark_the_link_in_use() {
        let links: Links = serde_json::from_value(json!({
            "source": "interfaces",
            "links": [{"address": "192.0.2.7:4747", "rank": 1, "priority": 1, "name": null,
                       "interface": "eth0", "peers_in": 1}],
            "peers": [{"name": "pve-2", "id": "01", "state": "alive", "address": "192.0.2.8:4747",
                       "dialled": true, "path": "direct", "rtt_ms": 0.25,
                       "addresses": ["10.0.0.8:4747", "192.0.2.8:4747"],
                       "seen_at": ["203.0.113.8:31000"]}],
        }))
        .unwrap();
        let expected = "\
LINK            PRIORITY  NAME  INTERFACE  IN  SOURCE
192.0.2.7:4747  1         -     eth0       1   interfaces
";
        assert_eq!(own_links_table(&links).to_string(), expected);
        let expected = "\
PEER   STATE  LINK            RTT    PATH
pve-2  alive  192.0.2.8:4747  0.2ms  direct
";
        assert_eq!(peers_table(&links.peers).to_string(), expected);
        let expected = "LINK               RANK  USE\n10.0.0.8:4747      1     \
             -\n192.0.2.8:4747     2     0.2ms\n203.0.113.8:31000  3     its source address when \
             it joined\n";
        assert_eq!(node_links_table(&links.peers[0]).to_string(), expected);
    }
}
