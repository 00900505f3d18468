//! The parts of nftables rules that several tables share.

use super::plan::{Cidr, LinkName};

/// A rule, after the ID of its document.
pub(super) type Rule<'p> = (&'p str, String);

pub(super) fn family(network: &Cidr) -> &'static str {
    if network.address().is_ipv6() { "ip6" } else { "ip" }
}

pub(super) fn name_set<'p>(names: impl Iterator<Item = &'p LinkName>) -> String {
    format!("{{ {} }}", Vec::from_iter(names.map(|name| format!("\"{name}\""))).join(", "))
}
