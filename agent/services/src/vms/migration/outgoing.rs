//! Checks and runs the migration of one of this node's guests.
//!
//! A libvirt VM is sent by a worker, over a bulk connection to the target. Proxmox VE and Incus
//! migrate their guests themselves. A check takes the same path as a migration, as a dry run.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_api::migration::{CheckKind, MigrationChecks, MigrationResult};
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_guest::vm::{
    ByteSize, Departure, MigrationCheck, MigrationPhase, VmError, VmErrorKind, VmEvent, VmId,
    VmOutcome, VmRequest,
};
use peerage_guest::{EngineMigration, GuestError};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter};
use peerage_mesh::BulkRoute;
use peerage_model::access::Privilege;
use peerage_model::guests::{Engine, Guest, GuestKey};
use peerage_model::tasks::TaskRecord;
use peerage_node::membership::Membership;
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use peerage_types::links::canonical;
use tokio::time::{Instant, sleep, timeout};

use super::protocol::{Control, Request, VmHistory};
use super::proxy::Meter;
use super::session::{PeerEnd, Session, SessionEnd};
use super::tracker::check_not_drained;
use crate::vms::identity::guest_key;
use crate::vms::{Vms, unexpected_outcome};

const CANCEL_EFFECT: &str = "the VM stays on its node, unless that has already released it";
const NO_LOCAL_MOVE: &str = "disks cannot be moved within a node: migrate the VM to another node \
    and back with --storage, or stop it, back it up, and restore it with --in-place --storage";
const CANCEL_REMEDY: &str = "its engine runs the migration: cancel it there";

/// Timeout for the checks of one node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(25);

/// How long a job tries to settle its interrupted migration before it reports, and how often.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE_INTERVAL: Duration = Duration::from_millis(500);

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
}

/// What an attempt has observed.
#[derive(Default)]
struct Measurements {
    downtime_ms: Option<u64>,
    bytes: u64,
}

/// Where a VM is after an interrupted migration.
enum Outcome {
    Moved,
    Stayed { is_running: bool },
}

impl Vms {
    /// Makes the checks of a migration, and changes nothing.
    pub async fn check_migration(&self, order: &MigrationOrder) -> MigrationChecks {
        let mut measured = Measurements::default();
        let dry_run = Box::pin(self.attempt(order, None, &mut measured));
        match timeout(CHECK_TIMEOUT, dry_run).await {
            Ok(checks) => checks,
            Err(_) => {
                let limit = HumanDuration(CHECK_TIMEOUT);
                let message = format!(
                    "libvirt or a storage on one of the nodes has not answered within {limit}"
                );
                CheckKind::State.unknown(message).into()
            }
        }
    }

