//! The nodes between which a libvirt VM has been migrated.
//!
//! A VM's permissions and tags are stored under a node, and apply across these nodes. Before a
//! migration begins, its source and its target each write both nodes to their own field of
//! `@vm/UUID`. A deny rule therefore holds on the target even if replication lags. The record
//! outlasts the VM, as its deny rules do, because they still hide its tasks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use peerage_crdt::{Edit, Field, Path, Replica};
use peerage_types::id::NodeId;
use serde::Deserialize;
use serde_json::json;

/// The path prefix of the records.
pub const ROOT: &str = "@vm/";

/// The hosts of each VM, by UUID.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VmHosts(Arc<BTreeMap<String, BTreeSet<NodeId>>>);

impl VmHosts {
    /// Returns the edit with which `me` records a migration of the VM `uuid` from or to `peer`, or
    /// `None` if both nodes are already recorded.
    pub fn edit(&self, uuid: &str, me: NodeId, peer: NodeId) -> Option<(Path, Edit)> {
        let mut hosts = self.all(uuid);
        if hosts.contains(&me) && hosts.contains(&peer) {
            return None;
        }
        hosts.insert(me);
        hosts.insert(peer);

        let host_ids: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let field = Field::named(&format!("by-{me}")).ok()?;
        let path: Path = format!("{ROOT}{uuid}").parse().ok()?;
        let edit = Edit { set: [(field, json!(host_ids))].into(), ..Edit::default() };
        Some((path, edit))
    }

    /// Returns all nodes that have hosted a VM.
    pub fn all(&self, uuid: &str) -> BTreeSet<NodeId> {
        self.0.get(uuid).cloned().unwrap_or_default()
    }

    /// Reads the hosts of one VM again, if `path` is the record of a VM.
    pub(super) fn reload(&mut self, replica: &Replica, path: &Path) {
        let Some(uuid) = path.as_str().strip_prefix(ROOT) else { return };
        let hosts = read_hosts(replica, path);
        let hosts_by_vm = Arc::make_mut(&mut self.0);
        if hosts.is_empty() {
            hosts_by_vm.remove(uuid);
        } else {
            hosts_by_vm.insert(uuid.to_owned(), hosts);
        }
    }

    /// Returns the hosts of a VM, if `node` is one of them.
    pub fn with(&self, node: &NodeId, uuid: &str) -> Option<&BTreeSet<NodeId>> {
        self.0.get(uuid).filter(|hosts| hosts.contains(node))
    }
}

/// Returns the union of the nodes in all fields of a VM's record. Skips malformed entries.
fn read_hosts(replica: &Replica, path: &Path) -> BTreeSet<NodeId> {
    let mut hosts = BTreeSet::new();
    let Some(document) = replica.document(path) else { return hosts };
    for (_, value, _) in document.fields() {
        let Ok(ids) = Vec::<String>::deserialize(value) else { continue };
        hosts.extend(ids.iter().filter_map(|id| id.parse::<NodeId>().ok()));
    }
    hosts
}
