//! The identity of a Proxmox VE guest, which survives migration.
//!
//! A VMID is unique within one Proxmox VE cluster, but a peerage cluster can span several of them.
//! Each node therefore records in `@pve/NODE` which Proxmox VE cluster it belongs to and which VMIDs
//! it has hosted. Tags and permissions of a guest apply across the nodes that have hosted it. A
//! node that never hosted a guest is not among them, so control over one node gives no control over
//! the guests of another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::{Edit, Field, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::engine::Engine;
use super::guest::Guest;
use super::inventory::GUESTS_MAX;
use super::vm_hosts::{self, VmHosts};

const ROOT: &str = "@pve/";
const HOSTED: &str = "hosted";

/// The Proxmox VE guests that each node has hosted, and likewise the libvirt VMs that have migrated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PveHosts {
    by_node: BTreeMap<NodeId, Arc<HostedGuests>>,
    vms: VmHosts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct HostedGuests {
    /// [`PveDetails::cluster`](super::PveDetails::cluster), in hexadecimal.
    cluster: String,
    vmids: BTreeSet<u32>,
}

impl PveHosts {
    /// Returns whether `path` is a record of this view.
    pub fn reads(path: &Path) -> bool {
        path.begins_with(ROOT) || path.begins_with(vm_hosts::ROOT)
    }

    /// Builds the view from the replica.
    pub fn of(replica: &Replica) -> Self {
        let mut hosts = Self::default();
        for (path, _) in replica.documents(ROOT).chain(replica.documents(vm_hosts::ROOT)) {
            hosts.reload(replica, path);
        }
        hosts
    }

    /// Updates the view for a changed document. Paths of other views are ignored.
    pub fn reload(&mut self, replica: &Replica, path: &Path) {
        self.vms.reload(replica, path);
        let node = path.as_str().strip_prefix(ROOT).and_then(|node| node.parse().ok());
        // Accept only the canonical spelling of the ID, so that no node has two records.
        let Some(node) = node.filter(|node| *path == record_path(node)) else { return };
        let value = replica.document(path).and_then(|document| document.value(HOSTED));
        match value.and_then(|value| HostedGuests::deserialize(value).ok()) {
            Some(hosted) => self.by_node.insert(node, hosted.into()),
            None => self.by_node.remove(&node),
        };
    }

    /// Returns whether a VMID denotes the same guest on two nodes.
    fn is_same_guest(&self, one: &NodeId, other: &NodeId, vmid: &str) -> bool {
        let cluster = self.cluster_of(one, vmid);
        cluster.is_some() && cluster == self.cluster_of(other, vmid)
    }

    /// Returns whether a key denotes the same guest of this engine on two nodes.
    pub fn has_moved_between(&self, [one, other]: [&NodeId; 2], engine: &str, key: &str) -> bool {
        // `self.vms` is keyed by UUID alone, so the engine must be the one that the UUID implies.
        if engine == Engine::of_uuid(key).as_str() {
            return self.vms.with(one, key).is_some_and(|hosts| hosts.contains(other));
        }
        engine == Engine::Pve.as_str() && self.is_same_guest(one, other, key)
    }

    /// Returns the hosts of libvirt VMs.
    pub fn vms(&self) -> &VmHosts {
        &self.vms
    }

    /// Returns `node`, followed by the other nodes that have hosted this guest of it.
    pub fn hosts_of(&self, node: &NodeId, engine: Engine, key: &str) -> Vec<NodeId> {
        let mut hosts = vec![*node];
        if engine == Engine::Pve {
            let peers = self.by_node.keys().filter(|peer| *peer != node);
            hosts.extend(peers.filter(|peer| self.is_same_guest(node, peer, key)));
        } else if engine == Engine::of_uuid(key) {
            hosts.extend(
                self.vms.with(node, key).into_iter().flatten().filter(|host| *host != node),
            );
        }
        hosts
    }

    /// Returns the nodes that have hosted this VMID in a Proxmox VE cluster, given in hexadecimal.
    pub fn hosts_in<'a>(&'a self, cluster: &'a str, vmid: u32) -> impl Iterator<Item = &'a NodeId> {
        self.by_node
            .iter()
            .filter(move |(_, host)| host.cluster == cluster && host.vmids.contains(&vmid))
            .map(|(node, _)| node)
    }

    /// Returns the edit that adds `guests` to those that `node` has hosted, or `None` if the record
    /// is up to date.
    pub fn edit(&self, node: &NodeId, guests: &[Guest]) -> Option<(Path, Edit)> {
        let guests = guests.iter().filter(|guest| guest.engine == Engine::Pve);
        let cluster = format!("{:016x}", guests.clone().find_map(|guest| guest.pve?.cluster)?);
        let before = self.by_node.get(node).filter(|before| before.cluster == cluster);
        let mut vmids: BTreeSet<u32> = guests.filter_map(|guest| guest.id.parse().ok()).collect();
        if before.is_some_and(|before| before.vmids.is_superset(&vmids)) {
            return None;
        }
        // When the record is full, current guests replace former ones.
        let former = before.iter().flat_map(|before| before.vmids.difference(&vmids)).copied();
        let former: Vec<u32> = former.take(GUESTS_MAX.saturating_sub(vmids.len())).collect();
        vmids.extend(former);
        let set = [(Field::named(HOSTED).ok()?, json!(HostedGuests { cluster, vmids }))].into();
        Some((record_path(node), Edit { set, ..Edit::default() }))
    }

    fn cluster_of(&self, node: &NodeId, vmid: &str) -> Option<&str> {
        let hosted = self.by_node.get(node)?;
        let vmid = vmid.parse().ok()?;
        hosted.vmids.contains(&vmid).then_some(&*hosted.cluster)
    }
}

fn record_path(node: &NodeId) -> Path {
    system_record::path(&format!("{ROOT}{node}"))
}
