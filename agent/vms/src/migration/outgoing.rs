//! Checks and runs the migration of one of this node's guests.
//!
//! peerage itself sends a libvirt VM or a container that it has created, in `sender`. Proxmox VE and
//! Incus, the other *engines* that can migrate, move their other guests themselves. A check takes the
//! same path as a migration, as a dry run. So both return a list of checks, and a failed migration
//! is a failed check.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::guests::migration::{CheckKind, MigrationChecks, MigrationResult};
use peerage_api::{ApiError, HumanDuration};
use peerage_guest::vm::{ByteSize, CheckResult, MigrationCheck, VmId};
use peerage_guest::{EngineMigration, GuestError};
use peerage_inventory::{Engine, Guest, GuestKey};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_monitor_proto::tasks::warning_line;
use peerage_types::id::NodeId;
use tokio::time::{Instant, timeout};

use super::affinity::AffinityMode;
use super::tracker::check_not_drained;
use crate::Vms;
use crate::affinity::judge;
use crate::job::guest_task;
use crate::worker::failed;

const CANCEL_EFFECT: &str = "the VM stays on its node, unless that has already released it";
const NO_LOCAL_MOVE: &str = "the VM is already on that node: move its disks with `peerage guest set \
    NAME --move-disk DISK=STORAGE`";
const CANCEL_REMEDY: &str = "its engine runs the migration: cancel it there";

/// Timeout for the checks of one node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);

/// A migration that has been authorized.
#[derive(Debug, Clone)]
pub struct MigrationOrder {
    /// A guest of this node.
    pub guest: Guest,
    /// The node to move it to.
    pub target: NodeId,
    /// The storage for its disks.
    pub storage: Option<String>,
    /// The bandwidth limit, in KiB/s.
    pub bwlimit: Option<u64>,
    /// The nodes whose PCI and USB devices the user may give to the guest.
    pub device_nodes: Arc<BTreeSet<NodeId>>,
    /// How it treats the affinity rules.
    pub affinity: AffinityMode,
}

/// The statistics that the migration of a libvirt VM fills in while it runs.
#[derive(Default)]
pub(super) struct Measurements {
    pub(super) downtime_ms: Option<u64>,
    pub(super) bytes: u64,
}

impl Vms {
    /// Makes the checks of a migration, and changes nothing.
    pub async fn check_migration(&self, order: &MigrationOrder) -> MigrationChecks {
        let mut measurements = Measurements::default();
        let dry_run = Box::pin(self.check_or_migrate(order, None, &mut measurements));
        timeout(CHECK_TIMEOUT, dry_run).await.unwrap_or_else(|_| {
            let limit = HumanDuration(CHECK_TIMEOUT);
            let message =
                format!("libvirt or a storage on one of the nodes has not answered within {limit}");
            CheckKind::State.unknown(message).into()
        })
    }

    /// Starts the job, which makes the checks again.
    pub fn start_migration(&self, order: MigrationOrder, by: &str) -> JobWaiter<MigrationResult> {
        let task = guest_task("guest.migrate", &self.0.node.name(), &order.guest).by(by);
        let spec = if order.guest.is_manageable() {
            JobSpec::cancellable(task, Privilege::GuestMigrate, CANCEL_EFFECT)
        } else {
            JobSpec::uncancellable(task, Privilege::GuestMigrate, CANCEL_REMEDY)
        };
        self.0.guests.jobs().start(spec, |job| self.clone().run_migration(order, job))
    }

    pub(super) async fn cancel_job(&self, waiter: &JobWaiter<MigrationResult>, by: &str) {
        if let Some(job) = self.0.guests.jobs().running(&waiter.saved_id().await) {
            // This fails only if the job has just ended, or if the guest's engine runs the
            // migration. There is nothing to cancel here in either case.
            let _ = job.cancel(by);
        }
    }

    /// Returns the order for a migration that keeps the storages and follows the cluster's settings.
    /// The caller is responsible for the affinity rules.
    pub(super) async fn default_order(
        &self,
        guest: Guest,
        target: NodeId,
    ) -> Result<MigrationOrder, ApiError> {
        let bwlimit = self.settings().await?.migration.bwlimit;
        Ok(MigrationOrder {
            guest,
            target,
            storage: None,
            bwlimit,
            device_nodes: Arc::default(),
            affinity: AffinityMode::Ignore,
        })
    }

    async fn run_migration(
        self,
        order: MigrationOrder,
        job: JobContext,
    ) -> Result<Completion<MigrationResult>, ApiError> {
        let start = Instant::now();
        let mut measurements = Measurements::default();
        let key = order.guest.full_key();
        let node = match self.0.node.membership() {
            Some(membership) => membership.roster().name_of(&order.target),
            None => String::new(),
        };
        let name = order.guest.name.clone();

        job.report(&format!("migrating {name} to {node}"));
        let checks = Box::pin(self.check_or_migrate(&order, Some(&job), &mut measurements)).await;
        if let Some(why) = checks.failure() {
            return Err(failed(why));
        }
        let Measurements { downtime_ms, bytes } = measurements;
        let elapsed = start.elapsed();

        if !self.wait_until_listed(&order).await {
            let state = order.guest.state;
            let warning = format!(
                "{node} does not list {name} as {state} yet: check it with \
                 `peerage guest list --on {node}`"
            );
            job.report(&warning_line(&warning));
        }
        if bytes > 0 {
            report_transfer(&job, bytes, elapsed);
        }

        let summary = match downtime_ms {
            Some(downtime) => {
                format!("{name} was migrated to {node}, with a downtime of {downtime} ms")
            }
            None => format!("{name} was migrated to {node}"),
        };
        let GuestKey { engine, key } = key;
        let node_id = order.target.to_string();
        let elapsed_ms = elapsed.as_millis() as u64;
        let result =
            MigrationResult { node, node_id, engine, key, name, downtime_ms, bytes, elapsed_ms };
        Ok(Completion::ok(summary, result).stored())
    }

