//! Chooses the address family and the endpoints of a VXLAN tunnel.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use super::cluster::{Cluster, Host};
use super::documents::{Document, Kind, Parsed, SECTION};
use super::plan::LinkName;

const OMITTED: &str = "this node is not in the zone's `peers`, so the others do not reach its guests: add it there, or leave it out of `nodes`";

/// The tunnel of one vnet on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Tunnel {
    /// The ID of the vnet.
    pub vnet: String,
    /// The ID of its zone.
    pub zone: String,
    pub(super) device: LinkName,
    pub(super) port: u16,
    pub(super) is_ipv6: bool,
    /// Whether it runs in WireGuard. The addresses of its peers are then the endpoints of that.
    pub is_encrypted: bool,
    pub(super) peers: Vec<TunnelPeer>,
}

/// The other end of a tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct TunnelPeer {
    /// The node ID, or the address of an endpoint that is no member.
    pub(super) id: String,
    pub(super) name: String,
    /// The address that the tunnel uses.
    pub(super) address: IpAddr,
    /// All addresses that it may use, most promising first.
    pub(super) candidates: Vec<IpAddr>,
    /// The candidate at which the mesh reaches the peer.
    pub(super) mesh_path: Option<IpAddr>,
    /// The addresses for which the peer answers a probe. Older versions and other Linux hosts answer
    /// only for an IPv4 address of their own.
    pub(super) probe_targets: Vec<Ipv4Addr>,
    /// Whether a working peer may be unable to answer.
    pub(super) may_be_silent: bool,
    pub(super) is_offline: bool,
}

#[derive(Default)]
pub(super) struct TunnelEnds {
    pub(super) is_ipv6: bool,
    pub(super) peers: Vec<TunnelPeer>,
    pub(super) sources: Vec<IpAddr>,
    pub(super) problems: Vec<String>,
}

/// Returns the ends of a vnet's tunnel, this node included. An entry of `peers` that is an address
/// has only that address, and one that names nothing has none. An end that is no member has an empty ID.
pub(super) fn named_hosts<'h>(
    vnet: &Document,
    zone: &Document,
    parsed: &Parsed<'_>,
    hosts: impl Iterator<Item = &'h Host> + Clone,
) -> Vec<Cow<'h, Host>> {
    let Kind::Vxlan { peers: Some(listed), .. } = &zone.kind else {
        let nodes = vnet.effective_nodes(parsed);
        return hosts.filter(|host| host.is_among(nodes.as_deref())).map(Cow::Borrowed).collect();
    };
    listed.iter().map(|text| resolve_peer(hosts.clone(), text)).collect()
}

fn resolve_peer<'h>(
    mut hosts: impl Iterator<Item = &'h Host> + Clone,
    text: &String,
) -> Cow<'h, Host> {
    if let Some(host) =
        hosts.clone().find(|host| host.name == *text || host.listed_as.contains(text))
    {
        return Cow::Borrowed(host);
    }
    let address = text.parse::<IpAddr>().ok();
    let member = hosts.find(|host| address.is_some_and(|ip| host.addresses.contains(&ip)));
    let host = member.cloned().unwrap_or(Host { name: text.clone(), ..Host::default() });
    Cow::Owned(Host { addresses: Vec::from_iter(address), mesh_path: None, ..host })
}

/// Returns whether the zone's own fields ask for IPv6, if they decide the family.
pub(super) fn configured_family(zone: &Document) -> Option<bool> {
    let Kind::Vxlan { peers, family, .. } = &zone.kind else { return None };
    if let Some(family) = family {
        return Some(family == "ipv6");
    }
    let listed = peers.iter().flatten().filter_map(|text| text.parse::<IpAddr>().ok());
    let (ipv6, ipv4): (Vec<_>, Vec<_>) = listed.partition(IpAddr::is_ipv6);
    if ipv6.is_empty() && ipv4.is_empty() {
        return None;
    }
    Some(ipv6.len() > ipv4.len())
}

