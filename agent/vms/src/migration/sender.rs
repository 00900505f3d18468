//! The source's side of a migration, which `outgoing` calls.
//!
//! It connects to the target's agent, and starts the *worker*: the privileged process that sends
//! the VM. A *session* then relays between that worker and the target's. Errors have the form of
//! failed checks, since a dry run takes the same path. `for_any_target` marks a failure that
//! another target would not avoid.

use std::sync::Arc;

use data_encoding::BASE64;
use peerage_api::guests::migration::{CheckKind, MigrationChecks};
use peerage_guest::vm::{
    ByteSize, Departure, MigrationCheck, VmError, VmErrorKind, VmEvent, VmId, VmOutcome, VmRequest,
};
use peerage_helper::{VmEvents, VmInput};
use peerage_jobs::JobContext;
use peerage_mesh::BulkRoute;
use peerage_node::membership::Membership;
use peerage_types::address::Address;
use peerage_types::features::Feature;
use peerage_types::id::NodeId;
use peerage_types::links::canonical;

use super::outgoing::{Measurements, MigrationOrder};
use super::protocol::{Control, Request, VmHistory};
use super::proxy::Meter;
use super::session::{PeerEnd, Role, Session, SessionEnd};
use crate::identity::guest_key;
use crate::replication::RoundOrder;
use crate::{VmSettings, Vms, unexpected_outcome};

impl Vms {
    /// Runs the source's side of a migration, and writes the downtime and the bytes
    /// sent to `measurements`. Without a job, it is a dry run.
    pub(super) async fn send_vm(
        &self,
        membership: &Membership,
        order: &MigrationOrder,
        vm: &VmId,
        job: Option<&JobContext>,
        measurements: &mut Measurements,
    ) -> Result<MigrationChecks, MigrationCheck> {
        let settings = self.settings().await.map_err(|why| CheckKind::State.unknown(why))?;
        let node = self.0.node.name();
        let target = membership.roster().name_of(&order.target);
        let is_dry_run = job.is_none();

        let facts = self.firewall_facts().await.map_err(|why| CheckKind::State.unknown(why))?;
        let is_forwarded = facts.forwards.iter().any(|forward| forward.guest == vm.as_str());
        if (is_forwarded || facts.is_filtered(vm.as_str()))
            && membership.lacks_feature(&order.target, Feature::Firewall)
        {
            let why = format!(
                "{target} cannot filter the guest's traffic, or forward its ports: upgrade peerage there first"
            );
            return Err(CheckKind::State.failed(why));
        }

        let departure = self.prepare_departure(membership, order, vm, job).await;
        let mut history = VmHistory::default();
        if !is_dry_run {
            self.extend_identity_to_peer(membership, vm, order.target)
                .await
                .map_err(|why| CheckKind::State.unknown(why))?;
            self.enable_recovery_at_start().await;
            history = self.export_vm_history(vm);
        }

        let is_ruled = !is_dry_run && !matches!(order.affinity, super::AffinityMode::Ignore);
        let ruled_name = is_ruled.then(|| order.guest.name.clone());
        let request = Request::Migrate { vm: vm.clone(), is_dry_run, history, ruled_name };
        let control =
            connect(membership, order.target, settings.migration.network, &request).await?;
        let route_description = describe_connection(&control, order.bwlimit);

        let worker = self
            .start_sending_worker(order, departure, &settings, job)
            .await
            .map_err(|why| helper_error_check(&node, &why).for_any_target())?;
        if let Some(job) = job {
            job.report(&route_description);
        }

        let meter = Arc::new(Meter::new(order.bwlimit));
        let session = Session { membership, control, meter, role: Role::Source { job } };
        let (SessionEnd { result, peer: peer_end }, migration_id) =
            self.run_source_session(session, worker, measurements).await;
        if !is_dry_run {
            self.end_session(migration_id.as_ref());
        }

        let cause = match result {
            // A successful migration returns its checks, just as a dry run does.
            Ok(VmOutcome::Checked(mut checks)) => {
                checks.checks.extend([
                    CheckKind::Permission.ok("both helpers allow migrations"),
                    CheckKind::Connection.ok(route_description),
                ]);
                return Ok(checks);
            }
            Ok(_) => CheckKind::State.unknown(unexpected_outcome()),
            Err(error) => failure_cause(&error, peer_end, &node, &target),
        };
        // If the migration never began, the VM is still here. Otherwise it may have moved despite
        // the error, and the two nodes have to find that out.
        if migration_id.is_none() {
            return Err(cause);
        }
        self.conclude_interrupted(&order.guest, vm, &node, &cause.message, job).await
    }