    /// Waits until a migrated guest has left this node's list of guests and appears in the
    /// target's, where the user's next command looks for it. Returns whether it has appeared in
    /// time.
    pub(super) async fn wait_until_listed(&self, order: &MigrationOrder) -> bool {
        let MigrationOrder { guest, target, .. } = order;
        let guests = &self.0.guests;
        let key = guest.full_key();
        let departure = guests.wait_until_unlisted(&key);
        let arrival = guests.wait_for_remote_listing(*target, |inventory| {
            inventory
                .guest(&key)
                .is_some_and(|listed| listed.state == guest.state && !listed.is_migrating())
        });
        let ((), is_listed) = tokio::join!(departure, arrival);
        is_listed
    }

    /// Migrates a guest for `job`. Without a job, it is a dry run that only makes the checks.
    /// Any failure is returned as a failed check.
    pub(super) async fn check_or_migrate(
        &self,
        order: &MigrationOrder,
        job: Option<&JobContext>,
        measurements: &mut Measurements,
    ) -> MigrationChecks {
        let Some(membership) = self.0.node.membership() else {
            return CheckKind::State.failed("this node is standalone").into();
        };
        let guest = &order.guest;
        let target_name = membership.roster().name_of(&order.target);
        if let Err(why) = check_not_drained(&membership, &order.target) {
            return CheckKind::State.failed(why).into();
        }

        let breach = self.check_rules(order, &target_name).await;
        if let (Some(job), Some(check)) = (job, &breach) {
            if check.result == CheckResult::Failed {
                return check.clone().into();
            }
            job.report(&warning_line(&check.message));
        }

        let result = if order.target == membership.me {
            Err(same_node_check(order, &target_name))
        } else if guest.is_manageable()
            && let Ok(vm) = guest.id.parse::<VmId>()
        {
            if let Err(why) = self.check_not_stale(&vm) {
                return CheckKind::State.failed(why.message).for_any_target().into();
            }
            self.send_vm(&membership, order, &vm, job, measurements).await
        } else if matches!(guest.engine, Engine::Pve | Engine::Incus) {
            self.check_or_migrate_in_engine(order, &target_name, job).await
        } else {
            let engine = guest.engine;
            let message = format!("{engine} guests cannot be migrated");
            Err(CheckKind::State.failed(message).for_any_target())
        };

        let mut checks = result.unwrap_or_else(MigrationChecks::from);
        checks.checks.extend(breach);
        if membership.labels().maintenance(&order.target).is_some() {
            let message = format!("{name} is in maintenance", name = target_name);
            checks.checks.push(CheckKind::State.warning(message));
        }
        checks
    }

    /// Returns the failed check or the warning, if the guest would break a rule on its `target`.
    async fn check_rules(&self, order: &MigrationOrder, target: &str) -> Option<MigrationCheck> {
        let (placement, guest) =
            self.placement_for(&order.guest.full_key(), &order.affinity).await?;
        Some(match judge(placement.breach(guest, order.target)?, target) {
            Ok(warning) => CheckKind::Affinity.warning(warning),
            Err(refusal) => CheckKind::Affinity.failed(refusal.message),
        })
    }

    /// Has Proxmox VE or Incus make its checks. With a job, reports their warnings and migrates.
    async fn check_or_migrate_in_engine(
        &self,
        order: &MigrationOrder,
        target: &str,
        job: Option<&JobContext>,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let checks = self.delegate_to_engine(order, target, None).await?;
        let Some(job) = job else { return Ok(checks) };
        if checks.failure().is_some() {
            return Ok(checks);
        }

        for check in &checks.checks {
            if check.result == CheckResult::Warning {
                job.report(&warning_line(&check.message));
            }
        }
        self.delegate_to_engine(order, target, Some(job)).await
    }

    /// Has Proxmox VE or Incus run the migration of its guest for `job`, which gets the engine's
    /// log. Without a job, it is a dry run.
    async fn delegate_to_engine(
        &self,
        order: &MigrationOrder,
        target: &str,
        job: Option<&JobContext>,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let MigrationOrder { guest, storage, bwlimit, .. } = order.clone();
        let migration = EngineMigration {
            guest: (&guest).into(),
            target: target.to_owned(),
            storage,
            bwlimit,
            is_running: !guest.state.is_off(),
            is_dry_run: job.is_none(),
        };
        let report = |line: &str| {
            if let Some(job) = job {
                job.print(line);
            }
        };
        self.0.guests.migrate_in_engine(migration, &report).await.map_err(|why| match why {
            GuestError::NotAllowed(_) => CheckKind::Permission
                .failed(format!("{}: {why}", self.0.node.name()))
                .for_any_target(),
            _ => CheckKind::State.unknown(why),
        })
    }
}

fn report_transfer(job: &JobContext, bytes: u64, elapsed: Duration) {
    let sent = ByteSize(bytes);
    let rate = ByteSize((bytes as f64 / elapsed.as_secs_f64()) as u64);
    job.report(&format!("sent {sent} in {:.1} s, at {rate}/s on average", elapsed.as_secs_f64()));
}

/// Returns the failed check for an order whose target, the node `name`, already has the guest.
fn same_node_check(order: &MigrationOrder, name: &str) -> MigrationCheck {
    if order.guest.is_manageable() && order.storage.is_some() {
        CheckKind::State.failed(NO_LOCAL_MOVE)
    } else {
        CheckKind::State.failed(format!("the guest is already on {name}"))
    }
}
