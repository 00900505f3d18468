//! Plans the gateways of subnets, and the routing between them.
//!
//! A gateway on every node of a VXLAN vnet is an anycast gateway: a macvlan device with the same MAC
//! and IP address everywhere. The bridge keeps a MAC address of its own and has the route, so replies
//! to its neighbour discovery return from guests on any node. This is asymmetric integrated routing
//! and bridging (RFC 9135): the sender's node routes, and the tunnel of the receiver's vnet delivers.

use std::net::IpAddr;

use ipnet::IpNet;

use super::claims::Leases;
use super::documents::{self, Document, Kind, SECTION};
use super::leases::Pool;
use super::plan::{BlockedRoute, Cidr, IPV6_MTU_MIN, Link, LinkKind, LinkName, Route, Subnet};
use super::planner::{Planner, derived_mac};

const EXHAUSTED: &str =
    "the nodes share its dhcp-range, and this one has no free address left: enlarge the range";

/// A subnet whose gateway peerage provides on some node.
pub(super) struct Gateway<'d> {
    pub(super) id: &'d str,
    pub(super) subnet: &'d documents::Subnet,
    pub(super) address: Cidr,
    is_vxlan: bool,
    is_anycast: bool,
    is_legacy: bool,
    /// The nodes that have the gateway, and those that have its vnet. `None` means all.
    nodes: Option<Vec<&'d String>>,
    vnet_nodes: Option<Vec<&'d String>>,
}

impl Gateway<'_> {
    /// Returns whether each node with this gateway can deliver to all guests of the other subnet.
    fn reaches(&self, other: &Self) -> bool {
        let has_vnet = match (&self.nodes, &other.vnet_nodes) {
            (Some(nodes), Some(others)) => nodes.iter().all(|node| others.contains(node)),
            (_, others) => others.is_none(),
        };
        other.is_vxlan && !other.is_legacy && has_vnet
    }
}

