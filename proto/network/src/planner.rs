//! Builds the plan of one node from the documents and the members.

use std::collections::{BTreeMap, BTreeSet};

use sha2::{Digest, Sha256};

use super::cluster::Cluster;
use super::conflicts::conflicts_of;
use super::documents::{self, Document, Documents, Kind, Parsed, SECTION, Vnet};
use super::encryption_records::{Stage, encrypted_name};
use super::forward_records::PortForward;
use super::leases::Pool;
use super::plan::{
    ETHERNET_MTU, Keyword, Link, LinkKind, LinkName, Plan, VLAN_TAG_BYTES, encryption_overhead,
    vxlan_overhead,
};
use super::tunnels::{self, Tunnel};

/// What the documents mean for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodePlan {
    /// The desired state.
    pub plan: Plan,
    /// The IDs of the documents that apply to the node.
    pub documents: BTreeSet<String>,
    /// Why a document cannot take effect in full, by ID.
    pub problems: BTreeMap<String, String>,
    /// What users should know about a document that does take effect, by ID.
    pub warnings: BTreeMap<String, String>,
    /// The tunnels to probe.
    pub tunnels: Vec<Tunnel>,
    /// The encrypted tunnels that must work before their zones switch to them.
    pub standbys: Vec<Tunnel>,
    /// The IDs of the nodes of each such zone, by the zone's ID.
    pub(super) switching_zones: BTreeMap<String, BTreeSet<String>>,
    /// This node's forwards that have a target, each with its subnet's ID or why it cannot work.
    pub forwards: Vec<(PortForward, Result<String, String>)>,
    /// The DHCP ranges that every node of a subnet serves, by the subnet's ID.
    pub pools: BTreeMap<String, Pool>,
}

/// Returns the plan for this node.
pub fn plan_for_host(documents: &Documents, cluster: &Cluster) -> NodePlan {
    let parsed = documents::parse(documents);
    let result = NodePlan::default();
    let mut planner = Planner { parsed: &parsed, cluster, plain_tunnels: Vec::new(), result };
    let nodes = documents::nodes_by_document(documents);
    let local = nodes.iter().filter(|(_, nodes)| cluster.me.is_among(nodes.as_deref()));
    let local = BTreeSet::from_iter(local.map(|(id, _)| *id));
    planner.result.documents = local.iter().map(|id| (*id).to_owned()).collect();

    let mut usable = local.clone();
    for id in &local {
        if let Ok(document) = &parsed[id]
            && let Some(why) = documents::broken_reference(document, &parsed, documents)
        {
            usable.remove(id);
            planner.report(id, &why);
        }
    }
    // Concurrent writes can store conflicting documents. The one whose ID sorts first wins.
    for conflict in conflicts_of(&parsed) {
        let loses = conflict
            .other
            .as_ref()
            .is_none_or(|other| *other < conflict.document && local.contains(other.as_str()));
        if loses && usable.remove(conflict.document.as_str()) {
            planner.report(&conflict.document, &conflict.to_string());
        }
    }

    let usable =
        Vec::from_iter(usable.iter().filter_map(|id| Some((*id, parsed[id].as_ref().ok()?))));
    for (id, document) in &usable {
        planner.add_device(id, document);
    }
    for (id, document) in &usable {
        planner.add_subnet(id, document);
    }
    planner.route_between_vnets();
    planner.add_forwards();
    planner.add_boundaries();
    planner.sort_by_dependency();
    planner.result
}

pub(super) struct Planner<'p> {
    pub(super) parsed: &'p Parsed<'p>,
    pub(super) cluster: &'p Cluster,
    /// The plain tunnels, with the peers from which they accept packets.
    pub(super) plain_tunnels: Vec<Tunnel>,
    pub(super) result: NodePlan,
}

