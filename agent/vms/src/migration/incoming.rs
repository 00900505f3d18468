//! Serves the bulk connections of other members.
//!
//! A *bulk connection* is a QUIC connection of its own for a large transfer. Each has one request:
//! to receive a VM, to settle (finish or undo) an interrupted migration, to migrate a guest back
//! to the member that asks, to start a clone, to update a replica, or to find, send or store a backup. A privileged *worker*
//! process receives the VM, and a *session* relays between that worker and the source's.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_base::task::spawn;
use peerage_guest::vm::{BackupRequest, VmError, VmErrorKind, VmEvent, VmId, VmRequest};
use peerage_guests::Arrival;
use peerage_helper::{VmEvents, VmInput};
use peerage_inventory::GuestKey;
use peerage_mesh::{BulkConnection, PerPeerLimits};
use peerage_node::membership::Membership;
use peerage_types::id::NodeId;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::protocol::{Control, Frame, Request, Returned, VmHistory, read};
use super::proxy::Meter;
use super::session::{Role, Session};
use super::tracker::check_not_drained;
use crate::Vms;
use crate::identity::guest_key;
use crate::worker::failed;

/// Maximum number of connections of one member. The helper limits the workers of all together.
const CONNECTIONS_PER_PEER_MAX: usize = 16;

/// How long a member may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

impl Vms {
    /// Serves other members, and settles interrupted migrations, until the agent stops.
    pub async fn run_migrations(self, mut connections: mpsc::Receiver<BulkConnection>) {
        tokio::select! {
            () = self.serve_peers(&mut connections) => {}
            () = self.run_settlement() => {}
            () = self.publish_migrations() => {}
        }
    }

    /// Serves each connection in a task of its own. Drops those that exceed their peer's limit.
    async fn serve_peers(&self, connections: &mut mpsc::Receiver<BulkConnection>) {
        let limits = PerPeerLimits::new(CONNECTIONS_PER_PEER_MAX);
        while let Some(bulk) = connections.recv().await {
            let Ok(permit) = limits.semaphore_for_peer(bulk.peer).try_acquire_owned() else {
                continue;
            };
            let vms = self.clone();
            spawn(async move {
                let _permit = permit;
                Box::pin(vms.serve_peer(bulk)).await;
            });
        }
    }

    /// Serves one connection. Returns `None` if the peer is no member, or sends no valid request.
    async fn serve_peer(&self, bulk: BulkConnection) -> Option<()> {
        let membership = self.0.node.membership()?;
        let peer = bulk.peer;
        // A removed node can still connect while it may contest its removal, but it is not served.
        if !membership.roster().is_current(&peer) {
            return None;
        }

        let opening = async {
            let (send, mut recv) = bulk.connection.accept_bi().await.ok()?;
            let request = read::<Request>(&mut recv).await?;
            Some((request, send, recv))
        };
        let (request, send, recv) = timeout(REQUEST_TIMEOUT, opening).await.ok()??;
        let control = Control::new(bulk, send, recv);

        match request {
            Request::Migrate { vm, is_dry_run, history, ruled_name } => {
                let mut _admission = None;
                if let Some(name) = ruled_name.filter(|_| self.has_affinity_rules()) {
                    match self
                        .admit_arrival(&membership, self.traits_of(&vm, &name, &peer.to_string()))
                        .await
                    {
                        Ok(admission) => _admission = Some(admission),
                        Err(error) => {
                            control.finish(&Frame::Ended(Some(error))).await;
                            return Some(());
                        }
                    }
                }
                self.receive_vm(&membership, control, &vm, is_dry_run, history).await
            }
            Request::Settle { id, phase } => {
                let report = self.advance_and_report_phase(&id, peer, phase).await;
                control.finish(&report).await;
            }
            Request::FindBackup(id) => control.finish(&self.find_local_backup(&id).await).await,
            Request::SendBackup { id, is_dry_run } => {
                self.serve_backup(&membership, control, BackupRequest::Send(id), is_dry_run).await;
            }
            Request::StoreBackup { storage, vm, is_dry_run } => {
                let request = BackupRequest::Receive(storage, vm);
                self.serve_backup(&membership, control, request, is_dry_run).await;
            }
            Request::Replicate(vm) => self.serve_round(&membership, control, vm).await,
            Request::StartClone { vm, by } => {
                control.finish(&self.start_new_vm(&vm, by).await).await
            }
            Request::Return { guest, by } => {
                let returned = self.return_guest(&guest, &control, by).await;
                control.finish(&returned).await;
            }
        }
        Some(())
    }

