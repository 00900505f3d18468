//! The replicated part of failover: whether it is disarmed, and which nodes take part.
//!
//! Neither decides who runs a VM, which only the leases on its storage do. The nodes' entries show
//! the others whom to wait for in a takeover, and whom to ask for the status.

use std::collections::{BTreeMap, BTreeSet};

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const CLUSTER: &str = "@failover/cluster";
const NODES: &str = "@failover/node/";

/// The field of [`CLUSTER`]. Arming sets it to null.
const DISARMED: &str = "disarmed";

/// The field of a node's entry.
const STORAGES: &str = "storages";

/// The order that makes VMs run without their leases.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disarmament {
    /// Who has given it.
    pub by: String,
    /// When, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Why, if that was stated.
    pub reason: Option<String>,
}

/// What the replica has about failover.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FailoverRecords {
    /// The order to disarm, while it is in effect.
    pub disarmed: Option<Disarmament>,
    /// The nodes that allow failover or have a VM with it, and the storages that they supervise.
    pub nodes: BTreeMap<NodeId, BTreeSet<String>>,
}

impl FailoverRecords {
    /// Reads the records.
    pub fn read(replica: &Replica) -> Self {
        let cluster = replica.document(&system_record::path(CLUSTER));
        let mut nodes = BTreeMap::new();
        for (path, document) in replica.documents(NODES) {
            if let Some(Ok(node)) = path.as_str().strip_prefix(NODES).map(str::parse)
                && let Some(storages) = system_record::read(document, STORAGES)
            {
                nodes.insert(node, storages);
            }
        }
        Self { disarmed: cluster.and_then(|record| system_record::read(record, DISARMED)), nodes }
    }
}

/// Returns the edit that disarms failover, or with `None` arms it.
pub fn disarmament_edit(order: Option<&Disarmament>) -> (Path, Edit) {
    system_record::set(system_record::path(CLUSTER), DISARMED, &order)
}

/// Returns the edit that sets a node's entry, or with `None` removes it.
pub fn node_edit(node: NodeId, storages: Option<&BTreeSet<String>>) -> (Path, Edit) {
    let path = system_record::path(&format!("{NODES}{node}"));
    match storages {
        Some(storages) => system_record::set(path, STORAGES, storages),
        None => system_record::remove(path),
    }
}