impl Planner<'_> {
    pub(super) fn report(&mut self, id: &str, problem: &str) {
        self.result.problems.entry(id.to_owned()).or_insert_with(|| problem.to_owned());
    }

    fn warn_if_legacy(&mut self, id: &str, document: &Document) {
        if document.awaits_adoption() {
            let warning = format!(
                "this network still behaves as in the version that created it (see `peerage guide \
                 upgrading`); to switch to the corrected behaviour, run `peerage settings try \
                 {SECTION}{id} legacy=false`"
            );
            self.result.warnings.insert(id.to_owned(), warning);
        }
    }

    fn add_device(&mut self, id: &str, document: &Document) {
        if let Kind::Vxlan { peers: Some(_), .. } = document.kind {
            // With `peers`, the vnet argument is unused, so the zone stands in for it.
            let ends = tunnels::named_hosts(document, document, self.parsed, self.cluster.hosts());
            let unknown = ends.iter().find_map(|host| tunnels::unknown_name_problem(host));
            if let Some(problem) = unknown {
                self.report(id, &problem);
            }
            return;
        }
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
                let is_nested = false;
                vlan(vlan_raw_device, *vlan_id, is_nested)
            }
            _ => return,
        };
        let Some(interface) = document.interface() else { return };
        let addresses = Vec::from_iter(interface.cidr.into_iter().chain(interface.cidr6));
        let is_for_guests = matches!(kind, LinkKind::Bridge { .. }) && addresses.is_empty();
        if is_for_guests {
            self.warn_if_legacy(id, document);
        }
        self.result.plan.links.push(Link {
            is_guest_only: is_for_guests && !document.is_legacy(),
            autostart: interface.autostart,
            mtu: document.mtu,
            ports: document.ports().to_vec(),
            addresses,
            gateways: interface.gateway.into_iter().chain(interface.gateway6).collect(),
            ..Link::new(id, name, kind)
        });
    }

    fn add_vnet(&mut self, name: LinkName, vnet: &Vnet, document: &Document) {
        let id = name.as_str();
        let Some(zone) = document.parent(self.parsed) else { return };
        self.warn_if_legacy(id, document);
        let mut mtu = vnet_mtu(zone, document, 0);
        let mut standby_port = None;
        let uplink = match (&zone.kind, vnet.tag) {
            (Kind::Vlan { bridge }, Some(tag)) => {
                let is_nested = false;
                Some(self.add_uplink(id, vlan(bridge, tag, is_nested), mtu))
            }
            (Kind::Qinq { bridge, tag: outer_tag, vlan_protocol }, tag) => {
                let parent = bridge.clone();
                let protocol = vlan_protocol.clone();
                let outer = LinkKind::Vlan { parent, id: *outer_tag, protocol, is_nested: false };
                // The outer device keeps the MTU of the bridge, which leaves room for the inner tag.
                let outer = self.add_uplink(&vnet.zone, outer, None);
                if let Some(tag) = tag {
                    mtu = vnet_mtu(zone, document, VLAN_TAG_BYTES);
                    let is_nested = true;
                    Some(self.add_uplink(id, vlan(&outer, tag, is_nested), mtu))
                } else {
                    Some(outer)
                }
            }
            (Kind::Vxlan { .. }, Some(vni)) => {
                let tunnels = self.add_tunnels(id, vnet, vni, document, zone);
                mtu = tunnels.mtu;
                standby_port = tunnels.standby;
                Some(tunnels.active)
            }
            _ => None,
        };
        let kind = LinkKind::Bridge { vlans: vnet.vlanaware.then(|| vec![(2, 4094)]) };
        self.result.plan.links.push(Link {
            is_of_vnet: true,
            is_guest_only: !document.is_legacy(),
            mtu,
            // Without a fixed address, a bridge takes that of a port, and changes it as guests start.
            mac: Some(derived_mac(&format!("{id} {}", self.cluster.mac_seed))),
            ports: uplink.into_iter().chain(standby_port.clone()).collect(),
            standby_port,
            isolates_ports: vnet.isolate_ports,
            ..Link::new(id, name.clone(), kind)
        });
    }

    /// Adds the plain tunnel of a vnet, the encrypted one, or both.
    fn add_tunnels(
        &mut self,
        id: &str,
        vnet: &Vnet,
        vni: u32,
        document: &Document,
        zone: &Document,
    ) -> Tunnels {
        let ends = tunnels::tunnel_ends(id, document, zone, self.parsed, self.cluster);
        for problem in &ends.problems {
            self.report(&vnet.zone, problem);
            self.report(id, problem);
        }
        let tunnels::TunnelEnds { is_ipv6, sources, peers, .. } = ends;
        let port = if let Kind::Vxlan { vxlan_port, .. } = zone.kind { vxlan_port } else { 0 };
        let addresses = BTreeSet::from_iter(peers.iter().map(|peer| peer.address));
        let plain = Tunnel {
            vnet: id.to_owned(),
            zone: vnet.zone.clone(),
            device: plain_name(vni),
            port,
            is_ipv6,
            is_encrypted: false,
            peers,
        };
        let mut mtu = vnet_mtu(zone, document, vxlan_overhead(is_ipv6));
        let stage = self.stage_of(&vnet.zone, zone);
        let encrypted = (stage != Stage::Plain).then(|| {
            let mtu = *mtu.get_or_insert(ETHERNET_MTU - encryption_overhead(is_ipv6));
            self.encrypt(&plain, vni, mtu, stage)
        });

        let mut tunnels = Tunnels { active: plain.device.clone(), standby: None, mtu };
        let (accepted, flooded) = match encrypted {
            Some((tunnel, kind)) if stage == Stage::Encrypted => {
                tunnels.active = self.add_uplink(id, kind, mtu);
                self.result.tunnels.push(tunnel);
                let stragglers = self.stragglers(&plain);
                // This node's plain tunnel must outlast the switch, or packets would be lost.
                let has_switched =
                    self.cluster.encryption.progress(&self.cluster.me.id, &vnet.zone).is_none();
                if stragglers.peers.is_empty() && has_switched {
                    return tunnels;
                }
                tunnels.standby = Some(plain.device);
                (stragglers, Vec::new())
            }
            encrypted => {
                let keys = &self.cluster.encryption.keys;
                if let Some((mut tunnel, kind)) = encrypted
                    && keys.contains_key(&self.cluster.me.id)
                    && tunnel.peers.iter().all(|peer| keys.contains_key(&peer.id))
                {
                    tunnels.standby = Some(self.add_uplink(id, kind, mtu));
                    // The plain tunnel chooses the addresses.
                    for peer in &mut tunnel.peers {
                        peer.candidates.clear();
                    }
                    self.result.standbys.push(tunnel);
                }
                self.result.tunnels.push(plain.clone());
                (plain, addresses.into_iter().collect())
            }
        };
        self.plain_tunnels.push(accepted);
        self.add_uplink(
            id,
            LinkKind::Vxlan { vni, port, is_ipv6, peers: flooded, sources, via: None },
            mtu,
        );
        tunnels
    }

    /// Adds a device that connects a vnet to other nodes, unless it is there. Returns its name.
    fn add_uplink(&mut self, id: &str, kind: LinkKind, mtu: Option<u32>) -> LinkName {
        let name = match &kind {
            LinkKind::Vxlan { vni, via: Some(_), .. } => encrypted_name(*vni).to_string(),
            LinkKind::Vxlan { vni, .. } => plain_name(*vni).to_string(),
            LinkKind::Vlan { parent, id: tag, .. } => {
                let [a, b, c, ..] = hash(parent.as_str());
                format!("pvl{a:02x}{b:02x}{c:02x}.{tag}")
            }
            _ => unreachable!("an uplink is a tunnel or a VLAN"),
        };
        let name = LinkName::try_from(name).expect("it has at most 14 characters");
        let is_tunnel = matches!(kind, LinkKind::Vxlan { .. });
        let link_local = is_tunnel.then(|| self.cluster.me.link_local());
        let links = &mut self.result.plan.links;
        if links.iter().all(|link| link.name != name) {
            let link = Link::new(id, name.clone(), kind);
            links.push(Link { is_of_vnet: true, mtu, link_local, ..link });
        }
        name
    }

    fn sort_by_dependency(&mut self) {
        let mut waiting = std::mem::take(&mut self.result.plan.links);
        loop {
            let names = BTreeSet::from_iter(waiting.iter().map(|link| link.name.clone()));
            let ready: Vec<Link>;
            (ready, waiting) = waiting
                .into_iter()
                .partition(|link| link.lower_devices().all(|lower| !names.contains(lower)));
            if ready.is_empty() {
                break;
            }
            self.result.plan.links.extend(ready);
        }
        for link in waiting {
            let problem = "its devices depend on each other in a loop, as ports or parents";
            self.report(&link.document, problem);
        }
    }
}

