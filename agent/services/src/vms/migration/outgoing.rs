//! Checks and runs the migration of one of this node's guests.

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
use peerage_model::access::Verb;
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
const NO_LOCAL_MOVE: &str = "disks cannot be moved within a node: migrate the VM to another node and \
    back with --storage, or stop it, back it up, and restore it with --in-place --storage";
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
        let limit = HumanDuration(CHECK_TIMEOUT);
        let checks = timeout(
            CHECK_TIMEOUT,
            Box::pin(self.attempt(order, None, &mut Measurements::default())),
        )
        .await;
        checks.unwrap_or_else(|_| {
            CheckKind::State
                .unknown(format!(
                    "libvirt or a storage on one of the nodes has not answered within {limit}"
                ))
                .into()
        })
    }

    /// Starts the job, which makes the checks again.
    pub fn start_migration(&self, order: MigrationOrder, by: &str) -> JobWaiter<MigrationResult> {
        let key = order.guest.full_key();
        let subject = format!("guest/{}/{}", key.engine, key.key);
        let task = TaskRecord::new(
            "guest.migrate",
            &self.qualified_name(&key, &order.guest.name),
            subject,
        )
        .by(by);
        let spec = match key.engine {
            Engine::Libvirt => JobSpec::cancellable(task, Verb::GUEST_MIGRATE, CANCEL_EFFECT),
            _ => JobSpec::uncancellable(task, Verb::GUEST_MIGRATE, CANCEL_REMEDY),
        };
        self.0.guests.jobs().start(spec, |job| self.clone().run_migration(order, job))
    }

    pub(super) async fn cancel_job(&self, job: &JobWaiter<MigrationResult>, by: &str) {
        if let Some(job) = self.0.guests.jobs().running(&job.saved_id().await) {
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
        let node = self
            .0
            .node
            .membership()
            .map(|it| it.roster().name_of(&order.target))
            .unwrap_or_default();
        let name = order.guest.name.clone();
        job.report(&format!("migrating {name} to {node}"));
        if let Some(why) = Box::pin(self.attempt(&order, Some(&job), &mut measured)).await.failure()
        {
            return Err(ApiError::new(ErrorCode::Failed, why));
        }
        let Measurements { downtime_ms, bytes } = measured;
        let elapsed = start.elapsed();
        if !self.wait_until_listed(&order).await {
            let state = order.guest.state;
            job.report(&format!("warning: {node} does not list {name} as {state} yet: check it with `peerage guest list --on {node}`"));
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
        Ok(Completion::ok(
            summary,
            MigrationResult { node, node_id, engine, key, name, downtime_ms, bytes, elapsed_ms },
        )
        .stored())
    }

    /// Waits until both nodes list a migrated guest on the target, where the user's next command looks
    /// for it. Returns whether the target does.
    async fn wait_until_listed(
        &self,
        MigrationOrder { guest, target, .. }: &MigrationOrder,
    ) -> bool {
        let guests = &self.0.guests;
        let key = guest.full_key();
        let has_arrived = |it: &Guest| it.state == guest.state && !it.is_migrating();
        let ((), is_listed) = tokio::join!(
            guests.wait_for_listing(key.engine, |all| all.guest(&key).is_none()),
            guests.wait_for_remote_listing(*target, |all| all.guest(&key).is_some_and(has_arrived)),
        );
        is_listed
    }

    /// Migrates a guest for a job, or without one makes the checks. Any failure is a failed check.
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

    async fn send_vm(
        &self,
        membership: &Membership,
        order: &MigrationOrder,
        vm: &VmId,
        job: Option<&JobContext>,
        measured: &mut Measurements,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let failed = |why: ApiError| CheckKind::State.unknown(why);
        let settings = self.settings().await.map_err(failed)?;
        let key = guest_key(vm);
        let node = self.0.node.name();
        let target = membership.roster().name_of(&order.target);
        let is_dry_run = job.is_none();
        let mut history = VmHistory::default();
        if !is_dry_run {
            self.record_hosts(membership, vm, order.target).await.map_err(failed)?;
            self.enable_recovery_at_start().await;
            let graphs =
                BASE64.encode(&self.0.resources.export_guest_history(&key).unwrap_or_default());
            history = VmHistory { events: self.0.guests.export_history(&key), graphs };
        }
        let addresses = match settings.migration.network {
            Some(network) => Some(addresses_in(membership, order.target, network).await?),
            None => None,
        };
        let route = addresses.as_deref().map_or(BulkRoute::Direct, BulkRoute::Only);
        let request = Request::Migrate { vm: vm.clone(), is_dry_run, history };
        let control = Control::open(membership, order.target, route, &request).await?;
        let address = canonical(control.bulk.connection.remote_address());
        let connection = match order.bwlimit.map(|it| ByteSize(it.saturating_mul(1024))) {
            Some(limit) => format!("the data goes to {address}, encrypted, at up to {limit}/s"),
            None => format!("the data goes to {address}, encrypted"),
        };

        let departure = Departure {
            vm: vm.clone(),
            peer: order.target.to_string(),
            storage: order.storage.clone(),
        };
        let mut context = settings.context_with(|_| true);
        context.is_dry_run = is_dry_run;
        let worker =
            self.0.guests.helper().start_vm_worker(VmRequest::Send(departure), context).await;
        let worker = worker.map_err(|why| check_of(&node, &why).for_any_target())?;
        job.inspect(|job| job.report(&connection));
        let meter = Arc::new(Meter::new(order.bwlimit));
        let mut id = None;
        let session = Session { membership, control, meter: meter.clone(), is_source: true, job };
        let observe = |event| match event {
            VmEvent::Downtime(milliseconds) => measured.downtime_ms = Some(milliseconds),
            VmEvent::Paused => meter.lift_limit(),
            event => self.track(event, &mut id),
        };
        let SessionEnd { result, peer } = session.run(worker, observe).await;
        measured.bytes = meter.sent();
        if !is_dry_run {
            self.end_session(id.as_ref());
        }
        let cause = match (result, peer) {
            (Ok(VmOutcome::Checked(mut checks)), _) => {
                checks.checks.extend([
                    CheckKind::Permission.ok("both helpers allow migrations"),
                    CheckKind::Connection.ok(connection),
                ]);
                return Ok(checks);
            }
            (Ok(_), _) => failed(unexpected_outcome()),
            // The worker sees only that its input has ended.
            (Err(error), PeerEnd::Failed(why))
                if error.kind == VmErrorKind::Cancelled && why.kind != VmErrorKind::Cancelled =>
            {
                check_of(&target, &why)
            }
            (Err(_), PeerEnd::Disconnected) => {
                CheckKind::Connection.unknown(format!("the connection with {target} was lost"))
            }
            (Err(_), PeerEnd::Stalled(timeout)) => CheckKind::Connection.unknown(format!(
                "no data was transferred for {} s: check whether the QEMU on {target} or a storage hangs",
                timeout.as_secs()
            )),
            (Err(error), _) if error.kind == VmErrorKind::NotAllowed => check_of(&node, &error).for_any_target(),
            (Err(error), _) => CheckKind::State.failed_with(&error).for_any_target(),
        };
        if id.is_none() {
            return Err(cause);
        }
        let name = &order.guest.name;
        let why = &cause.message;
        Err(CheckKind::State.failed(match self.await_outcome(vm).await {
            Some(Outcome::Moved) => {
                job.inspect(|job| job.report(&format!("warning: the VM has moved, but the migration did not end cleanly: {why}")));
                return Ok(MigrationChecks::default());
            }
            Some(Outcome::Stayed { is_running: false }) if !order.guest.state.is_off() => {
                format!("{name} stays on {node}, but is no longer running: {why}")
            }
            Some(Outcome::Stayed { .. }) => format!("{name} stays on {node}: {why}"),
            None => format!("the migration of {name} is in doubt, and the nodes finish or undo it when they can: {why}; see `peerage guest migration list`"),
        }))
    }

    /// Settles an interrupted migration, and returns its outcome, if that becomes known.
    async fn await_outcome(&self, vm: &VmId) -> Option<Outcome> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            self.load_migrations().await.ok()?;
            let mut entries = self.0.migrations.interrupted().into_iter();
            match entries.find(|it| it.state.vm == *vm && it.state.phase.locks_vm()) {
                None => break,
                Some(entry) if Instant::now() < deadline => self.settle(&entry.state).await,
                Some(entry) => {
                    return (entry.state.phase == MigrationPhase::Deleting)
                        .then_some(Outcome::Moved);
                }
            }
            sleep(SETTLE_INTERVAL).await;
        }
        match self
            .query_vm(VmRequest::Show(vm.clone()), self.settings().await.ok()?.context())
            .await
        {
            Ok(details) => Some(Outcome::Stayed { is_running: details.running }),
            Err(error) => (error.code == ErrorCode::NotFound).then_some(Outcome::Moved),
        }
    }
}

/// Returns the check for the error of a node's helper.
fn check_of(node: &str, error: &VmError) -> MigrationCheck {
    let kind = if error.kind == VmErrorKind::NotAllowed {
        CheckKind::Permission
    } else {
        CheckKind::State
    };
    MigrationCheck { message: format!("{node}: {error}"), ..kind.failed_with(error) }
}

/// Returns a member's addresses in the network for migrations. No other is tried, since the operator
/// has chosen where this traffic may go.
async fn addresses_in(
    membership: &Membership,
    node: NodeId,
    network: ipnet::IpNet,
) -> Result<Vec<Address>, MigrationCheck> {
    let roster = membership.roster();
    let advertised = roster.member(&node).map(|it| it.addresses.clone()).unwrap_or_default();
    let resolved = membership.mesh.resolve(&advertised).await.into_iter();
    let addresses = Vec::from_iter(
        resolved.filter(|it| network.contains(&canonical(*it).ip())).map(Address::from),
    );
    if addresses.is_empty() {
        let name = roster.name_of(&node);
        return Err(CheckKind::Connection.failed(format!(
            "{name} advertises no address in {network}, which is the `network` of `migration` in options: see `peerage node show {name}`"
        )));
    }
    Ok(addresses)
}
