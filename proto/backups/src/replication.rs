//! Which guests are replicated, where to, and how often.
//!
//! A guest has a policy of its own, or else that of the first job that selects it. Its *home* is the last
//! node that has had it and is not one of the policy's. When the guest moves to one of those, its home
//! takes that node's place, which reverses the direction.

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The shortest interval between two rounds, in seconds.
pub const EVERY_S_MIN: u32 = 15;
/// The default of that interval.
pub const DEFAULT_EVERY_S: u32 = 60;

const GUESTS: &str = "@replication/guest/";
const HOMES: &str = "@replication/home/";
const JOBS: &str = "@replication/job/";
const FIELD: &str = "record";

/// How a guest is replicated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationPolicy {
    /// The nodes that keep a replica.
    pub nodes: Vec<NodeId>,
    /// The interval between two rounds, in seconds.
    pub every_s: u32,
    /// The storage for the replicas. By default each disk keeps the ID of its storage.
    pub storage: Option<String>,
    /// The limit of the bandwidth, in KiB/s. The default is that of migrations.
    pub bwlimit: Option<u64>,
}

impl ReplicationPolicy {
    /// Reads the policy that a guest has itself.
    pub fn of_guest(replica: &Replica, uuid: &str) -> Option<Self> {
        read(replica, GUESTS, uuid)
    }

    /// Returns the edit that stores or removes the policy of a guest.
    pub fn guest_edit(uuid: &str, policy: Option<&Self>) -> (Path, Edit) {
        edit(GUESTS, uuid, policy)
    }

    /// Returns the nodes that keep a replica of a guest of `owner`.
    pub fn targets(&self, owner: NodeId, home: Option<NodeId>) -> Vec<NodeId> {
        let home = home.filter(|home| *home != owner && !self.nodes.contains(home));
        self.nodes
            .iter()
            .filter_map(|node| if *node == owner { home } else { Some(*node) })
            .collect()
    }
}

/// A policy for all guests that match a filter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicationJob {
    /// The filter that selects its guests, or `all`.
    pub target: String,
    /// The filter of the guests that it leaves out. Empty for none.
    pub exclude: String,
    /// How they are replicated.
    pub policy: ReplicationPolicy,
}

impl ReplicationJob {
    /// Reads all jobs, by ID.
    pub fn all(replica: &Replica) -> BTreeMap<String, Self> {
        let jobs = replica.documents(JOBS).filter_map(|(path, document)| {
            Some((
                path.as_str().strip_prefix(JOBS)?.to_owned(),
                system_record::read(document, FIELD)?,
            ))
        });
        jobs.collect()
    }

    /// Returns the edit that stores or removes a job. `id` must be valid for a backup job.
    pub fn edit(id: &str, job: Option<&Self>) -> (Path, Edit) {
        edit(JOBS, id, job)
    }
}

/// Reads the home of a guest.
pub fn home_of(replica: &Replica, uuid: &str) -> Option<NodeId> {
    read(replica, HOMES, uuid)
}

/// Returns the edit that stores the home of a guest.
pub fn home_edit(uuid: &str, home: NodeId) -> (Path, Edit) {
    edit(HOMES, uuid, Some(&home))
}

/// Returns the edits that delete the policy and the home of a guest that was removed.
pub fn removed_guest_edits(replica: &Replica, uuid: &str) -> Vec<(Path, Edit)> {
    let mut paths = Vec::from([GUESTS, HOMES].map(|root| path(root, uuid)));
    paths.retain(|path| replica.document(path).is_some());
    paths.into_iter().map(system_record::remove).collect()
}

fn read<T: DeserializeOwned>(replica: &Replica, root: &str, key: &str) -> Option<T> {
    system_record::read(replica.document(&format!("{root}{key}").parse().ok()?)?, FIELD)
}

fn edit(root: &str, key: &str, value: Option<&impl Serialize>) -> (Path, Edit) {
    match value {
        Some(value) => system_record::set(path(root, key), FIELD, value),
        None => system_record::remove(path(root, key)),
    }
}

fn path(root: &str, key: &str) -> Path {
    system_record::path(&format!("{root}{key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn home_takes_the_place_of_the_node_that_has_the_guest() {
        let [a, b, c] = [1, 2, 3].map(|byte| NodeId([byte; 32]));
        for (nodes, owner, home, expected) in [
            (vec![b], a, Some(a), vec![b]),
            (vec![b], b, Some(a), vec![a]),
            (vec![b], c, Some(a), vec![b]),
            (vec![b], b, None, vec![]),
            (vec![b, c], b, Some(a), vec![a, c]),
            (vec![a, b], b, Some(a), vec![a]),
        ] {
            let policy = ReplicationPolicy { nodes, every_s: 60, storage: None, bwlimit: None };
            assert_eq!(policy.targets(owner, home), expected);
        }
    }
}
