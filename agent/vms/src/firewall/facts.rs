//! Builds the firewall's policy from the replica.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use peerage_crdt::Replica;
use peerage_firewall::{
    AddressClaims, Member, Networks, Ownership, Policy, RECORDS, Settings, Switches, is_link_local,
};
use peerage_inventory::Engine;
use peerage_network::{Host, PortForward, read_documents, subnets_by_vnet};
use peerage_node::replica::Views;
use peerage_types::id::NodeId;

/// All that the cluster knows about the firewall.
#[derive(Debug, Default)]
pub struct FirewallFacts {
    /// The policy for this node.
    pub policy: Policy,
    /// The port forwards of all nodes.
    pub forwards: Vec<PortForward>,
    /// Each node's claims, by the guest's UUID and then by the node's ID.
    pub(super) claims: BTreeMap<String, BTreeMap<String, AddressClaims>>,
    /// The ID of the node whose claims count, by the guest's UUID.
    nodes: BTreeMap<String, String>,
    hosted: BTreeSet<String>,
    /// Whether anything needs the guests' addresses.
    pub(super) is_in_use: bool,
}

impl FirewallFacts {
    /// Reads the records. [`with_guests`](Self::with_guests) does the rest outside the replica's task.
    pub(super) fn read(replica: &Replica, views: &Views, me: NodeId) -> Self {
        let forwards = PortForward::all(replica);
        let mut networks = Networks::default();
        for (vnet, subnets) in subnets_by_vnet(&read_documents(replica, &views.roster)) {
            let gateways = subnets.iter().filter_map(|(_, gateway)| *gateway);
            networks.gateways.insert(vnet.clone(), gateways.collect());
            networks.vnets.insert(vnet, subnets.into_iter().map(|(subnet, _)| subnet).collect());
        }
        for member in views.roster.current() {
            networks.members.extend(Host::from_member(member).addresses);
        }
        Self {
            is_in_use: !forwards.is_empty() || replica.documents(RECORDS).next().is_some(),
            policy: Policy {
                node: me.to_string(),
                settings: Settings::read(replica),
                guests: BTreeMap::new(),
                ownership: Ownership::new(networks, &[]),
            },
            nodes: BTreeMap::new(),
            hosted: BTreeSet::new(),
            forwards,
            claims: AddressClaims::read_all(replica),
        }
    }

    /// Adds the guests with their tags, pools and addresses. Those of a node that is not `online` count
    /// as stopped.
    pub(super) fn with_guests(mut self, views: &Views, online: &BTreeSet<NodeId>) -> Self {
        let mut guests = BTreeMap::new();
        let mut hosted = Vec::new();
        for (uuid, records) in &self.claims {
            let by_node = records
                .iter()
                .filter_map(|(node, claims)| Some((node.parse::<NodeId>().ok()?, claims)));
            let latest = by_node
                .max_by_key(|(node, claims)| (views.roster.is_current(node), claims.arrived_ms));
            let Some((node, claims)) = latest else { continue };
            self.nodes.insert(uuid.clone(), node.to_string());

            let engine = Engine::of_uuid(uuid);
            let pools = views.access.pools_of(node, engine, uuid);
            let hosts = views.access.pve_hosts().hosts_of(&node, engine, uuid);
            let member = Member {
                tags: views.labels.tags_across(&hosts, engine, uuid),
                pool: pools.sure.map(|pool| pool.to_string()),
                possible_pools: pools.maybe.iter().map(ToString::to_string).collect(),
                networks: claims.networks.clone(),
                addresses: Vec::new(),
                switches: claims.switches,
            };
            // The guest of a removed node gives its addresses up, but has its rules if it is recovered.
            if views.roster.is_current(&node) {
                let is_running = claims.is_running && online.contains(&node);
                hosted.push((
                    uuid.as_str(),
                    member.pool.clone(),
                    AddressClaims { is_running, ..claims.clone() },
                ));
            }
            guests.insert(uuid.clone(), member);
        }

        let claimants = Vec::from_iter(
            hosted.iter().map(|(uuid, pool, claims)| (*uuid, pool.as_deref(), claims)),
        );
        let ownership = Ownership::new(self.policy.ownership.networks.clone(), &claimants);
        for (uuid, _, claims) in claimants {
            guests.entry(uuid.to_owned()).or_default().addresses =
                ownership.addresses_of(uuid, claims);
            self.hosted.insert(uuid.to_owned());
        }
        self.policy.guests = guests;
        self.policy.ownership = ownership;
        self
    }

    /// Returns the ID of the node that got a guest last, with its claims.
    pub fn latest(&self, uuid: &str) -> Option<(&str, &AddressClaims)> {
        let node = self.nodes.get(uuid)?;
        Some((node, self.claims.get(uuid)?.get(node)?))
    }

    /// Returns whether a current member has published a guest.
    pub fn is_hosted(&self, uuid: &str) -> bool {
        self.hosted.contains(uuid)
    }

    /// Returns the addresses that a guest holds, without the link-local ones.
    pub fn routable_addresses(&self, uuid: &str) -> Vec<IpAddr> {
        let held = self.policy.guests.get(uuid).into_iter().flat_map(|guest| &guest.addresses);
        held.copied().filter(|address| !is_link_local(address)).collect()
    }

    /// Returns a guest's options, as its node has published them.
    pub fn switches_of(&self, uuid: &str) -> Switches {
        self.latest(uuid).map(|(_, claims)| claims.switches).unwrap_or_default()
    }

    /// Returns whether anything is filtered for a guest.
    pub fn is_filtered(&self, uuid: &str) -> bool {
        self.policy.is_filtered(uuid, self.switches_of(uuid))
    }
}
