//! Encrypts the tunnels of VXLAN zones with WireGuard.
//!
//! A node has one WireGuard device, with a link-local IPv6 address that is derived from its ID. An
//! encrypted tunnel is a VXLAN device of its own on top of that. The kernel deletes it with the device,
//! and accepts its packets only from there, so neither direction depends on a packet filter.
//!
//! A zone that has vnets without encryption switches in steps, and loses no packet:
//!
//! 1. Each node adds the encrypted tunnel as a *standby*, which only receives, and probes it.
//! 2. It publishes that it is ready. Once all are, the zone's record `@network/ZONE` marks it as
//!    encrypted. From then on nothing but `encrypted=false` returns it to plain text.
//! 3. Each node sends through the encrypted tunnel, and keeps the plain one as the standby for those
//!    peers that have yet to publish that they do the same.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path};
use peerage_settings::system_record;

use super::cluster::{Cluster, Host};
use super::documents::{Document, Kind, Parsed, SECTION};
use super::encryption_records::{
    KEY_FIELD, KEY_RECORDS, NodeKey, Stage, encrypted_name, zone_edit,
};
use super::plan::{
    INNER_PORT, IPV6_MTU_MIN, Link, LinkKind, LinkName, PublicKey, WireGuardPeer, vxlan_overhead,
};
use super::planner::{NodePlan, Planner};
use super::tunnels::{Tunnel, named_hosts};

/// Maximum number of nodes that a message names.
const NAMED_MAX: usize = 5;

/// Returns the edits that this node owes after a round. `key` is that of its WireGuard device, and
/// `works` says whether the standby tunnel of a vnet has carried full-size packets to all peers.
pub fn encryption_edits(
    cluster: &Cluster,
    plan: &NodePlan,
    key: Option<&PublicKey>,
    works: impl Fn(&str) -> bool,
) -> Vec<(Path, Edit)> {
    let me = &cluster.me.id;
    let path = system_record::path(&format!("{KEY_RECORDS}{me}"));
    let published = cluster.encryption.keys.get(me);
    let Some(key) = key else {
        return Vec::from_iter(published.map(|_| system_record::remove(path)));
    };

    let mut own = NodeKey { key: key.clone(), switching: BTreeMap::new() };
    let mut edits = Vec::new();
    for (zone, nodes) in &plan.switching_zones {
        let mut tunnels = plan.tunnels.iter().filter(|tunnel| tunnel.zone == *zone);
        let is_ready = tunnels.all(|tunnel| works(&tunnel.vnet));
        own.switching.insert(zone.clone(), is_ready);
        if nodes.iter().all(|node| cluster.encryption.progress(node, zone) == Some(true)) {
            edits.push(zone_edit(zone, true));
        }
    }
    if published != Some(&own) {
        edits.push(system_record::set(path, KEY_FIELD, &own));
    }
    edits
}

/// Returns whether a zone is to be encrypted: it does not forbid that, and all its peers are members.
pub(super) fn wants_encryption<'h>(
    zone: &Document,
    parsed: &Parsed<'_>,
    hosts: impl Iterator<Item = &'h Host> + Clone,
) -> bool {
    // With `peers`, the vnet argument is unused, and without, all ends are members.
    matches!(zone.kind, Kind::Vxlan { encrypted: true, .. })
        && named_hosts(zone, zone, parsed, hosts).iter().all(|end| !end.id.is_empty())
}

/// Returns the vnets of a zone.
pub(super) fn vnets_of<'p>(
    parsed: &'p Parsed<'_>,
    zone: &'p str,
) -> impl Iterator<Item = &'p Document> {
    let documents = parsed.values().flatten();
    documents
        .filter(move |document| matches!(&document.kind, Kind::Vnet(vnet) if vnet.zone == zone))
}

