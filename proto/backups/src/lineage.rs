//! The clusters from whose backups this one was restored, directly or through another.
//!
//! Their backups of guests are this cluster's to trust. They become its own to prune only once a
//! user has confirmed that the former cluster is gone, because a restore can be a trial.

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

const CLUSTERS: &str = "@lineage/cluster/";
const MEMBERS: &str = "@lineage/member/";
const FIELD: &str = "record";

/// A cluster that this one was restored from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerCluster {
    /// Whether a user has confirmed that it no longer runs.
    pub is_gone: bool,
}

impl FormerCluster {
    /// Reads all of them, by their IDs.
    pub fn all(replica: &Replica) -> BTreeMap<String, Self> {
        let mut clusters = BTreeMap::new();
        for (path, document) in replica.documents(CLUSTERS) {
            if let Some(id) = path.as_str().strip_prefix(CLUSTERS)
                && let Some(cluster) = system_record::read(document, FIELD)
            {
                clusters.insert(id.to_owned(), cluster);
            }
        }
        clusters
    }

    /// Returns the edit that stores it.
    pub fn edit(&self, id: &str) -> (Path, Edit) {
        system_record::set(system_record::path(&format!("{CLUSTERS}{id}")), FIELD, self)
    }
}

/// A node that was, at any time, a member of a [`FormerCluster`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerMember {
    /// The ID of its cluster.
    pub cluster: String,
    /// Its name.
    pub name: String,
}

impl FormerMember {
    /// Reads the former member with this ID.
    pub fn of(replica: &Replica, id: &NodeId) -> Option<Self> {
        system_record::read(replica.document(&member_path(id))?, FIELD)
    }

    /// Returns the edit that stores it.
    pub fn edit(&self, id: &NodeId) -> (Path, Edit) {
        system_record::set(member_path(id), FIELD, self)
    }
}

fn member_path(id: &NodeId) -> Path {
    system_record::path(&format!("{MEMBERS}{id}"))
}