impl<'p> Planner<'p> {
    fn gateway(&self, id: &'p str, document: &'p Document) -> Option<Gateway<'p>> {
        let Kind::Subnet(subnet) = &document.kind else { return None };
        let vnet = document.parent(self.parsed)?;
        let zone = &vnet.parent(self.parsed)?.kind;
        let is_vxlan = matches!(zone, Kind::Vxlan { .. });
        let has_one_node = document.single_node().is_some();
        // On a physical network the gateway is a router, unless one node is named for that job.
        let is_provided = is_vxlan || has_one_node || matches!(zone, Kind::Simple { .. });
        let address =
            subnet.gateway.filter(|gateway| is_provided && subnet.cidr.contains(*gateway))?;
        let address = Cidr::new(address, subnet.cidr.prefix_len())?;
        (vnet.is_legacy() || !is_reserved(address)).then(|| Gateway {
            id,
            subnet,
            address,
            is_vxlan,
            is_anycast: is_vxlan && !has_one_node,
            is_legacy: vnet.is_legacy(),
            nodes: document.effective_nodes(self.parsed),
            vnet_nodes: vnet.effective_nodes(self.parsed),
        })
    }

    pub(super) fn gateways(&self) -> Vec<Gateway<'p>> {
        self.parsed
            .iter()
            .filter_map(|(id, document)| self.gateway(id, document.as_ref().ok()?))
            .collect()
    }

    /// Returns the planned device of a vnet with this name: its bridge, or its anycast device.
    fn bridge(&mut self, vnet: &str) -> Option<&mut Link> {
        self.result.plan.links.iter_mut().find(|link| link.is_of_vnet && link.name.as_str() == vnet)
    }

    pub(super) fn add_subnet(&mut self, id: &'p str, document: &'p Document) {
        let Kind::Subnet(subnet) = &document.kind else { return };
        let Some(vnet) = document.parent(self.parsed) else { return };
        let (Kind::Vnet(fields), Some(zone)) = (&vnet.kind, vnet.parent(self.parsed)) else {
            return;
        };
        let serves_dhcp = match zone.kind {
            Kind::Simple { dhcp } => dhcp,
            _ => document.single_node().is_some(),
        };
        let gateway = self.gateway(id, document);
        if let Some(problem) =
            input_problem(subnet, &fields.zone, zone, gateway.is_some(), serves_dhcp)
        {
            self.report(id, &problem);
        }
        let Some(bridge) = self.bridge(&subnet.vnet) else {
            return self.report(id, "its vnet is not applied");
        };
        let mtu = bridge.mtu;
        let name = bridge.name.clone();
        if let Some(mtu @ ..IPV6_MTU_MIN) = mtu
            && subnet.cidr.address().is_ipv6()
        {
            return self.report(id, &small_mtu_problem(mtu));
        }

        // Choose the device that gets the gateway's address.
        let Some(gateway) = gateway else { return };
        let address = gateway.address;

        let device = if gateway.is_anycast && !gateway.is_legacy {
            self.add_route(&gateway, Some(address.address()));
            self.add_anycast_device(name, fields.tag.unwrap_or_default(), mtu)
        } else {
            if gateway.is_anycast && self.has_single_node_gateway(&subnet.vnet) {
                // Its shared MAC address hides the other gateway from the guests on the other nodes.
                let problem = format!(
                    "a vnet with legacy=true cannot have both a gateway on one node and one on \
                     every node: name the same node in `nodes`, or set legacy=false in \
                     {SECTION}{name}"
                );
                self.report(id, &problem);
            }
            name
        };

        // In a simple zone every node serves DHCP, so the nodes share the ranges.
        let mut dhcp_ranges = if serves_dhcp { subnet.dhcp_range.clone() } else { Vec::new() };
        let mut reservations = Leases::new();
        if matches!(zone.kind, Kind::Simple { .. }) && !dhcp_ranges.is_empty() {
            let nodes = gateway.nodes.as_deref();
            let hosts = self.cluster.hosts().filter(|host| host.is_among(nodes));
            let pool = Pool::new(id, dhcp_ranges, address.address(), hosts, self.cluster);
            dhcp_ranges = pool.own_ranges();
            reservations = pool.reservations();
            if pool.is_exhausted() {
                self.result.warnings.insert(id.to_owned(), EXHAUSTED.to_owned());
            }
            self.result.pools.insert(id.to_owned(), pool);
        }

        let Some(link) = self.bridge(device.as_str()) else { return };
        if gateway.is_anycast {
            link.is_anycast = true;
            link.mac = Some(derived_mac(&subnet.vnet));
        }
        link.addresses.push(address);
        link.subnets.push(Subnet {
            document: id.to_owned(),
            gateway: address,
            snat: subnet.snat,
            dhcp_ranges,
            dns_server: subnet.dhcp_dns_server,
            reservations,
            allow_to: subnet.allow_to.clone(),
        });
    }

    /// Adds the macvlan device for a bridge's anycast gateways if it is missing. Returns its name.
    fn add_anycast_device(&mut self, bridge: LinkName, tag: u32, mtu: Option<u32>) -> LinkName {
        let name = LinkName::try_from(format!("pgw{tag}")).expect("it has at most 11 characters");
        if self.bridge(name.as_str()).is_none() {
            let kind = LinkKind::Macvlan { parent: bridge.clone() };
            let link = Link::new(bridge.as_str(), name.clone(), kind);
            let link = Link { is_of_vnet: true, is_guest_only: true, mtu, ..link };
            self.result.plan.links.push(link);
        }
        name
    }

    fn has_single_node_gateway(&self, vnet: &str) -> bool {
        self.gateways().iter().any(|gateway| gateway.subnet.vnet == vnet && !gateway.is_anycast)
    }

    fn add_route(&mut self, to: &Gateway<'_>, source: Option<IpAddr>) {
        let network = to.address.network();
        let link_local = self.cluster.me.link_local();
        let Some(bridge) = self.bridge(&to.subnet.vnet) else { return };
        let fits_mtu = network.address().is_ipv4() || bridge.mtu >= Some(IPV6_MTU_MIN);
        if fits_mtu && !bridge.subnet_documents().any(|id| id == to.id) {
            bridge.routes.push(Route { document: to.id.to_owned(), network, source });
            bridge.link_local = Some(link_local);
        }
    }

    /// Makes the routing between two subnets independent of where their guests run: it works from
    /// every node, or from none.
    pub(super) fn route_between_vnets(&mut self) {
        let gateways = self.gateways();
        for from in gateways.iter().filter(|gateway| !gateway.is_legacy) {
            let mut links = self.result.plan.links.iter();
            let input =
                links.find(|link| link.subnets.iter().any(|subnet| subnet.document == from.id));
            let Some(input) = input else { continue };
            let input = input.name.clone();

            let is_ipv6 = from.address.address().is_ipv6();
            for to in gateways.iter().filter(|to| to.address.address().is_ipv6() == is_ipv6) {
                if to.id == from.id || !self.are_routed(&from.subnet.vnet, &to.subnet.vnet) {
                    continue;
                }
                if from.reaches(to) && to.reaches(from) {
                    self.add_route(to, None);
                } else if (from.is_anycast || to.is_anycast) && from.subnet.vnet != to.subnet.vnet {
                    let output = self.bridge(&to.subnet.vnet).map(|bridge| bridge.name.clone());
                    self.result.plan.blocked_routes.extend(output.map(|output| BlockedRoute {
                        document: from.id.to_owned(),
                        input: input.clone(),
                        output,
                        destination: to.address.network(),
                    }));
                }
            }
        }
    }
}

