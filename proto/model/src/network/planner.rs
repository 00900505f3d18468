//! Builds the plan of one node from the documents and the members.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use sha2::{Digest, Sha256};

use super::conflicts::conflicts_of;
use super::documents::{self, Document, Documents, Kind, Parsed, Vnet};
use super::plan::{Cidr, Keyword, Link, LinkKind, LinkName, Plan, Subnet};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Its name, as the documents' `nodes` spell it.
    pub name: String,
    /// Its addresses, best first.
    pub addresses: Vec<IpAddr>,
}

/// What the documents mean for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodePlan {
    /// The desired state.
    pub plan: Plan,
    /// The IDs of the documents that apply to the node.
    pub documents: BTreeSet<String>,
    /// Why a document cannot take effect in full, by ID.
    pub problems: BTreeMap<String, String>,
}

/// Returns the plan for the member named `me`.
pub fn plan_for_host(documents: &Documents, hosts: &[Host], me: &str) -> NodePlan {
    let all = documents::parse(documents);
    let mut planner = Planner { all: &all, hosts, me, result: NodePlan::default() };
    let is_own = |id: &str| match &all[id] {
        Ok(document) => applies_to(document, me, &all),
        Err(_) => {
            let nodes = documents[id].get("nodes").and_then(|nodes| nodes.as_array());
            nodes.is_none_or(|nodes| nodes.iter().any(|node| node == me))
        }
    };
    planner.result.documents =
        all.keys().filter(|id| is_own(id)).map(|id| (*id).to_owned()).collect();
    // Concurrent writes can store conflicting documents. The one whose ID sorts first wins.
    let mut skipped = BTreeSet::new();
    for conflict in conflicts_of(&all) {
        let loses = conflict.other.as_ref().is_none_or(|it| *it < conflict.document && is_own(it));
        if loses && is_own(&conflict.document) {
            skipped.insert(conflict.document.clone());
            planner.report(&conflict.document, &conflict.to_string());
        }
    }
    let own = all.iter().filter(|(id, _)| is_own(id) && !skipped.contains(**id));
    let own = Vec::from_iter(own.filter_map(|(id, it)| Some((*id, it.as_ref().ok()?))));
    own.iter().for_each(|(id, document)| planner.add_device(id, document));
    own.iter().for_each(|(id, document)| planner.add_subnet(id, document));
    planner.sort_by_dependency();
    planner.result
}

fn applies_to(document: &Document, node: &str, all: &Parsed<'_>) -> bool {
    document.effective_nodes(all).is_none_or(|nodes| nodes.iter().any(|it| *it == node))
}

struct Planner<'p> {
    all: &'p Parsed<'p>,
    hosts: &'p [Host],
    me: &'p str,
    result: NodePlan,
}