    /// Runs the target's side of a migration, or of its dry run.
    async fn receive_vm(
        &self,
        membership: &Membership,
        control: Control,
        vm: &VmId,
        is_dry_run: bool,
        history: VmHistory,
    ) {
        let peer = control.bulk.peer;
        let migration_begun_ms = self.0.node.now().wall_ms;
        let vm_started_ms =
            history.uptime_ms.and_then(|uptime_ms| migration_begun_ms.checked_sub(uptime_ms));
        // The node must count as migrating from now on, but the migration is tracked only once the
        // worker reports its first phase. This guard covers the time in between.
        let mut arrival_guard =
            if is_dry_run { None } else { Some(self.0.migrations.begin_arrival()) };
        let worker = match self.start_receiving_worker(membership, vm, peer, is_dry_run).await {
            Ok(worker) => worker,
            Err(error) => {
                drop(arrival_guard);
                return control.finish(&Frame::Ended(Some(error))).await;
            }
        };

        let mut history_to_import = Some(history);
        let mut migration_id: Option<VmId> = None;
        let meter = Arc::new(Meter::unlimited());
        let session = Session { membership, control, meter, role: Role::Target };
        session
            .run(worker, |event| {
                // The history is imported once, when the worker confirms which VM it receives.
                if let VmEvent::Phase(state) = &event
                    && state.vm == *vm
                    && let Some(history) = history_to_import.take()
                {
                    self.import_vm_history(vm, history);
                }
                if let Some(id) = self.apply_worker_event(event) {
                    migration_id = Some(id);
                    drop(arrival_guard.take());
                }
            })
            .await;
        if !is_dry_run {
            self.end_session(migration_id.as_ref());
            // The worker stores the record of a container before that of its migration.
            if vm.capabilities().needs_recovery_after_migration && migration_id.is_none() {
                self.request_recovery();
            }
        }
        // Without an ID, the worker has refused the VM before it started a process.
        if let Some(started_ms) = vm_started_ms
            && migration_id.is_some()
        {
            let arrival = Arrival {
                started_ms,
                begun_ms: migration_begun_ms,
                ended_ms: self.0.node.now().wall_ms,
            };
            self.0.guests.record_arrival(vm.to_string(), arrival).await;
        }
    }

    fn import_vm_history(&self, vm: &VmId, history: VmHistory) {
        let VmHistory { events, graphs, statistics, addresses, .. } = history;
        self.0.guests.observed_addresses.set_hints(vm.clone(), addresses);
        let key = guest_key(vm);
        self.0.guests.import_history(&key, events);
        let graphs = BASE64.decode(graphs.as_bytes()).unwrap_or_default();
        self.0.resources.import_guest_history(&key, &graphs);
        let statistics = BASE64.decode(statistics.as_bytes()).unwrap_or_default();
        self.0.resources.import_vm_history(&key, &statistics);
    }

    /// Extends a VM's permissions to this node, and starts the worker that receives the VM from
    /// `peer`. Refuses if this node is drained, which means emptied of guests for maintenance.
    async fn start_receiving_worker(
        &self,
        membership: &Membership,
        vm: &VmId,
        peer: NodeId,
        is_dry_run: bool,
    ) -> Result<(VmEvents, VmInput), VmError> {
        check_not_drained(membership, &membership.me)
            .map_err(|why| VmErrorKind::Refused.error(why))?;
        let settings = self.settled(&["storage/".to_owned(), "network/".to_owned()]).await;
        let mut context = settings.map_err(|why| VmErrorKind::Failed.error(why))?.context();
        context.is_dry_run = is_dry_run;

        if !is_dry_run {
            self.extend_identity_to_peer(membership, vm, peer)
                .await
                .map_err(|why| VmErrorKind::Failed.error(why))?;
            self.update_firewall_for(Some(vm))
                .await
                .map_err(|why| VmErrorKind::Failed.error(why))?;
            self.enable_recovery_at_start().await;
        }
        let request = VmRequest::Receive(peer.to_string());
        self.0.guests.helper().start_vm_worker(request, context).await
    }

    /// Migrates a guest back to the peer of `control`. The peer asks for this when the user `by`
    /// ends its maintenance with `peerage node resume`.
    async fn return_guest(&self, guest: &GuestKey, control: &Control, by: String) -> Returned {
        let guest = self.0.guests.local_guest(guest).await?;
        let order = self.default_order(guest, control.bulk.peer).await?;
        let job = self.start_migration(order, &by);
        tokio::select! {
            result = job.clone().wait() => result.map(drop),
            // The resume was cancelled, or its agent has stopped.
            _ = control.bulk.connection.closed() => {
                self.cancel_job(&job, &by).await;
                Err(failed("the operation was cancelled"))
            }
        }
    }
}
