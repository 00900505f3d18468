//! The VMs of a node with what refers to them, and the warnings of the operations that affect them.

use std::collections::{BTreeMap, BTreeSet};

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation};

/// Returns the libvirt VMs of a node, with the backup jobs and the permissions that depend on that
/// node. For a node that is down, these are its last known VMs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetNodeVms {
    /// The node's name, id or id prefix.
    pub node: String,
}

impl Operation for GetNodeVms {
    type Answer = JsonResponse<NodeVms>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "members/{node}/vms";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The VMs of a node and what refers to them, as far as the caller may see them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeVms {
    /// The name of the node.
    pub node: String,
    /// Whether the node or its libvirt has not reported, so that it may have further VMs.
    pub incomplete: bool,
    /// The names of the VMs, and of the containers that peerage has created.
    pub vms: BTreeSet<String>,
    /// Those of them that are containers.
    #[serde(default)]
    pub containers: BTreeSet<String>,
    /// Whether the node allows failover, or has a VM with it.
    #[serde(default)]
    pub allows_failover: bool,
    /// The enabled backup jobs, by ID.
    pub jobs: BTreeMap<String, JobSelection>,
    /// Who has a grant, a deny rule or a token scope on the node or on one of the VMs, such as
    /// `user:ada`.
    pub grantees: BTreeSet<String>,
}

/// What a backup job selects on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobSelection {
    /// The names of the VMs.
    pub vms: BTreeSet<String>,
    /// Those of them that the job would not select on some other member.
    pub node_bound: BTreeSet<String>,
}

impl NodeVms {
    /// Names the VMs that each job has lost or gained since `before`.
    pub fn selection_warnings(&self, before: &Self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.incomplete_warning());
        // A VM that was created or removed in the meantime is no effect of the operation.
        let common_vms = &self.vms & &before.vms;
        let jobs: BTreeSet<&String> = self.jobs.keys().chain(before.jobs.keys()).collect();
        for job in jobs {
            let [old, new] = [before, self].map(|node| match node.jobs.get(job) {
                Some(selection) => &selection.vms & &common_vms,
                None => BTreeSet::new(),
            });
            if let Some(vms) = join_names(&(&old - &new)) {
                warnings.push(format!("the backup job {job} no longer selects these VMs: {vms}"));
            }
            if let Some(vms) = join_names(&(&new - &old)) {
                warnings.push(format!("the backup job {job} now selects these VMs: {vms}"));
            }
        }
        warnings
    }

    /// Names what the cluster loses when the node leaves or is removed.
    pub fn departure_warnings(&self) -> Vec<String> {
        let node = &self.node;
        let mut warnings = Vec::from_iter(self.incomplete_warning());
        let Some(vms) = join_names(&self.vms) else { return warnings };

        warnings.push(format!(
            "these VMs leave the cluster with {node}, and are neither stopped nor deleted: {vms}"
        ));
        warnings.extend(self.lost_backup_warnings());
        if let Some(grantees) = join_names(&self.grantees) {
            warnings.push(format!(
                "the permissions of {grantees} on {node} or its VMs have no effect without that node"
            ));
        }
        if self.vms != self.containers {
            warnings.push(format!(
                "once {node} is off, `peerage guest recover` lists the VMs that another node can \
                 take over from shared storage or from a replica"
            ));
        }
        if self.allows_failover {
            warnings.push(format!(
                "VMs with failover lose it if {node} still runs, and fail over as usual if it is dead"
            ));
        }
        if let Some(containers) = join_names(&self.containers) {
            warnings.push(format!(
                "these are containers, which another node can get only from their replicas, with \
                 `peerage guest recover`, or from their backups, with `peerage guest restore`: {containers}"
            ));
        }
        warnings
    }

    /// Names the VMs of each job, for when the node can make no more backups.
    pub fn lost_backup_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (job, selection) in &self.jobs {
            if let Some(vms) = join_names(&selection.vms) {
                warnings.push(format!("the backup job {job} stops backing up these VMs: {vms}"));
            }
        }
        warnings
    }

    /// Names the backups that wait while the node is in maintenance.
    pub fn maintenance_warnings(&self) -> Vec<String> {
        let node = &self.node;
        let mut warnings = Vec::from_iter(self.incomplete_warning());
        for (job, selection) in &self.jobs {
            if let Some(vms) = join_names(&selection.vms) {
                warnings.push(format!(
                    "until the maintenance ends, the backup job {job} skips these VMs while they \
                     are on {node}: {vms}"
                ));
            }
        }
        warnings
    }

    /// Names the VMs that can drop out of a job when they move to another node.
    pub fn migration_warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (job, selection) in &self.jobs {
            if let Some(vms) = join_names(&selection.node_bound) {
                warnings.push(format!(
                    "the backup job {job} selects by node, so a migration can take these VMs out \
                     of it: {vms}"
                ));
            }
        }
        warnings
    }

    /// Warns only if something refers to VMs, because many clusters have none.
    fn incomplete_warning(&self) -> Option<String> {
        let has_references = !self.jobs.is_empty() || !self.grantees.is_empty();
        if !self.incomplete || !has_references {
            return None;
        }
        let node = &self.node;
        Some(format!("{node} has not reported its VMs, so it is unknown which are affected"))
    }
}

/// Returns all names with commas between them, or `None` if there is none.
pub fn join_names(names: &BTreeSet<String>) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    Some(Vec::from_iter(names.iter().map(String::as_str)).join(", "))
}
