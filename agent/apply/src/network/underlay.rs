//! What this node knows about the network between the members.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use nix::ifaddrs::getifaddrs;
use peerage_base::route::route_to;
use peerage_host::links::list_devices;
use peerage_network::{
    Checkpoint, Cluster, Encryption, Host, LinkName, PortForward, Underlay, read_claims,
    storage_servers,
};
use peerage_node::membership::Membership;
use peerage_settings::effective_fields;
use peerage_types::features::Feature;

use crate::queue::query_replica;

/// The routes and devices of this host, and the paths of its mesh.
pub struct HostUnderlay(pub Arc<Membership>);

impl Underlay for HostUnderlay {
    fn hosts(&self) -> Vec<Host> {
        hosts(&self.0)
    }

    fn route_mtu(&self, address: IpAddr) -> Option<u32> {
        Some(route_to(address)?.mtu)
    }

    fn device_mtu(&self, name: &LinkName) -> Option<u32> {
        Some(list_devices().ok()?.into_iter().find(|device| device.name == name.as_str())?.mtu)
    }

    fn can_encrypt(&self) -> bool {
        self.0.members_without(Feature::Firewall).is_empty()
    }
}

fn hosts(membership: &Membership) -> Vec<Host> {
    let reachable = membership.members.reachable_members();
    let roster = membership.roster();
    let hosts = roster.current().map(|member| {
        let peer = membership.mesh.peer(member.id).filter(|peer| !peer.doubted);
        Host {
            mesh_path: peer
                .and_then(|peer| peer.path.address())
                .map(|address| address.ip().to_canonical()),
            is_offline: member.id != membership.me && !reachable.contains(&member.id),
            ..Host::from_member(member)
        }
    });
    hosts.collect()
}

/// Returns this node without its addresses.
pub(super) fn own_host(membership: &Membership) -> Host {
    let name = membership.roster().name_of(&membership.me);
    Host { id: membership.me.to_string(), name, ..Host::default() }
}

pub(super) async fn observe_cluster(
    membership: &Membership,
    checkpoint: &Checkpoint,
) -> Option<Cluster> {
    let roster = membership.roster();
    let (claims, storages, encryption, forwards) = query_replica(membership, move |replica| {
        let storages = replica.documents("storage/");
        let storages = storages.map(|(path, document)| effective_fields(path, document, &roster));
        (
            read_claims(replica),
            Vec::from_iter(storages),
            Encryption::read(replica),
            PortForward::all(replica),
        )
    })
    .await?;
    let names = membership.mesh.names();

    let me = own_host(membership);
    let (own_entry, others): (Vec<_>, _) =
        hosts(membership).into_iter().partition(|host| host.id == me.id);
    Some(Cluster {
        claims,
        encryption,
        forwards,
        storage_servers: storage_servers(&storages, |address| {
            names.resolve_cached(std::slice::from_ref(address))
        }),
        me: own_entry.into_iter().next().unwrap_or(me),
        others,
        own_addresses: own_addresses(),
        mac_seed: checkpoint.mac_seed.clone(),
        endpoints: checkpoint.endpoints.clone(),
    })
}

fn own_addresses() -> BTreeSet<IpAddr> {
    let addresses = getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    addresses
        .filter_map(|address| match address.as_sockaddr_in() {
            Some(ipv4) => Some(IpAddr::from(ipv4.ip())),
            None => Some(address.as_sockaddr_in6()?.ip().into()),
        })
        .collect()
}