/// Returns whether IPv6 reaches more ends than IPv4.
pub(super) fn prefers_ipv6(ends: &[Cow<'_, Host>]) -> bool {
    let with_ipv4 = ends.iter().filter(|end| end.addresses.iter().any(IpAddr::is_ipv4));
    let with_ipv6 = ends.iter().filter(|end| end.addresses.iter().any(IpAddr::is_ipv6));
    with_ipv6.count() > with_ipv4.count()
}

/// Chooses a tunnel's address family, its sources on this node, and an address for each peer.
pub(super) fn tunnel_ends(
    id: &str,
    vnet: &Document,
    zone: &Document,
    parsed: &Parsed<'_>,
    cluster: &Cluster,
) -> TunnelEnds {
    let ends = named_hosts(vnet, zone, parsed, cluster.hosts());
    let is_legacy = vnet.is_legacy();
    let has_family = matches!(zone.kind, Kind::Vxlan { family: Some(_), .. });
    let is_ipv6 = match configured_family(zone).or(vnet.record.map(|record| record.is_ipv6)) {
        Some(is_ipv6) if has_family || !is_legacy => is_ipv6,
        _ => prefers_ipv6(&ends),
    };
    let mut result = TunnelEnds { is_ipv6, ..TunnelEnds::default() };

    let (own, others): (Vec<_>, Vec<_>) = ends.iter().partition(|host| is_own(cluster, host));
    // The members in the list would not send their broadcasts here.
    if own.is_empty() && others.iter().any(|host| !host.id.is_empty()) {
        result.problems.push(OMITTED.to_owned());
    }
    if !is_legacy {
        let addresses = own.first().map_or(&cluster.me.addresses, |host| &host.addresses);
        result.sources.extend(addresses.iter().filter(|address| address.is_ipv6() == is_ipv6));
    }

    let chooser = AddressChooser {
        cluster,
        owners: count_owners(cluster),
        mesh_paths: cluster.others.iter().filter_map(|host| host.mesh_path).collect(),
        is_ipv6,
        is_legacy,
    };
    for host in others {
        let peer_id = if host.id.is_empty() { &host.name } else { &host.id };
        let in_use = cluster.endpoints.get(id).and_then(|by_peer| by_peer.get(peer_id)).copied();
        let candidates = chooser.candidates(host, in_use);
        let address = in_use.filter(|address| candidates.contains(address));
        let Some(address) = address.or(candidates.first().copied()) else {
            let problem = unknown_name_problem(host);
            result
                .problems
                .push(problem.unwrap_or_else(|| no_address_problem(host, is_ipv6, vnet)));
            continue;
        };
        let ipv4 =
            [&address].into_iter().chain(&host.addresses).find_map(|address| match address {
                IpAddr::V4(ip) if chooser.is_unique(address) => Some(*ip),
                _ => None,
            });
        let is_member = !host.id.is_empty();
        let link_local = is_member.then(|| host.link_local());
        let is_ipv6_only = is_ipv6 && ipv4.is_none();
        result.peers.push(TunnelPeer {
            id: peer_id.clone(),
            name: host.name.clone(),
            address,
            mesh_path: chooser.mesh_path(host).filter(|address| candidates.contains(address)),
            candidates,
            probe_targets: link_local.into_iter().chain(ipv4).collect(),
            may_be_silent: is_legacy && (!is_member || is_ipv6_only),
            is_offline: host.is_offline,
        });
    }
    result
}

/// Ranks the addresses at which one tunnel can reach its peers.
struct AddressChooser<'c> {
    cluster: &'c Cluster,
    /// The result of [`count_owners`].
    owners: BTreeMap<IpAddr, usize>,
    /// The addresses at which the mesh reaches any member.
    mesh_paths: Vec<IpAddr>,
    is_ipv6: bool,
    is_legacy: bool,
}

impl AddressChooser<'_> {
    /// Returns the usable addresses of a peer, most promising first. `in_use` is the current one.
    fn candidates(&self, host: &Host, in_use: Option<IpAddr>) -> Vec<IpAddr> {
        let mut candidates = host.addresses.clone();
        candidates.retain(|address| address.is_ipv6() == self.is_ipv6);
        if self.is_legacy {
            candidates.truncate(1);
            return candidates;
        }

        candidates.retain(|address| self.is_unique(address));
        let mesh_path = self.mesh_path(host);
        if candidates.is_empty() {
            // A member whose links are DNS names has no other address.
            let last_known =
                in_use.filter(|ip| ip.is_ipv6() == self.is_ipv6 && host.addresses.is_empty());
            candidates.extend(mesh_path.or(last_known));
        }
        // The mesh connects to only some members of a large cluster. The others are probably in the
        // same networks.
        candidates.sort_by_cached_key(|address| {
            let affinity = self.mesh_paths.iter().map(|path| common_bytes(*address, *path)).max();
            (Some(*address) != mesh_path, Reverse(affinity))
        });
        candidates
    }

    fn mesh_path(&self, host: &Host) -> Option<IpAddr> {
        host.mesh_path.filter(|address| address.is_ipv6() == self.is_ipv6 && !self.is_legacy)
    }

    /// Returns whether neither this host nor a second member has the address.
    fn is_unique(&self, address: &IpAddr) -> bool {
        !self.cluster.own_addresses.contains(address)
            && self.owners.get(address).is_none_or(|count| *count == 1)
    }
}

fn is_own(cluster: &Cluster, host: &Host) -> bool {
    if host.id == cluster.me.id {
        return true;
    }
    let is_member = !host.id.is_empty();
    !is_member && host.addresses.iter().any(|address| cluster.own_addresses.contains(address))
}

/// Counts the members that have each address. Virtual machines often share that of a NAT uplink.
fn count_owners(cluster: &Cluster) -> BTreeMap<IpAddr, usize> {
    let mut owners = BTreeMap::new();
    // An offline member's address may have gone to its successor.
    for host in cluster.hosts().filter(|host| !host.is_offline) {
        for address in BTreeSet::from_iter(&host.addresses) {
            *owners.entry(*address).or_default() += 1;
        }
    }
    owners
}

/// Returns the length of the common prefix, in whole bytes.
fn common_bytes(one: IpAddr, other: IpAddr) -> u32 {
    match (one, other) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            (one.to_bits() ^ other.to_bits()).leading_zeros() / 8
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => {
            (one.to_bits() ^ other.to_bits()).leading_zeros() / 8
        }
        _ => 0,
    }
}

fn no_address_problem(host: &Host, is_ipv6: bool, vnet: &Document) -> String {
    let name = &host.name;
    let family = if is_ipv6 { "IPv6" } else { "IPv4" };
    let zone = vnet.parent_id().unwrap_or_default();
    format!(
        "the peer {name} has no {family} address of its own: give it one, leave it out of \
         `nodes`, or set `family` in {SECTION}{zone}"
    )
}

/// Describes an entry of `peers` that is neither an address nor a member.
pub(super) fn unknown_name_problem(host: &Host) -> Option<String> {
    let name = &host.name;
    (host.id.is_empty() && host.addresses.is_empty()).then(|| {
        format!(
            "{name} in `peers` is not a member, and DNS names are not resolved: use an IP address \
             or a member's name"
        )
    })
}