/// The devices that connect a VXLAN vnet to the other nodes.
struct Tunnels {
    active: LinkName,
    standby: Option<LinkName>,
    mtu: Option<u32>,
}

fn plain_name(vni: u32) -> LinkName {
    LinkName::try_from(format!("pvx{vni}")).expect("it has at most 11 characters")
}

/// Returns the MTU that the zone sets, or else what the underlay leaves. A legacy vnet has no default.
fn vnet_mtu(zone: &Document, vnet: &Document, overhead: u32) -> Option<u32> {
    if zone.mtu.is_some() || vnet.is_legacy() {
        return zone.mtu;
    }
    let underlay_mtu = vnet.record.map_or(ETHERNET_MTU, |record| record.underlay_mtu);
    Some(underlay_mtu.saturating_sub(overhead))
}

fn vlan(parent: &LinkName, id: u32, is_nested: bool) -> LinkKind {
    LinkKind::Vlan { parent: parent.clone(), id, protocol: Keyword("802.1q".to_owned()), is_nested }
}

fn vlan_ranges(text: &str) -> Vec<(u16, u16)> {
    let ranges = text.split([' ', ',', ';']).filter_map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse().ok().zip(last.parse().ok())
    });
    ranges.collect()
}

/// Returns a locally administered unicast address.
pub(super) fn derived_mac(seed: &str) -> [u8; 6] {
    let [a, b, c, d, e, ..] = hash(seed);
    [0x02, a, b, c, d, e]
}

fn hash(text: &str) -> [u8; 32] {
    Sha256::digest(text).into()
}
