//! The packet filter rules of a plan.

use super::boundaries::{forwarding_rules, input_rules};
use super::forwards::{return_table, translation_table};
use super::nft_syntax::{NftTable, Rule, family, name_set};
use super::plan::{BlockedRoute, ClosedSubnet, Link, LinkKind, Plan};

const NAT_CHAIN: &str = "nat hook postrouting priority srcnat";
const FORWARD_CHAIN: &str = "filter hook forward priority 0";

/// The source ports for guests behind NAT. NFS and other services trust a lower one as that of root.
const UNPRIVILEGED_PORTS: &str = "1024-65535";

/// Returns the tables for a plan. They are separate because a kernel may support only some of them.
pub fn nft_tables(plan: &Plan) -> [NftTable<'_>; 9] {
    let mut nat = vec![];
    let mut routing = vec![];
    let mut anycast = vec![];
    let mut isolation = vec![];
    let mut gateways = Vec::new();
    let vnets =
        plan.links.iter().filter(|link| link.is_of_vnet && is_bridge(link)).map(|link| &link.name);
    let vnets = name_set(vnets);
    for link in &plan.links {
        let Link { name, document, .. } = link;
        for subnet in link.subnets.iter().filter(|subnet| subnet.snat) {
            let id = subnet.document.as_str();
            let network = subnet.gateway.network();
            let source = format!("{} saddr {network}", family(&network));
            let inside = if link.is_guest_only { vnets.clone() } else { format!("\"{name}\"") };
            let translated = format!("{source} oifname != {inside}");
            for protocol in ["tcp", "udp"] {
                let ports = format!("meta l4proto {protocol} masquerade to :{UNPRIVILEGED_PORTS}");
                nat.push((id, format!("{translated} {ports}")));
            }
            nat.push((id, format!("{translated} masquerade")));
            if link.is_guest_only {
                // NAT skips the packets that connection tracking rejects, and they would leak.
                let leaving = format!("iifname \"{name}\" {source} oifname != {vnets}");
                routing.push((id, format!("{leaving} ct state invalid drop")));
            }
        }
        // The other nodes have the same addresses, so what this gateway sends must stay on this node.
        if link.is_anycast
            && let Some(bridge) = plan.links.iter().find(|other| other.name == *link.guest_bridge())
        {
            for uplink in &bridge.ports {
                let sender = link.mac_text().filter(|_| !is_bridge(link));
                let sender = sender.map(|mac| format!("ether saddr {mac} ")).unwrap_or_default();
                anycast.push((document.as_str(), format!("oifname \"{uplink}\" {sender}drop")));
            }
        }
        // `br_netfilter` takes a frame for a macvlan device for another host's, and has connection
        // tracking confirm it before NAT is set up (`br_nf_local_in` in Linux 6.8).
        if link.is_anycast
            && !is_bridge(link)
            && let Some(mac) = link.mac_text()
        {
            gateways.push((document.as_str(), format!("ether daddr {mac} meta pkttype set host")));
        }
        if link.isolates_ports {
            let mut between_guests = String::new();
            for uplink in &link.ports {
                between_guests += &format!("iifname != \"{uplink}\" oifname != \"{uplink}\" ");
            }
            isolation
                .push((document.as_str(), format!("meta ibrname \"{name}\" {between_guests}drop")));
        }
    }
    for BlockedRoute { document, input, output, destination } in &plan.blocked_routes {
        let to = format!("oifname \"{output}\" {} daddr {destination}", family(destination));
        routing.push((document.as_str(), format!("iifname \"{input}\" {to} drop")));
    }
    [
        table("inet peerage_sdn", NAT_CHAIN, nat),
        table("inet peerage_routing", FORWARD_CHAIN, routing),
        table("inet peerage_boundaries", FORWARD_CHAIN, forwarding_rules(plan, &vnets)),
        table("inet peerage_input", "filter hook input priority 0", input_rules(plan)),
        table("bridge peerage_anycast", "filter hook output priority 0", anycast),
        table("bridge peerage_gateways", "filter hook prerouting priority -200", gateways),
        table("bridge peerage_isolation", FORWARD_CHAIN, isolation),
        translation_table(plan),
        return_table(plan),
    ]
}

/// Returns the table that keeps the host from routing between its own interfaces. `enabled` has the
/// indexes of those on which peerage turns forwarding on for the subnets `documents`, `bridges`
/// those of the bridges among them, and `all` those of all that have routes.
pub fn guard_table<'p>(
    documents: &[&'p str],
    enabled: &[u32],
    bridges: &[u32],
    all: &[u32],
) -> NftTable<'p> {
    // With `br_netfilter`, the chain also sees what the host's own bridges switch.
    let mut rules = String::from_iter(
        bridges.iter().map(|bridge| format!("iif {bridge} oif {bridge} accept\n")),
    );
    rules += &format!("iif {{ {} }} oif {{ {} }} drop", index_list(enabled), index_list(all));
    let (documents, table_rules) = match documents.first() {
        Some(id) if !enabled.is_empty() => (documents.to_vec(), vec![(*id, rules)]),
        _ => (Vec::new(), Vec::new()),
    };
    NftTable { documents, ..table("ip peerage_guard", FORWARD_CHAIN, table_rules) }
}

fn index_list(indexes: &[u32]) -> String {
    Vec::from_iter(indexes.iter().map(u32::to_string)).join(", ")
}

fn is_bridge(link: &Link) -> bool {
    matches!(link.kind, LinkKind::Bridge { .. })
}

fn table<'p>(name: &'static str, chain_type: &str, rules: Vec<Rule<'p>>) -> NftTable<'p> {
    let (documents, rules): (Vec<_>, Vec<_>) = rules.into_iter().unzip();
    let rules = rules.join("\n");
    NftTable::new(name, documents, &format!("chain main {{\ntype {chain_type};\n{rules}\n}}"))
}

/// Returns the iptables rules that let the traffic of the plan's bridges pass a `FORWARD` chain with the
/// policy `DROP`. With `br_netfilter`, that chain also sees traffic within a bridge.
pub fn forward_rules(plan: &Plan, is_ipv6: bool) -> Vec<String> {
    let mut rules = Vec::new();
    for link in plan.links.iter().filter(|link| is_bridge(link) || !link.subnets.is_empty()) {
        let name = &link.name;
        let bridge = link.guest_bridge();
        if link.subnets.is_empty() {
            rules.push(format!("-i {name} -o {name} -j ACCEPT"));
            continue;
        }
        rules.push(format!("-i {name} -j ACCEPT"));
        if !is_ipv6 && plan.forwards.iter().any(|forward| forward.port.is_some()) {
            rules.push(format!("-o {bridge} -m conntrack --ctstate DNAT -j ACCEPT"));
        }
        rules.push(format!("-o {bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"));
        let routed = link.subnets.iter().filter(|subnet| link.is_guest_only && !subnet.snat);
        let routed = routed
            .map(|subnet| subnet.gateway.network())
            .filter(|network| network.address().is_ipv6() == is_ipv6);
        rules.extend(routed.map(|network| format!("-d {network} -o {bridge} -j ACCEPT")));
    }
    for subnet in &plan.boundaries.closed_subnets {
        let ClosedSubnet { bridge, network, allow_from, .. } = subnet;
        if network.address().is_ipv6() != is_ipv6 {
            continue;
        }
        for source in allow_from.iter().filter(|source| source.address().is_ipv6() == is_ipv6) {
            rules.push(format!("-s {} -d {network} -o {bridge} -j ACCEPT", source.network()));
        }
    }
    rules
}