    /// Starts the job, which makes the checks again.
    pub fn start_migration(&self, order: MigrationOrder, by: &str) -> JobWaiter<MigrationResult> {
        let key = order.guest.full_key();
        let subject = format!("guest/{}/{}", key.engine, key.key);
        let name = self.qualified_name(&key, &order.guest.name);
        let task = TaskRecord::new("guest.migrate", &name, subject).by(by);
        let spec = match key.engine {
            Engine::Libvirt => JobSpec::cancellable(task, Privilege::GuestMigrate, CANCEL_EFFECT),
            _ => JobSpec::uncancellable(task, Privilege::GuestMigrate, CANCEL_REMEDY),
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

    pub(super) fn qualified_name(&self, guest: &GuestKey, name: &str) -> String {
        format!("{}/{}:{name}", self.0.node.name(), guest.engine)
    }

    async fn run_migration(
        self,
        order: MigrationOrder,
        job: JobContext,
    ) -> Result<Completion<MigrationResult>, ApiError> {
        let start = Instant::now();
        let mut measured = Measurements::default();
        let key = order.guest.full_key();
        let node = match self.0.node.membership() {
            Some(membership) => membership.roster().name_of(&order.target),
            None => String::new(),
        };
        let name = order.guest.name.clone();

        job.report(&format!("migrating {name} to {node}"));
        let checks = Box::pin(self.attempt(&order, Some(&job), &mut measured)).await;
        if let Some(why) = checks.failure() {
            return Err(ApiError::new(ErrorCode::Failed, why));
        }
        let Measurements { downtime_ms, bytes } = measured;
        let elapsed = start.elapsed();

        if !self.wait_until_listed(&order).await {
            let state = order.guest.state;
            job.report(&format!(
                "warning: {node} does not list {name} as {state} yet: check it with \
                 `peerage guest list --on {node}`"
            ));
        }
        if bytes > 0 {
            let sent = ByteSize(bytes);
            let rate = ByteSize((bytes as f64 / elapsed.as_secs_f64()) as u64);
            job.report(&format!(
                "sent {sent} in {:.1} s, at {rate}/s on average",
                elapsed.as_secs_f64()
            ));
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

    /// Waits until both nodes list a migrated guest on the target, where the user's next command
    /// looks for it. Returns whether the target does.
    async fn wait_until_listed(&self, order: &MigrationOrder) -> bool {
        let MigrationOrder { guest, target, .. } = order;
        let guests = &self.0.guests;
        let key = guest.full_key();
        let has_arrived = |listed: &Guest| listed.state == guest.state && !listed.is_migrating();
        let departure =
            guests.wait_for_listing(key.engine, |inventory| inventory.guest(&key).is_none());
        let arrival = guests.wait_for_remote_listing(*target, |inventory| {
            inventory.guest(&key).is_some_and(has_arrived)
        });
        let ((), is_listed) = tokio::join!(departure, arrival);
        is_listed
    }

    /// Migrates a guest for `job`. Without a job, it is a dry run that only makes the checks.
    /// Any failure is returned as a failed check.
    async fn attempt(
        &self,
        order: &MigrationOrder,
        job: Option<&JobContext>,
        measured: &mut Measurements,
    ) -> MigrationChecks {
        let Some(membership) = self.0.node.membership() else {
            return CheckKind::State.failed("this node is standalone").into();
        };
        let guest = &order.guest;
        let name = membership.roster().name_of(&order.target);
        if let Err(why) = check_not_drained(&membership, &order.target) {
            return CheckKind::State.failed(why).into();
        }

        let checks = match (guest.engine, guest.id.parse()) {
            (Engine::Libvirt, _) if order.target == membership.me && order.storage.is_some() => {
                Err(CheckKind::State.failed(NO_LOCAL_MOVE))
            }
            _ if order.target == membership.me => {
                Err(CheckKind::State.failed(format!("the guest is already on {name}")))
            }
            (Engine::Libvirt, Ok(vm)) => self.send_vm(&membership, order, &vm, job, measured).await,
            (Engine::Pve | Engine::Incus, _) => self.delegate(order, &name, job.is_none()).await,
            (engine, _) => Err(CheckKind::State
                .failed(format!("{engine} guests cannot be migrated"))
                .for_any_target()),
        };

        let mut checks = checks.unwrap_or_else(MigrationChecks::from);
        if membership.marks().maintenance(&order.target).is_some() {
            checks.checks.push(CheckKind::State.warning(format!("{name} is in maintenance")));
        }
        checks
    }

    /// Has Proxmox VE or Incus check or run the migration of its guest.
    async fn delegate(
        &self,
        order: &MigrationOrder,
        target: &str,
        is_dry_run: bool,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let MigrationOrder { guest, storage, bwlimit, .. } = order.clone();
        let is_running = !guest.state.is_off();
        let target = target.to_owned();
        let migration = EngineMigration {
            guest: (&guest).into(),
            target,
            storage,
            bwlimit,
            is_running,
            is_dry_run,
        };
        self.0.guests.migrate_in_engine(migration).await.map_err(|why| match why {
            GuestError::NotAllowed(_) => CheckKind::Permission
                .failed(format!("{}: {why}", self.0.node.name()))
                .for_any_target(),
            _ => CheckKind::State.unknown(why),
        })
    }

    /// Runs the source's side of a libvirt VM's migration. Without a job, it is a dry run.
    async fn send_vm(
        &self,
        membership: &Membership,
        order: &MigrationOrder,
        vm: &VmId,
        job: Option<&JobContext>,
        measured: &mut Measurements,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let to_check = |why: ApiError| CheckKind::State.unknown(why);
        let settings = self.settings().await.map_err(to_check)?;
        let node = self.0.node.name();
        let target = membership.roster().name_of(&order.target);
        let is_dry_run = job.is_none();

        let mut history = VmHistory::default();
        if !is_dry_run {
            self.record_hosts(membership, vm, order.target).await.map_err(to_check)?;
            self.enable_recovery_at_start().await;
            history = self.export_vm_history(vm);
        }

        let addresses = match settings.migration.network {
            Some(network) => Some(addresses_in(membership, order.target, network).await?),
            None => None,
        };
        let route = match addresses.as_deref() {
            Some(addresses) => BulkRoute::Only(addresses),
            None => BulkRoute::Direct,
        };
        let request = Request::Migrate { vm: vm.clone(), is_dry_run, history };
        let control = Control::open(membership, order.target, route, &request).await?;
        let connection = describe_connection(&control, order.bwlimit);

        let departure = Departure {
            vm: vm.clone(),
            peer: order.target.to_string(),
            storage: order.storage.clone(),
        };
        let mut context = settings.context_with(|_| true);
        context.is_dry_run = is_dry_run;
        let worker =
            self.0.guests.helper().start_vm_worker(VmRequest::Send(departure), context).await;
        let worker = worker.map_err(|why| helper_error_check(&node, &why).for_any_target())?;
        if let Some(job) = job {
            job.report(&connection);
        }

        let meter = Arc::new(Meter::new(order.bwlimit));
        let mut migration_id = None;
        let session = Session { membership, control, meter: meter.clone(), is_source: true, job };
        let observe = |event| match event {
            VmEvent::Downtime(milliseconds) => measured.downtime_ms = Some(milliseconds),
            VmEvent::Paused => meter.lift_limit(),
            event => self.track(event, &mut migration_id),
        };
        let SessionEnd { result, peer } = session.run(worker, observe).await;
        measured.bytes = meter.sent();
        if !is_dry_run {
            self.end_session(migration_id.as_ref());
        }

        let cause = match result {
            Ok(VmOutcome::Checked(mut checks)) => {
                checks.checks.extend([
                    CheckKind::Permission.ok("both helpers allow migrations"),
                    CheckKind::Connection.ok(connection),
                ]);
                return Ok(checks);
            }
            Ok(_) => to_check(unexpected_outcome()),
            Err(error) => failure_cause(&error, peer, &node, &target),
        };
        // The worker has reported no phase, so there is no outcome to wait for.
        if migration_id.is_none() {
            return Err(cause);
        }
        self.conclude_interrupted(&order.guest, vm, &node, &cause.message, job).await
    }

    fn export_vm_history(&self, vm: &VmId) -> VmHistory {
        let key = guest_key(vm);
        let graphs = self.0.resources.export_guest_history(&key).unwrap_or_default();
        VmHistory { events: self.0.guests.export_history(&key), graphs: BASE64.encode(&graphs) }
    }

    /// Returns the result of a migration from `node` that was interrupted for the reason `why`.
    /// The migration succeeds if the VM has moved nevertheless.
    async fn conclude_interrupted(
        &self,
        guest: &Guest,
        vm: &VmId,
        node: &str,
        why: &str,
        job: Option<&JobContext>,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let name = &guest.name;
        let message = match self.await_outcome(vm).await {
            Some(Outcome::Moved) => {
                if let Some(job) = job {
                    job.report(&format!(
                        "warning: the VM has moved, but the migration did not end cleanly: {why}"
                    ));
                }
                return Ok(MigrationChecks::default());
            }
            Some(Outcome::Stayed { is_running: false }) if !guest.state.is_off() => {
                format!("{name} stays on {node}, but is no longer running: {why}")
            }
            Some(Outcome::Stayed { .. }) => format!("{name} stays on {node}: {why}"),
            None => format!(
                "the migration of {name} is in doubt, and the nodes finish or undo it when they \
                 can: {why}; see `peerage guest migration list`"
            ),
        };
        Err(CheckKind::State.failed(message))
    }

    /// Settles an interrupted migration, and returns its outcome, if that becomes known.
    async fn await_outcome(&self, vm: &VmId) -> Option<Outcome> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            self.load_migrations().await.ok()?;
            let entries = self.0.migrations.interrupted();
            let locking =
                entries.iter().find(|entry| entry.state.vm == *vm && entry.state.phase.locks_vm());
            let Some(entry) = locking else { break };
            if Instant::now() >= deadline {
                return match entry.state.phase {
                    // The target owns the VM, and only the cleanup on this node is left.
                    MigrationPhase::Deleting => Some(Outcome::Moved),
                    _ => None,
                };
            }
            self.settle(&entry.state).await;
            sleep(SETTLE_INTERVAL).await;
        }

        // No migration locks the VM any more. It has moved if this node no longer has it.
        let context = self.settings().await.ok()?.context();
        match self.query_vm(VmRequest::Show(vm.clone()), context).await {
            Ok(details) => Some(Outcome::Stayed { is_running: details.running }),
            Err(error) if error.code == ErrorCode::NotFound => Some(Outcome::Moved),
            Err(_) => None,
        }
    }
}

/// Says where the data goes, and how fast. `bwlimit` is in KiB/s.
fn describe_connection(control: &Control, bwlimit: Option<u64>) -> String {
    let address = canonical(control.bulk.connection.remote_address());
    match bwlimit {
        Some(kibibytes) => {
            let limit = ByteSize(kibibytes.saturating_mul(1024));
            format!("the data goes to {address}, encrypted, at up to {limit}/s")
        }
        None => format!("the data goes to {address}, encrypted"),
    }
}

/// Returns why the worker on `node` has failed with `error`. The cause can be on the `target`.
fn failure_cause(error: &VmError, peer: PeerEnd, node: &str, target: &str) -> MigrationCheck {
    match peer {
        // If the target fails, this node's worker sees only that its input has ended.
        PeerEnd::Failed(why)
            if error.kind == VmErrorKind::Cancelled && why.kind != VmErrorKind::Cancelled =>
        {
            helper_error_check(target, &why)
        }
        PeerEnd::Disconnected => {
            CheckKind::Connection.unknown(format!("the connection with {target} was lost"))
        }
        PeerEnd::Stalled(timeout) => CheckKind::Connection.unknown(format!(
            "no data was transferred for {} s: check whether the QEMU on {target} or a storage \
             hangs",
            timeout.as_secs()
        )),
        _ if error.kind == VmErrorKind::NotAllowed => {
            helper_error_check(node, error).for_any_target()
        }
        _ => CheckKind::State.failed_with(error).for_any_target(),
    }
}

/// Returns the check for the error of a node's helper.
fn helper_error_check(node: &str, error: &VmError) -> MigrationCheck {
    let kind = if error.kind == VmErrorKind::NotAllowed {
        CheckKind::Permission
    } else {
        CheckKind::State
    };
    MigrationCheck { message: format!("{node}: {error}"), ..kind.failed_with(error) }
}

/// Returns a member's addresses in the network for migrations. No other is tried, since the
/// operator has chosen where this traffic may go.
async fn addresses_in(
    membership: &Membership,
    node: NodeId,
    network: ipnet::IpNet,
) -> Result<Vec<Address>, MigrationCheck> {
    let roster = membership.roster();
    let advertised =
        roster.member(&node).map(|member| member.addresses.clone()).unwrap_or_default();
    let resolved = membership.mesh.resolve(&advertised).await;
    let addresses: Vec<_> = resolved
        .into_iter()
        .filter(|address| network.contains(&canonical(*address).ip()))
        .map(Address::from)
        .collect();
    if addresses.is_empty() {
        let name = roster.name_of(&node);
        return Err(CheckKind::Connection.failed(format!(
            "{name} advertises no address in {network}, which is the `network` of `migration` in \
             options: see `peerage node show {name}`"
        )));
    }
    Ok(addresses)
}