impl Planner<'_> {
    fn report(&mut self, id: &str, problem: &str) {
        self.result.problems.entry(id.to_owned()).or_insert_with(|| problem.to_owned());
    }

    fn add_device(&mut self, id: &str, document: &Document) {
        let name = document.device_name(id).map(|name| LinkName::try_from(name.to_owned()));
        let Some(Ok(name)) = name else { return };
        let kind = match &document.kind {
            Kind::Vnet(vnet) => return self.add_vnet(name, vnet, document),
            Kind::Bridge { bridge_vlan_aware, bridge_vids, .. } => {
                LinkKind::Bridge { vlans: bridge_vlan_aware.then(|| vlan_ranges(bridge_vids)) }
            }
            Kind::Bond { bond_mode, bond_xmit_hash_policy, primary, .. } => LinkKind::Bond {
                mode: bond_mode.clone(),
                hash_policy: bond_xmit_hash_policy.clone(),
                primary: primary.clone(),
            },
            Kind::VlanInterface { vlan_raw_device, vlan_id, .. } => {
                vlan(vlan_raw_device, *vlan_id, false)
            }
            _ => return,
        };
        let Some(interface) = document.interface() else { return };
        self.result.plan.links.push(Link {
            autostart: interface.autostart,
            mtu: document.mtu,
            ports: document.ports().to_vec(),
            addresses: interface.cidr.into_iter().chain(interface.cidr6).collect(),
            gateways: interface.gateway.into_iter().chain(interface.gateway6).collect(),
            ..Link::new(id, name, kind)
        });
    }

    fn add_vnet(&mut self, name: LinkName, vnet: &Vnet, document: &Document) {
        let (id, Some(zone)) = (name.as_str(), document.parent(self.all)) else { return };
        let uplink = match (&zone.kind, vnet.tag) {
            (Kind::Vlan { bridge }, Some(tag)) => {
                Some(self.add_uplink(id, vlan(bridge, tag, false), zone.mtu))
            }
            (Kind::Qinq { bridge, tag: outer_tag, vlan_protocol }, tag) => {
                let (parent, protocol) = (bridge.clone(), vlan_protocol.clone());
                let outer = LinkKind::Vlan { parent, id: *outer_tag, protocol, is_nested: false };
                // The outer device keeps the MTU of the bridge, which leaves room for the inner tag.
                let outer = self.add_uplink(&vnet.zone, outer, None);
                Some(tag.map_or(outer.clone(), |tag| {
                    self.add_uplink(id, vlan(&outer, tag, true), zone.mtu)
                }))
            }
            (Kind::Vxlan { peers, vxlan_port }, Some(vni)) => {
                let (is_ipv6, peers) = self.tunnel_peers(&vnet.zone, peers.as_deref(), document);
                let kind = LinkKind::Vxlan { vni, port: *vxlan_port, is_ipv6, peers };
                Some(self.add_uplink(id, kind, zone.mtu))
            }
            _ => None,
        };
        let kind = LinkKind::Bridge { vlans: vnet.vlanaware.then(|| vec![(2, 4094)]) };
        self.result.plan.links.push(Link {
            is_of_vnet: true,
            mtu: zone.mtu,
            // Without a fixed address, a bridge takes that of a port, and changes it as guests start.
            mac: Some(derived_mac(&format!("{id} {}", self.me))),
            ports: uplink.into_iter().collect(),
            isolates_ports: vnet.isolate_ports,
            ..Link::new(id, name.clone(), kind)
        });
    }

    /// Adds a device that connects a vnet to other nodes, unless it is there. Returns its name.
    fn add_uplink(&mut self, id: &str, kind: LinkKind, mtu: Option<u32>) -> LinkName {
        let name = match &kind {
            LinkKind::Vxlan { vni, .. } => format!("pvx{vni}"),
            LinkKind::Vlan { parent, id: tag, .. } => {
                let [a, b, c, ..] = hash(parent.as_str());
                format!("pvl{a:02x}{b:02x}{c:02x}.{tag}")
            }
            _ => unreachable!("an uplink is a tunnel or a VLAN"),
        };
        let name = LinkName::try_from(name).expect("it has at most 14 characters");
        let links = &mut self.result.plan.links;
        if links.iter().all(|link| link.name != name) {
            links.push(Link { is_of_vnet: true, mtu, ..Link::new(id, name.clone(), kind) });
        }
        name
    }

    /// Returns whether a vnet's tunnel runs over IPv6, and its other endpoints. A tunnel has one address
    /// family, so all nodes choose by the same rule: IPv4, unless IPv6 reaches more endpoints.
    fn tunnel_peers(
        &mut self,
        zone: &str,
        listed: Option<&[String]>,
        vnet: &Document,
    ) -> (bool, Vec<IpAddr>) {
        let by_name = |name: &String| match self.hosts.iter().find(|host| host.name == *name) {
            Some(host) => host.clone(),
            None => Host { name: name.clone(), addresses: name.parse().into_iter().collect() },
        };
        let endpoints: Vec<Host> = match listed {
            Some(listed) => listed.iter().map(by_name).collect(),
            None => self
                .hosts
                .iter()
                .filter(|it| applies_to(vnet, &it.name, self.all))
                .cloned()
                .collect(),
        };
        let address = |host: &Host, is_ipv6| {
            host.addresses.iter().copied().find(|it| it.is_ipv6() == is_ipv6)
        };
        let count = |is_ipv6| endpoints.iter().filter_map(|host| address(host, is_ipv6)).count();
        let is_ipv6 = count(true) > count(false);
        let (mut peers, me) = (BTreeSet::new(), self.me);
        for host in endpoints.iter().filter(|host| host.name != me) {
            match address(host, is_ipv6) {
                Some(address) => drop(peers.insert(address)),
                None => {
                    let (name, family) = (&host.name, if is_ipv6 { "IPv6" } else { "IPv4" });
                    let remedy =
                        "give a member one with `peerage links set`, or list addresses in `peers`";
                    self.report(
                        zone,
                        &format!("the peer {name} has no {family} address: {remedy}"),
                    );
                }
            }
        }
        (is_ipv6, peers.into_iter().collect())
    }

    fn add_subnet(&mut self, id: &str, document: &Document) {
        let Kind::Subnet(subnet) = &document.kind else { return };
        let Some(zone) = document.parent(self.all).and_then(|it| it.parent(self.all)) else {
            return;
        };
        let has_one_node = document.nodes.as_ref().is_some_and(|nodes| nodes.len() == 1);
        let (has_gateway, serves_dhcp) = match zone.kind {
            Kind::Simple { dhcp } => (true, dhcp),
            Kind::Vxlan { .. } => (true, has_one_node),
            // On a physical network the gateway is a router, unless one node is named for that job.
            _ => (has_one_node, has_one_node),
        };
        let wants_dhcp =
            !subnet.dhcp_range.is_empty() && !matches!(zone.kind, Kind::Simple { dhcp: false });
        let gateway = subnet.gateway.filter(|gateway| subnet.cidr.0.contains(gateway));
        if (subnet.snat || wants_dhcp) && gateway.is_none() {
            self.report(id, "snat and dhcp-range need a gateway in the subnet: set `gateway`");
        } else if subnet.snat && !has_gateway || wants_dhcp && !serves_dhcp {
            let problem =
                "in this zone, one node must provide DHCP, or NAT for a VLAN: name it in `nodes`";
            self.report(id, problem);
        }
        let mut links = self.result.plan.links.iter_mut();
        let Some(bridge) = links.find(|link| link.is_of_vnet && link.name.as_str() == subnet.vnet)
        else {
            return self.report(id, "its vnet is not applied");
        };
        let gateway = gateway.and_then(|it| IpNet::new(it, subnet.cidr.prefix_len()).ok());
        let Some(gateway) = gateway.filter(|_| has_gateway).map(Cidr) else { return };
        if matches!(zone.kind, Kind::Vxlan { .. }) && !has_one_node {
            (bridge.is_anycast, bridge.mac) = (true, Some(derived_mac(&subnet.vnet)));
        }
        bridge.addresses.push(gateway);
        bridge.subnets.push(Subnet {
            document: id.to_owned(),
            gateway,
            snat: subnet.snat,
            dhcp_ranges: if serves_dhcp { subnet.dhcp_range.clone() } else { Vec::new() },
            dns_server: subnet.dhcp_dns_server,
        });
    }

    fn sort_by_dependency(&mut self) {
        let mut waiting = std::mem::take(&mut self.result.plan.links);
        loop {
            let names = BTreeSet::from_iter(waiting.iter().map(|link| link.name.clone()));
            let is_ready = |link: &Link| link.lower_devices().all(|lower| !names.contains(lower));
            let ready: Vec<Link>;
            (ready, waiting) = waiting.into_iter().partition(is_ready);
            if ready.is_empty() {
                break;
            }
            self.result.plan.links.extend(ready);
        }
        for link in waiting {
            self.report(&link.document, "it needs devices that are ports or parents of each other");
        }
    }
}

fn vlan(parent: &LinkName, id: u32, is_nested: bool) -> LinkKind {
    LinkKind::Vlan { parent: parent.clone(), id, protocol: Keyword("802.1q".to_owned()), is_nested }
}

fn vlan_ranges(text: &str) -> Vec<(u16, u16)> {
    let range = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse().ok().zip(last.parse().ok())
    };
    text.split([' ', ',', ';']).filter_map(range).collect()
}

/// Returns a locally administered unicast address.
fn derived_mac(seed: &str) -> [u8; 6] {
    let [a, b, c, d, e, ..] = hash(seed);
    [0x02, a, b, c, d, e]
}

fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}
