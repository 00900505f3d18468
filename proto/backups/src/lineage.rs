//! The clusters from whose backups this one was restored, directly or through another.
//!
//! Their backups of guests are this cluster's to trust. They become its own to prune only once a
//! user has confirmed that the former cluster is gone, because a restore can be a trial.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use peerage_cluster::roster::is_same_name;
use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};

use crate::jobs::BackupJob;
use crate::schedule::BackupSchedule;

const CLUSTERS: &str = "@lineage/cluster/";
const MEMBERS: &str = "@lineage/member/";
/// Has a record `NODE/UUID` for each guest that is on trial.
const TRIALS: &str = "@lineage/trial/";
const FIELD: &str = "record";

/// A cluster that this one was restored from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FormerCluster {
    /// Whether a user has confirmed that it no longer runs.
    pub is_gone: bool,
    /// Its name.
    pub name: String,
    /// When its index of VMs was saved, in milliseconds since 1970. 0 if that is unknown.
    pub indexed_ms: u64,
    /// The jobs that resume once it is gone.
    pub paused_jobs: Vec<String>,
    /// The schedule that resumes once it is gone.
    pub paused_schedule: Option<BackupSchedule>,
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

    /// Returns whether all of them are known to be gone.
    pub fn are_all_gone(replica: &Replica) -> bool {
        Self::all(replica).values().all(|cluster| cluster.is_gone)
    }

    /// Returns the edits that mark all of them as gone, and resume their jobs and their schedule.
    ///
    /// Their pins stay, so this accepts no change of a storage that was made since the restore.
    pub fn confirmation_edits(replica: &Replica, now_ms: u64) -> Vec<(Path, Edit)> {
        let mut clusters = Vec::from_iter(Self::all(replica));
        clusters.retain(|(_, cluster)| !cluster.is_gone);
        // The later cluster's edit of a job or of the schedule replaces that of the earlier one.
        clusters.sort_by_key(|(_, cluster)| cluster.indexed_ms);

        let jobs = BackupJob::all(replica);
        let lacks_schedule =
            BackupSchedule::of(replica).is_none() && BackupSchedule::has_passphrase(replica);
        let mut edits = Vec::new();
        for (id, cluster) in clusters {
            for job_id in cluster.paused_jobs {
                let Some(job) = jobs.get(&job_id).filter(|job| !job.enabled) else { continue };
                edits.push(
                    BackupJob { enabled: true, since_ms: now_ms, ..job.clone() }.edit(&job_id),
                );
            }
            if lacks_schedule && let Some(schedule) = cluster.paused_schedule {
                edits.push(BackupSchedule { set_ms: now_ms, ..schedule }.edit());
            }

            let Self { name, indexed_ms, .. } = cluster;
            edits.push(Self { is_gone: true, name, indexed_ms, ..Self::default() }.edit(&id));
        }
        BTreeMap::from_iter(edits).into_iter().collect()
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
    /// Whether its settings wait for a host that takes its place.
    pub is_vacant: bool,
    /// The node that has taken its place.
    pub successor: Option<NodeId>,
}

impl FormerMember {
    /// Reads all of them, by their IDs.
    pub fn all(replica: &Replica) -> BTreeMap<NodeId, Self> {
        let members = replica.documents(MEMBERS).filter_map(|(path, document)| {
            let id = path.as_str().strip_prefix(MEMBERS)?.parse().ok()?;
            Some((id, system_record::read(document, FIELD)?))
        });
        members.collect()
    }

    /// Returns the vacant place that a new member takes: the one with its ID, or else with its name.
    pub fn vacancy_for(replica: &Replica, node: NodeId, name: &str) -> Option<(NodeId, Self)> {
        let mut members = Self::all(replica);
        members.retain(|_, member| member.is_vacant);
        let own = members.remove_entry(&node);
        own.or_else(|| members.into_iter().find(|(_, member)| is_same_name(&member.name, name)))
    }

    /// Reads the former member with this ID.
    pub fn of(replica: &Replica, id: &NodeId) -> Option<Self> {
        system_record::read(replica.document(&member_path(id))?, FIELD)
    }

    /// Returns the edit that stores it.
    pub fn edit(&self, id: &NodeId) -> (Path, Edit) {
        system_record::set(member_path(id), FIELD, self)
    }
}

/// Returns the edit that puts a restored guest of `node` on trial, if one of `former_hosts` may still run
/// it in a former cluster. A guest *on trial* does not start at boot.
pub fn trial_edit(
    replica: &Replica,
    node: NodeId,
    uuid: &str,
    former_hosts: &BTreeSet<NodeId>,
) -> Option<(Path, Edit)> {
    let had_former_host = former_hosts.iter().any(|host| FormerMember::of(replica, host).is_some());
    if !had_former_host || FormerCluster::are_all_gone(replica) {
        return None;
    }
    Some(system_record::set(trial_path(node, uuid), FIELD, &true))
}

/// Returns the edit that ends the trial of a guest.
pub fn end_trial_edit(node: NodeId, uuid: &str) -> (Path, Edit) {
    system_record::remove(trial_path(node, uuid))
}

/// Returns the guests of `node` that are on trial.
pub fn guests_on_trial<Id: FromStr + Ord>(replica: &Replica, node: NodeId) -> BTreeSet<Id> {
    let prefix = format!("{TRIALS}{node}/");
    let records =
        replica.documents(&prefix).filter(|(_, document)| document.value(FIELD).is_some());
    records.filter_map(|(path, _)| path.as_str().strip_prefix(&prefix)?.parse().ok()).collect()
}

fn trial_path(node: NodeId, uuid: &str) -> Path {
    system_record::path(&format!("{TRIALS}{node}/{uuid}"))
}

fn member_path(id: &NodeId) -> Path {
    system_record::path(&format!("{MEMBERS}{id}"))
}
