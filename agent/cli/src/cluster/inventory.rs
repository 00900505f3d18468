//! `peerage node inventory`: the host list for other tools.

use std::collections::BTreeMap;

use clap::Args;
use peerage_api::cluster::members::{ListMembers, Member};
use serde_json::{Value, json};

use super::members;
use crate::output::table::Table;
use crate::output::text::or_unknown;
use crate::{CliResult, Client, Console};

/// Print the hosts of the cluster with their addresses, for other tools.
#[derive(Debug, Args)]
pub struct InventoryArgs {
    /// A filter: terms such as tag:rack1 state:alive
    target: Vec<String>,
    /// Print an Ansible inventory, with a group for each state and each tag, such as peerage_alive
    /// and peerage_tag_rack1
    #[arg(long)]
    ansible: bool,
}

pub(crate) async fn print_inventory(
    args: InventoryArgs,
    client: &Client,
    console: &mut Console,
) -> CliResult {
    let target = members::parse_member_filter(&args.target)?;
    let members = console.with_progress("querying the agent", client.call(&ListMembers {})).await?;
    let members: Vec<&Member> = members
        .iter()
        .filter(|member| !member.state.is_gone() && target.matches(*member))
        .collect();
    if args.ansible {
        return console.print_json(&ansible_inventory(&members));
    }
    if console.wants_json() {
        let rows = members.iter().map(|member| (&member.name, host_address(member)));
        return console.print_json(&BTreeMap::from_iter(rows));
    }

    let mut table = Table::new(&["NAME", "ADDRESS"]);
    for member in members {
        table.add_row([&*member.name, or_unknown(host_address(member))]);
    }
    console.print_table(&table)
}

/// Returns the host part of the member's best address.
fn host_address(member: &Member) -> Option<&str> {
    let (host, _port) = member.addresses.first()?.rsplit_once(':')?;
    Some(host.trim_start_matches('[').trim_end_matches(']'))
}

/// Builds the output that Ansible expects from an inventory script (`--list`, with `_meta`).
fn ansible_inventory(members: &[&Member]) -> Value {
    let mut groups: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut variables = BTreeMap::new();
    for member in members {
        let state = member.state.as_str();
        groups.entry(format!("peerage_{state}")).or_default().push(&member.name);
        for tag in &member.tags {
            // Ansible group names may contain only letters, digits and underscores.
            let group = format!("peerage_tag_{}", tag.replace(['-', '+', '.'], "_"));
            groups.entry(group).or_default().push(&member.name);
        }
        let mut of_host = json!({"peerage_id": member.id, "peerage_state": state});
        if let Some(address) = host_address(member) {
            of_host["ansible_host"] = address.into();
        }
        variables.insert(member.name.as_str(), of_host);
    }
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let mut inventory = json!({"_meta": {"hostvars": variables}, "peerage": {"hosts": names}});
    for (group, hosts) in groups {
        inventory[group] = json!({ "hosts": hosts });
    }
    inventory
}
