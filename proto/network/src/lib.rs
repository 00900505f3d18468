//! Turns the `network/` settings into the devices, addresses and rules that one node needs.
//!
//! The agent builds a [`Plan`] and sends it to the helper, which makes the host match it. The helper
//! does not trust the agent, so a plan consists only of types that are validated when deserialized.
//!
//! `documents` parses the settings, and `conflicts` finds those that cannot take effect. The `planner`
//! builds the plan with `gateways`, `tunnels`, `encryption`, `forwards`, `leases` and `boundaries`.
//! `firewall` and `dhcp` render it for nftables and dnsmasq, and `monitor` judges the probes of its tunnels.

mod boundaries;
mod checkpoint;
mod claims;
mod cluster;
mod conflicts;
mod dependencies;
mod dhcp;
mod documents;
mod elements;
mod encryption;
mod encryption_records;
mod firewall;
mod forward_records;
mod forwards;
mod gateways;
mod leases;
mod monitor;
mod nft_syntax;
mod plan;
mod planner;
mod record;
mod request;
pub mod storage_servers;
#[cfg(test)]
mod tests;
mod tunnels;

pub use boundaries::METADATA_SERVICES;
pub use checkpoint::Checkpoint;
pub use claims::{Claims, ClientId, Leases};
pub use cluster::{Cluster, Host};
pub use conflicts::{Conflict, find_conflicts};
pub use dependencies::{GuestBridge, bridges_of_host};
pub use dhcp::{VnetDhcp, dnsmasq_options, vnet_dhcp};
pub use documents::{
    Documents, RECORDS, SECTION, bridge_names, guest_bridges, nodes_by_document, subnets_by_vnet,
};
pub use elements::Element;
pub use encryption::encryption_edits;
pub use encryption_records::Encryption;
pub use firewall::{forward_rules, guard_table, nft_tables};
pub use forward_records::{FORWARD_RECORDS, ForwardTarget, PortForward};
pub use forwards::RETURN_TABLE;
pub use gateways::small_mtu_problem;
pub use leases::{
    CLAIM_RECORDS, claims_edit, has_lost_claim, next_claims, parse_leases, read_claims,
};
pub use monitor::{CHECK_INTERVAL, TunnelMonitor, TunnelState};
pub use nft_syntax::NftTable;
pub use plan::{
    Cidr, DhcpRange, ETHERNET_MTU, HOST_GROUP, IPV6_MTU_MIN, Keyword, Link, LinkKind, LinkName,
    Plan, Route, Subnet, Transport, VLAN_TAG_BYTES, VNET_GROUP, WIREGUARD_PORT, WireGuardPeer,
    encryption_overhead, vxlan_overhead,
};
pub use planner::{NodePlan, plan_for_host};
pub use record::{Underlay, read_documents, record_edits};
pub use request::{NetworkAction, NetworkReport, NetworkRequest, Probe, ProbeOutcome};
pub use storage_servers::{Service, storage_servers};

/// The start of the paths of all system records on which a plan depends.
pub const PLANNED_RECORDS: &str = "@network";