/// Returns whether an address is the network's or the broadcast address of an IPv4 subnet.
fn is_reserved(address: Cidr) -> bool {
    let Cidr(IpNet::V4(net)) = address else { return false };
    // A /31 (RFC 3021) and a /32 have neither.
    net.prefix_len() < 31 && [net.network(), net.broadcast()].contains(&net.addr())
}

/// Says why an IPv6 subnet cannot be on a vnet with this MTU.
pub fn small_mtu_problem(mtu: u32) -> String {
    format!(
        "its vnet has an MTU of {mtu}, and IPv6 needs at least 1280: raise the MTU of the network \
         between the nodes, and set `mtu` in the zone"
    )
}

/// Says which of a subnet's fields cannot work.
fn input_problem(
    subnet: &documents::Subnet,
    zone_id: &str,
    zone: &Document,
    has_gateway: bool,
    serves_dhcp: bool,
) -> Option<String> {
    let wants_dhcp = !subnet.dhcp_range.is_empty();
    let gateway = subnet.gateway.filter(|gateway| subnet.cidr.contains(*gateway));
    let gateway = gateway.and_then(|address| Cidr::new(address, subnet.cidr.prefix_len()));
    let is_simple = matches!(zone.kind, Kind::Simple { .. });
    if let Some(gateway) = gateway
        && is_reserved(gateway)
    {
        let address = gateway.address();
        return Some(format!(
            "the gateway {address} is the subnet's network or broadcast address: choose another"
        ));
    }
    if wants_dhcp && matches!(zone.kind, Kind::Simple { dhcp: false }) {
        return Some(format!("its dhcp-range has no effect: set dhcp=true in {SECTION}{zone_id}"));
    }
    let has_outside_ipv4_gateway =
        gateway.is_none() && subnet.gateway.is_some_and(|ip| ip.is_ipv4());
    let lacks_nat_node = subnet.snat && !has_gateway;
    let lacks_dhcp_node = wants_dhcp && !serves_dhcp;
    let problem = if is_simple && has_outside_ipv4_gateway {
        "peerage cannot provide a gateway outside the subnet: route this address yourself, and \
         unset `gateway`"
    } else if gateway.is_none() && (subnet.snat || wants_dhcp) {
        "snat and dhcp-range need a gateway in the subnet: set `gateway`"
    } else if lacks_nat_node || lacks_dhcp_node {
        "in this zone, a single node must provide DHCP (or NAT, for a VLAN): set `nodes` to \
         that node"
    } else {
        return None;
    };
    Some(problem.to_owned())
}