    /// Runs the session, and measures it. Also returns the migration's ID, unless the worker has
    /// ended before it reported the first phase of the migration.
    async fn run_source_session(
        &self,
        session: Session<'_>,
        worker: (VmEvents, VmInput),
        measurements: &mut Measurements,
    ) -> (SessionEnd, Option<VmId>) {
        let meter = session.meter.clone();
        let mut migration_id = None;
        let end = session
            .run(worker, |event| match event {
                VmEvent::Downtime(milliseconds) => measurements.downtime_ms = Some(milliseconds),
                // The bandwidth limit would prolong the downtime of the paused VM.
                VmEvent::Paused => meter.lift_limit(),
                event => {
                    if let Some(id) = self.apply_worker_event(event) {
                        migration_id = Some(id);
                    }
                }
            })
            .await;
        measurements.bytes = meter.sent();
        (end, migration_id)
    }

    /// Returns the worker's order. With a job, it first updates the replica that the target may have.
    async fn prepare_departure(
        &self,
        membership: &Membership,
        order: &MigrationOrder,
        vm: &VmId,
        job: Option<&JobContext>,
    ) -> Departure {
        let MigrationOrder { target, bwlimit, .. } = *order;
        let mut departure = Departure {
            vm: vm.clone(),
            peer: target.to_string(),
            storage: order.storage.clone(),
            has_replica: false,
            replica_every_s: None,
        };
        let plan = self.replication_plan(membership, vm.as_str()).await;
        let Some(plan) = plan.filter(|_| !membership.lacks_feature(&target, Feature::Replicas))
        else {
            return departure;
        };

        let reverse = plan.orders(target).into_iter().find(|round| round.target == membership.me);
        departure.replica_every_s = reverse.map(|round| round.every_s);
        departure.has_replica = plan.holders.contains(&target);
        if let Some(job) = job
            && let Some(round) =
                plan.orders(membership.me).into_iter().find(|round| round.target == target)
        {
            let is_current =
                Box::pin(self.run_last_round(&RoundOrder { bwlimit, ..round }, job)).await;
            // A container would find its replica unusable only after its shutdown.
            departure.has_replica = is_current || !vm.is_container();
        }
        departure
    }

    async fn start_sending_worker(
        &self,
        order: &MigrationOrder,
        departure: Departure,
        settings: &VmSettings,
        job: Option<&JobContext>,
    ) -> Result<(VmEvents, VmInput), VmError> {
        let mut context = settings.context_with_inactive();
        context.is_dry_run = job.is_none();
        context.task = job.map(|job| job.id().to_owned());
        context.may_pass_devices = order.device_nodes.contains(&order.target);

        self.0.guests.helper().start_vm_worker(VmRequest::Send(departure), context).await
    }

    fn export_vm_history(&self, vm: &VmId) -> VmHistory {
        let key = guest_key(vm);
        let graphs = self.0.resources.export_guest_history(&key).unwrap_or_default();
        let addresses = self.0.guests.observed_addresses.vm(vm).unwrap_or_default().addresses;
        let statistics = self.0.resources.export_vm_history(&key).unwrap_or_default();
        let inventory = self.0.guests.inventory();
        let live_guest = inventory.guest(&key).filter(|_| vm.capabilities().migrates_live);
        let started_ms = live_guest.and_then(|guest| guest.since_ms);
        VmHistory {
            statistics: BASE64.encode(&statistics),
            uptime_ms: started_ms.and_then(|ms| self.0.node.now().wall_ms.checked_sub(ms)),
            events: self.0.guests.export_history(&key),
            graphs: BASE64.encode(&graphs),
            addresses,
        }
    }
}

/// Connects to the target, within the `network` for migrations if one is set, and sends `request`.
pub(super) async fn connect(
    membership: &Membership,
    target: NodeId,
    network: Option<ipnet::IpNet>,
    request: &Request,
) -> Result<Control, MigrationCheck> {
    let Some(network) = network else {
        return Control::open(membership, target, BulkRoute::Direct, request).await;
    };
    let addresses = addresses_in(membership, target, network).await?;
    Control::open(membership, target, BulkRoute::Only(&addresses), request).await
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
fn failure_cause(error: &VmError, peer_end: PeerEnd, node: &str, target: &str) -> MigrationCheck {
    match peer_end {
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
