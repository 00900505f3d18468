//! The documents that a registration creates, and the choice of the NAT network's subnet.

use std::net::{IpAddr, Ipv4Addr};

use peerage_cluster::roster::Roster;
use peerage_crdt::{Edit, Path, Replica};
use peerage_network::{Cidr, SECTION};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde_json::{Value, json};

/// The names of the storage and of the vnet, in the order in which they are tried.
pub(super) const STORAGE_NAMES: [&str; 2] = ["local", "local-vms"];
pub(super) const NAT_NAMES: [&str; 2] = ["nat", "vmnat"];

/// The comment of each document. It identifies them, so it must not change.
pub(super) const COMMENT: &str = "Created by peerage setup";

/// The first two bytes of the /24 networks that are tried: one in each private range of RFC 1918,
/// so that a route to a whole range leaves a choice.
const SUBNET_PREFIXES: [[u8; 2]; 3] = [[10, 47], [172, 29], [192, 168]];

/// The third bytes that are tried with each prefix.
const SUBNET_NUMBERS: std::ops::Range<u8> = 147..163;

/// A shorter route is a default route, which VPN clients split into two halves.
const ROUTE_PREFIX_MIN: u8 = 8;

pub(super) fn storage_path(name: &str) -> Path {
    system_record::path(&format!("storage/{name}"))
}

pub(super) fn storage_directory(name: &str) -> String {
    format!("/mnt/{name}")
}

/// Returns the paths of the zone, the vnet and the subnet.
pub(super) fn nat_paths(name: &str) -> [Path; 3] {
    ["-zone", "", "-subnet"].map(|suffix| system_record::path(&format!("{SECTION}{name}{suffix}")))
}

pub(super) fn storage(name: &str, node: NodeId) -> (Path, Edit) {
    let fields = [
        ("type", json!("dir")),
        ("path", json!(storage_directory(name))),
        ("content", json!(["images", "iso", "import", "backup"])),
        ("nodes", json!([node.to_string()])),
    ];
    (storage_path(name), creating_edit(fields))
}

pub(super) fn nat_zone(name: &str, node: NodeId) -> (Path, Edit) {
    let [path, _, _] = nat_paths(name);
    let fields =
        [("type", json!("simple")), ("dhcp", json!(true)), ("nodes", json!([node.to_string()]))];
    (path, creating_edit(fields))
}

pub(super) fn nat_vnet(name: &str) -> (Path, Edit) {
    let [_, path, _] = nat_paths(name);
    (path, creating_edit([("type", json!("vnet")), ("zone", json!(format!("{name}-zone")))]))
}

/// Returns a subnet whose addresses below .50 are left for VMs with a fixed address.
pub(super) fn nat_subnet(name: &str, network: Ipv4Addr) -> (Path, Edit) {
    let [_, _, path] = nat_paths(name);
    let fields = [
        ("type", json!("subnet")),
        ("vnet", json!(name)),
        ("cidr", json!(format!("{network}/24"))),
        ("gateway", json!(host_address(network, 1))),
        ("snat", json!(true)),
        (
            "dhcp-range",
            json!([{"start": host_address(network, 50), "end": host_address(network, 254)}]),
        ),
    ];
    (path, creating_edit(fields))
}

fn host_address(network: Ipv4Addr, host: u32) -> String {
    Ipv4Addr::from_bits(network.to_bits() | host).to_string()
}

fn creating_edit(fields: impl IntoIterator<Item = (&'static str, Value)>) -> Edit {
    let fields = fields.into_iter().chain([("comment", json!(COMMENT))]);
    let set = fields.map(|(name, value)| (system_record::field(name), value)).collect();
    Edit { set, ..Edit::default() }
}

/// Returns the first /24 network that overlaps no route, member or network of the settings.
pub(super) fn choose_subnet(
    replica: &Replica,
    roster: &Roster,
    routes: &[Cidr],
) -> Option<Ipv4Addr> {
    let mut used = Vec::new();
    for (_, document) in replica.documents(SECTION) {
        used.extend(system_record::read::<Cidr>(document, "cidr"));
    }
    for address in roster.current().flat_map(|member| &member.addresses) {
        used.extend(address.host().parse::<IpAddr>().ok().map(Cidr::host));
    }

    for [first, second] in SUBNET_PREFIXES {
        for third in SUBNET_NUMBERS {
            let network = Ipv4Addr::new(first, second, third, 0);
            let subnet = Cidr::new(network.into(), 24)?;
            if !is_routed(&subnet, routes) && !used.iter().any(|other| other.overlaps(&subnet)) {
                return Some(network);
            }
        }
    }
    None
}

/// Returns whether a route other than a default route overlaps the subnet.
pub(super) fn is_routed(subnet: &Cidr, routes: &[Cidr]) -> bool {
    routes.iter().any(|route| route.prefix_len() >= ROUTE_PREFIX_MIN && route.overlaps(subnet))
}

/// Parses the destinations in `/proc/net/route`, which has them as hexadecimal numbers whose bytes
/// in memory are the address.
pub fn parse_routes(table: &str) -> Vec<Cidr> {
    table.lines().filter_map(parse_route).collect()
}

fn parse_route(line: &str) -> Option<Cidr> {
    const DESTINATION_COLUMN: usize = 1;
    const MASK_COLUMN: usize = 7;
    let columns = Vec::from_iter(line.split_whitespace());
    let destination = u32::from_str_radix(columns.get(DESTINATION_COLUMN)?, 16).ok()?;
    let mask = u32::from_str_radix(columns.get(MASK_COLUMN)?, 16).ok()?;
    Cidr::new(Ipv4Addr::from(destination.to_ne_bytes()).into(), mask.count_ones() as u8)
}
