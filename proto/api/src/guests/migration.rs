//! The API operations that migrate guests between nodes, and that resolve a migration in doubt.
//!
//! A migration is in doubt if it was interrupted, and one side can neither finish nor undo it yet.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::VmId;
pub use peerage_guest::vm::{
    CheckKind, CheckResult, MigrationCheck, MigrationChecks, MigrationId, MigrationPhase,
    Resolution,
};
use peerage_inventory::Engine;
pub use peerage_inventory::{IN_DOUBT_STATUS, MIGRATING_STATUS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::vms::vm_resource;
use crate::{JsonResponse, Method, Operation, Recording};

/// The health warning of a node with a migration in doubt. Everyone sees it, so it names no VM.
pub const IN_DOUBT_NOTICE: &str = "the migration of a VM is in doubt";

/// Client timeout for the checks of all nodes, or for a resolution.
const CHECKS_TIMEOUT: Duration = Duration::from_secs(120);

/// Migrates a guest, live if it runs. It also needs `guest.migrate` on the target, and `settings.use`
/// on `storage`. Proxmox VE and Incus migrate their own guests, within their own clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MigrateGuest {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// The name or ID of the node to move it to. The default is the one with the guest's replica, or else the most free memory
    /// that passes the checks and is not in maintenance. The affinity rules come before both.
    #[serde(default)]
    pub target: Option<String>,
    /// The storage for its disks. By default each keeps the ID of its storage.
    #[serde(default)]
    pub storage: Option<String>,
    /// The bandwidth limit in KiB/s, or 0 for none. The default is `bwlimit` in `options`, which
    /// only a caller with `dc.modify` may exceed.
    #[serde(default)]
    pub bwlimit: Option<u64>,
    /// Whether to only make the checks. Without `target`, they are made for several nodes.
    #[serde(default)]
    pub dry_run: bool,
    /// Whether to ignore the affinity rules, which needs `dc.modify`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ignore_affinity: bool,
}

impl MigrateGuest {
    /// Returns a request without options.
    pub fn new(node: String, engine: Engine, key: String, target: Option<String>) -> Self {
        let (storage, bwlimit) = (None, None);
        Self { node, engine, key, target, storage, bwlimit, dry_run: false, ignore_affinity: false }
    }
}

impl Operation for MigrateGuest {
    type Answer = JsonResponse<MigrationTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/migrate";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// The checks of a migration, and its task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationTask {
    /// The name of the guest's node.
    pub node: String,
    /// The guest's name.
    pub name: String,
    /// The name of the target. Null for a dry run in which no node has passed the checks.
    pub target: Option<String>,
    /// The ID of the task. Null for a dry run.
    pub task: Option<String>,
    /// Up to 24 of the nodes that were checked. Those that passed come first, by free memory.
    pub candidates: Vec<MigrationCandidate>,
}

/// A node with the checks of a migration to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationCandidate {
    /// Its name.
    pub node: String,
    /// Its ID.
    pub id: String,
    /// The checks.
    #[serde(flatten)]
    pub checks: MigrationChecks,
}

/// The result of a migration's task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationResult {
    /// The name of the guest's new node.
    pub node: String,
    /// The ID of that node.
    pub node_id: String,
    /// The guest's engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// Its name.
    pub name: String,
    /// How long it was paused, in milliseconds. Null if it did not run, or if that is unknown.
    pub downtime_ms: Option<u64>,
    /// The bytes of memory and disks that peerage has sent.
    pub bytes: u64,
    /// How long the migration took, in milliseconds.
    pub elapsed_ms: u64,
}

/// Lists the migrations of libvirt VMs that are running or unfinished, once for each of their nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListMigrations {}

impl Operation for ListMigrations {
    type Answer = JsonResponse<MigrationList>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "migrations";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// The migrations that the nodes have reported.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationList {
    /// The migrations.
    pub migrations: Vec<Migration>,
    /// The names of the nodes that have not answered, whose migrations are unknown.
    pub missing: Vec<String>,
}

/// One node's side of a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Migration {
    /// Its ID, which both sides share.
    pub id: MigrationId,
    /// The name of the node that reports it.
    pub node: String,
    /// The ID of that node.
    pub node_id: String,
    /// The name of the other node.
    pub peer: String,
    /// The VM's UUID.
    pub uuid: VmId,
    /// The VM's name.
    pub name: String,
    /// This side's phase.
    pub phase: MigrationPhase,
    /// Whether it was interrupted, and this side cannot finish or undo it yet.
    pub in_doubt: bool,
    /// Whether an operator can decide it with [`ResolveMigration`].
    pub resolvable: bool,
    /// What this side waits for, and why.
    pub message: String,
}

/// Decides a migration that is in doubt, in place of a node that is gone for good. It is refused if
/// the other node can still decide. It also needs `guest.modify`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ResolveMigration {
    /// The name or ID of the node that remains.
    pub node: String,
    /// The VM's UUID.
    pub uuid: VmId,
    /// What becomes of that node's copy.
    pub resolution: Resolution,
}

impl Operation for ResolveMigration {
    type Answer = JsonResponse<ResolvedMigration>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/resolve-migration";
    const PRIVILEGE: Privilege = Privilege::GuestMigrate;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn timeout(&self) -> Duration {
        CHECKS_TIMEOUT
    }
}

/// What a resolution has done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ResolvedMigration {
    /// One line for each step, such as a volume that was kept.
    pub lines: Vec<String>,
}

/// Says why none of the candidates can take a guest.
pub fn explain_no_target(candidates: &[MigrationCandidate]) -> String {
    /// Maximum number of nodes whose reasons are listed.
    const REASONS_MAX: usize = 3;

    let mut failures = Vec::new();
    for candidate in candidates {
        if let Some(why) = candidate.checks.failure() {
            failures.push((candidate.node.as_str(), why));
        }
    }

    let Some((_, first_reason)) = failures.first() else {
        return "there is no other node that you may migrate it to".to_owned();
    };
    if failures.iter().all(|(_, why)| why == first_reason) {
        return first_reason.clone();
    }

    // The reasons differ, so each must name its node.
    let mut reasons = Vec::new();
    for (node, why) in failures.into_iter().take(REASONS_MAX) {
        if why.contains(node) {
            reasons.push(why);
        } else {
            reasons.push(format!("{node}: {why}"));
        }
    }
    reasons.join("; ")
}
