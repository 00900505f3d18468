//! The packet filter rules of a plan.

use super::plan::{Link, LinkKind, Plan};

/// An nftables table that peerage owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NftTable<'p> {
    /// A script for `nft -f` that replaces the table atomically, or removes it if it has no rules.
    pub script: String,
    /// The IDs of the documents that have rules in it.
    pub documents: Vec<&'p str>,
}

/// Returns the tables for a plan. They are separate because a kernel may support only some of them.
pub fn nft_tables(plan: &Plan) -> [NftTable<'_>; 3] {
    let (mut nat, mut anycast, mut isolation) = (Vec::new(), Vec::new(), Vec::new());
    for link in &plan.links {
        let Link { name, document, .. } = link;
        for subnet in link.subnets.iter().filter(|subnet| subnet.snat) {
            let family = if subnet.gateway.address().is_ipv6() { "ip6" } else { "ip" };
            let network = subnet.gateway.0.trunc();
            let rule = format!("{family} saddr {network} oifname != \"{name}\" masquerade");
            nat.push((subnet.document.as_str(), rule));
        }
        // The other nodes have the same addresses, so what this gateway sends must stay on this node.
        for uplink in link.ports.iter().filter(|_| link.is_anycast) {
            anycast.push((document.as_str(), format!("oifname \"{uplink}\" drop")));
        }
        if link.isolates_ports {
            let not_uplink = |it| format!("iifname != \"{it}\" oifname != \"{it}\" ");
            let between_guests = String::from_iter(link.ports.iter().map(not_uplink));
            isolation
                .push((document.as_str(), format!("meta ibrname \"{name}\" {between_guests}drop")));
        }
    }
    [
        table("inet peerage_sdn", "nat hook postrouting priority srcnat", nat),
        table("bridge peerage_anycast", "filter hook output priority 0", anycast),
        table("bridge peerage_isolation", "filter hook forward priority 0", isolation),
    ]
}

fn table<'p>(name: &str, chain_type: &str, rules: Vec<(&'p str, String)>) -> NftTable<'p> {
    let (documents, rules): (Vec<_>, Vec<_>) = rules.into_iter().unzip();
    // Deleting a missing table is an error, and creating an existing one is not.
    let mut script = format!("table {name}\ndelete table {name}\n");
    if !rules.is_empty() {
        let rules = rules.join("\n");
        script += &format!("table {name} {{\nchain main {{\ntype {chain_type};\n{rules}\n}}\n}}\n");
    }
    NftTable { script, documents }
}

/// Returns the iptables rules that let the traffic of the plan's bridges pass a `FORWARD` chain with the
/// policy `DROP`. With `br_netfilter`, that chain also sees traffic within a bridge.
pub fn forward_rules(plan: &Plan) -> Vec<String> {
    let bridges = plan.links.iter().filter(|link| matches!(link.kind, LinkKind::Bridge { .. }));
    let rules = |Link { name, subnets, .. }: &Link| match subnets.is_empty() {
        true => vec![format!("-i {name} -o {name} -j ACCEPT")],
        false => vec![
            format!("-i {name} -j ACCEPT"),
            format!("-o {name} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"),
        ],
    };
    bridges.flat_map(rules).collect()
}
