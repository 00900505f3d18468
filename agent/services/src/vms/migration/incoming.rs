//! Serves the bulk connections of other members.

use std::sync::Arc;
use std::time::Duration;

use data_encoding::BASE64;
use peerage_api::{ApiError, ErrorCode};
use peerage_base::task::spawn;
use peerage_guest::vm::{MigrationPhase, MigrationState, VmErrorKind, VmEvent, VmId, VmRequest};
use peerage_mesh::{BulkConnection, PerPeerLimits};
use peerage_model::guests::GuestKey;
use peerage_node::membership::Membership;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::outgoing::MigrationOrder;
use super::protocol::{Control, Frame, Request, Returned, VmHistory, read};
use super::proxy::Meter;
use super::session::Session;
use super::tracker::check_not_drained;
use crate::vms::Vms;
use crate::vms::identity::guest_key;

/// Maximum number of connections of one member. The helper limits the workers of all together.
const CONNECTIONS_PER_PEER_MAX: usize = 16;

/// How long a member may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

impl Vms {
    /// Serves other members, and settles interrupted migrations, until the agent stops.
    pub async fn run_migrations(self, mut connections: mpsc::Receiver<BulkConnection>) {
        let serving = async {
            let limits = PerPeerLimits::new(CONNECTIONS_PER_PEER_MAX);
            while let Some(bulk) = connections.recv().await {
                if let Ok(permit) = limits.semaphore_for_peer(bulk.peer).try_acquire_owned() {
                    let vms = self.clone();
                    spawn(async move { (Box::pin(vms.serve_peer(bulk)).await, permit) });
                }
            }
        };
        tokio::select! {
            () = serving => {}
            () = self.run_settlement() => {}
            () = self.publish_migrations() => {}
        }
    }

    async fn serve_peer(&self, bulk: BulkConnection) -> Option<()> {
        let membership = self.0.node.membership()?;
        let peer = bulk.peer;
        // The gate also admits a removed node that may still refute its removal.
        membership.roster().is_current(&peer).then_some(())?;
        let opening = async {
            let (send, mut recv) = bulk.connection.accept_bi().await.ok()?;
            Some((read(&mut recv).await?, send, recv))
        };
        let (request, send, recv) = timeout(REQUEST_TIMEOUT, opening).await.ok()??;
        let control = Control::new(bulk, send, recv);
        match request {
            Request::Migrate { vm, is_dry_run, history } => {
                self.receive_vm(&membership, control, &vm, is_dry_run, history).await
            }
            Request::Settle { id, phase } => {
                control.finish(&self.answer_report(&id, peer, phase).await).await
            }
            Request::Return { guest, by } => {
                let returned = self.return_guest(&guest, &control, by).await;
                control.finish(&returned).await;
            }
        }
        Some(())
    }

    async fn receive_vm(
        &self,
        membership: &Membership,
        control: Control,
        vm: &VmId,
        is_dry_run: bool,
        history: VmHistory,
    ) {
        let peer = control.bulk.peer;
        let mut arrival = (!is_dry_run).then(|| self.0.migrations.arrivals.clone());
        let start = async {
            check_not_drained(membership, &membership.me)
                .map_err(|why| VmErrorKind::Refused.error(why))?;
            let settings = self.settled(&["storage/".to_owned(), "network/".to_owned()]).await;
            let mut context = settings.map_err(|why| VmErrorKind::Failed.error(why))?.context();
            context.is_dry_run = is_dry_run;
            if !is_dry_run {
                self.record_hosts(membership, vm, peer)
                    .await
                    .map_err(|why| VmErrorKind::Failed.error(why))?;
                self.enable_recovery_at_start().await;
            }
            self.0
                .guests
                .helper()
                .start_vm_worker(VmRequest::Receive(peer.to_string()), context)
                .await
        };
        let worker = match start.await {
            Ok(worker) => worker,
            Err(error) => {
                drop(arrival);
                return control.finish(&Frame::Ended(Some(error))).await;
            }
        };
        let key = guest_key(vm);
        let mut history = Some(history);
        let mut id = None;
        let session = Session {
            membership,
            control,
            meter: Arc::new(Meter::new(None)),
            is_source: false,
            job: None,
        };
        let observe = |event| {
            if let VmEvent::Phase(MigrationState { vm: received, .. }) = &event
                && let Some(VmHistory { events, graphs }) = history.take_if(|_| received == vm)
            {
                self.0.guests.import_history(&key, events);
                self.0.resources.import_guest_history(
                    &key,
                    &BASE64.decode(graphs.as_bytes()).unwrap_or_default(),
                );
            }
            self.track(event, &mut id);
            arrival.take_if(|_| id.is_some());
        };
        session.run(worker, observe).await;
        if !is_dry_run {
            self.end_session(id.as_ref());
        }
    }

    async fn return_guest(&self, guest: &GuestKey, control: &Control, by: String) -> Returned {
        let guest = self.0.guests.local_guest(guest).await?;
        let bwlimit = self.settings().await?.migration.bwlimit;
        let order = MigrationOrder { guest, target: control.bulk.peer, storage: None, bwlimit };
        let job = self.start_migration(order, &by);
        tokio::select! {
            result = job.clone().wait() => result.map(drop),
            // The resume was cancelled, or its agent has stopped.
            _ = control.bulk.connection.closed() => {
                self.cancel_job(&job, &by).await;
                Err(ApiError::new(ErrorCode::Failed, "the operation was cancelled"))
            }
        }
    }

    /// Notes an event of a session's worker. `id` gets the migration's ID.
    pub(super) fn track(&self, event: VmEvent, id: &mut Option<VmId>) {
        match event {
            VmEvent::Phase(state) => {
                *id = Some(state.id.clone());
                self.move_history(&state);
                self.0.migrations.update(state, true);
            }
            VmEvent::Settled(id) => self.0.migrations.remove(&id),
            _ => {}
        }
    }

    /// Hands what a session has left to the settlement.
    pub(super) fn end_session(&self, id: Option<&VmId>) {
        id.into_iter().for_each(|id| self.0.migrations.modify(id, |it| it.has_session = false));
        self.request_settlement();
    }

    /// Keeps the events and the graphs of a VM with the node that owns it.
    pub(super) fn move_history(
        &self,
        MigrationState { vm, name, peer, phase, .. }: &MigrationState,
    ) {
        let key = guest_key(vm);
        match phase {
            MigrationPhase::Deleting | MigrationPhase::Discarding => {
                self.0.guests.remove_history(&key);
                self.0.resources.remove_guest_history(&key);
            }
            MigrationPhase::Committed => {
                let source = self
                    .0
                    .node
                    .membership()
                    .zip(peer.parse().ok())
                    .map(|(it, peer)| it.roster().name_of(&peer));
                let node = self.0.node.name();
                let source = source.unwrap_or_default();
                self.0
                    .guests
                    .add_history(&key, format!("{name} was migrated from {source} to {node}"));
            }
            _ => {}
        }
    }
}
