//! Turns the `network/` settings into the devices, addresses and rules that one node needs.
//!
//! The agent builds a [`Plan`] and sends it to the helper, which makes the host match it. The helper
//! does not trust the agent, so a plan consists only of types that are validated when deserialized.

mod conflicts;
mod dhcp;
mod documents;
mod firewall;
mod plan;
mod planner;
#[cfg(test)]
mod tests;

pub use conflicts::{Conflict, find_conflicts};
pub use dhcp::dnsmasq_options;
pub use documents::{Documents, SECTION};
pub use firewall::{NftTable, forward_rules, nft_tables};
pub use plan::{
    Cidr, DhcpRange, HOST_GROUP, Keyword, Link, LinkKind, LinkName, Plan, Subnet, VNET_GROUP,
};
pub use planner::{Host, NodePlan, plan_for_host};