impl Planner<'_> {
    /// Decides the stage of a zone that has a vnet here, and says why it is not encrypted yet.
    pub(super) fn stage_of(&mut self, id: &str, zone: &Document) -> Stage {
        let cluster = self.cluster;
        if matches!(zone.kind, Kind::Vxlan { encrypted: true, .. })
            && cluster.encryption.zones.contains(id)
        {
            return Stage::Encrypted;
        }
        if !wants_encryption(zone, self.parsed, cluster.hosts()) {
            return Stage::Plain;
        }
        if vnets_of(self.parsed, id).any(Document::is_legacy) {
            let warning =
                "it is not encrypted, because it has a legacy vnet: set legacy=false there";
            self.result.warnings.insert(id.to_owned(), warning.to_owned());
            return Stage::Plain;
        }

        let ends = vnets_of(self.parsed, id)
            .flat_map(|vnet| named_hosts(vnet, zone, self.parsed, cluster.hosts()));
        let nodes = BTreeMap::from_iter(ends.map(|end| (end.id.clone(), end.name.clone())));
        let mut keyless =
            nodes.iter().filter(|(node, _)| !cluster.encryption.keys.contains_key(*node));
        let names = Vec::from_iter(keyless.by_ref().take(NAMED_MAX).map(|(_, name)| name.as_str()));
        let warning = if names.is_empty() {
            "it is not encrypted yet, because some of its nodes do not reach each other through WireGuard: \
             `peerage settings status` shows which"
                .to_owned()
        } else {
            format!(
                "it is not encrypted yet, because WireGuard is not ready on {}: if that lasts, upgrade peerage and install \
                 wireguard-tools there, or set encrypted=false in {SECTION}{id}",
                names.join(", ")
            )
        };
        self.result.warnings.insert(id.to_owned(), warning);
        self.result.switching_zones.insert(id.to_owned(), nodes.into_keys().collect());
        Stage::Switching
    }

    /// Returns the peers of a plain tunnel that still send through it, although its zone is encrypted.
    pub(super) fn stragglers(&self, plain: &Tunnel) -> Tunnel {
        let mut tunnel = plain.clone();
        tunnel.peers.retain(|peer| {
            !peer.is_offline && self.cluster.encryption.progress(&peer.id, &plain.zone).is_some()
        });
        tunnel
    }

    /// Adds the peers of a plain tunnel to the WireGuard device, and returns the encrypted tunnel with the
    /// type of its device.
    pub(super) fn encrypt(
        &mut self,
        plain: &Tunnel,
        vni: u32,
        mtu: u32,
        stage: Stage,
    ) -> (Tunnel, LinkKind) {
        let cluster = self.cluster;
        let mut tunnel =
            Tunnel { device: encrypted_name(vni), is_encrypted: true, ..plain.clone() };
        let mut keyed = Vec::new();
        let mut owners = BTreeMap::<&PublicKey, usize>::new();
        for published in cluster.hosts().filter_map(|host| cluster.encryption.keys.get(&host.id)) {
            *owners.entry(&published.key).or_default() += 1;
        }
        let members = BTreeSet::from_iter(cluster.others.iter().map(|host| &host.id));
        for peer in std::mem::take(&mut tunnel.peers) {
            let name = &peer.name;
            let key = cluster.encryption.keys.get(&peer.id).map(|published| &published.key);
            if !members.contains(&peer.id) {
                let problem = format!(
                    "{name} in `peers` is not a member, and the zone is encrypted: remove it there, or set \
                     encrypted=false in {SECTION}{}",
                    plain.zone
                );
                self.report(&plain.zone, &problem);
                continue;
            }
            if key.is_some_and(|key| owners[key] > 1) {
                let problem =
                    format!("{name} has the WireGuard key of another member: remove one of them");
                self.report(&plain.zone, &problem);
            } else if let Some(key) = key {
                let inner = Host::inner_address(&peer.id);
                keyed.push(WireGuardPeer { key: key.clone(), endpoint: peer.address, inner });
            } else if stage == Stage::Encrypted && !peer.is_offline {
                let warning = format!(
                    "{name} cannot use WireGuard yet: upgrade peerage and install wireguard-tools there"
                );
                self.result.warnings.insert(plain.zone.clone(), warning);
            }
            tunnel.peers.push(peer);
        }

        let via = self.add_wireguard(&plain.zone, keyed, mtu, stage);
        let sends = tunnel.peers.iter().filter(|_| stage == Stage::Encrypted);
        let peers = sends.map(|peer| Host::inner_address(&peer.id).into()).collect();
        let sources = vec![Host::inner_address(&cluster.me.id).into()];
        let kind = LinkKind::Vxlan {
            vni,
            port: INNER_PORT,
            is_ipv6: true,
            peers,
            sources,
            via: Some(via),
        };
        (tunnel, kind)
    }

    /// Adds the WireGuard device if it is missing, makes it fit a vnet, and returns its name. The first
    /// encrypted vnet that has a peer chooses its endpoint.
    fn add_wireguard(
        &mut self,
        zone: &str,
        new_peers: Vec<WireGuardPeer>,
        mtu: u32,
        stage: Stage,
    ) -> LinkName {
        let address = Host::inner_address(&self.cluster.me.id);
        // The sockets of wireguard-go are named after their devices, in one directory for all namespaces.
        let name = format!("pwg{:08x}", address.to_bits() as u32);
        let name = LinkName::try_from(name).expect("it has 11 characters");
        let links = &mut self.result.plan.links;
        let index = links.iter().position(|link| link.name == name).unwrap_or_else(|| {
            let kind = LinkKind::WireGuard { address, peers: Vec::new(), is_required: false };
            links.push(Link { is_of_vnet: true, ..Link::new(zone, name.clone(), kind) });
            links.len() - 1
        });

        let link = &mut links[index];
        link.mtu = link.mtu.max(Some(IPV6_MTU_MIN.max(mtu + vxlan_overhead(true))));
        if let LinkKind::WireGuard { peers, is_required, .. } = &mut link.kind {
            if stage == Stage::Encrypted && !*is_required {
                *is_required = true;
                zone.clone_into(&mut link.document);
                peers.splice(..0, new_peers);
            } else {
                peers.extend(new_peers);
            }
            peers.sort_by_key(|peer| peer.inner);
            peers.dedup_by_key(|peer| peer.inner);
        }
        name
    }
}
