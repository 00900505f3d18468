//! Finishes or undoes interrupted migrations. Each node with a record reports its phase to the
//! other, and has a worker (a privileged process) act on the response, until both records are gone.
//!
//! This is called *settling*, and both the source and the target do it. A *record* is where a
//! node's workers store its phase on disk, and the *tracker* is the agent's in-memory copy of the
//! records. A phase of `None` means that the node has no record.

use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::ApiError;
use peerage_api::guests::migration::Migration;
use peerage_guest::vm::{
    HandoverInput, MigrationId, MigrationPhase, MigrationState, VmEvent, VmId, VmOutcome, VmRequest,
};
use peerage_mesh::BulkRoute;
use peerage_monitor_proto::tasks::TaskStatus;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::entry::{Contact, Entry};
use super::protocol::{Control, Report, Request, read};
use super::tracker::Reporter;
use crate::job::vm_task;
use crate::worker::failed;
use crate::{Vms, unexpected_outcome, vm_error};

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// How long a worker or the other node is waited for. A worker that takes longer holds the
/// migration's lock, so the next attempt does not start a second one.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);

/// The result of a worker that has advanced a migration.
pub(super) struct StepResult {
    /// This node's phase afterwards, or `None` if it has no record any more.
    pub(super) phase: Option<MigrationPhase>,
    /// The lines that the worker has printed.
    pub(super) output: Vec<String>,
}

/// What a worker has reported so far. It is needed even if the worker fails or times out.
#[derive(Default)]
struct WorkerLog {
    lines: Vec<String>,
    /// The migration after its last change of phase.
    last_change: Option<MigrationState>,
}

impl Vms {
    /// Starts to settle the interrupted migrations soon.
    pub(crate) fn request_settlement(&self) {
        self.0.migrations.wake.notify_one();
    }

    /// Settles migrations on request, and retries until none is left. Never returns.
    pub(super) async fn run_settlement(&self) {
        let tracker = &self.0.migrations;
        loop {
            tracker.wake.notified().await;
            let mut attempts = 0_u32;
            while !self.settle_all().await {
                // A new request ends the wait, and resets the backoff.
                attempts = match timeout(RETRY.wait(attempts), tracker.wake.notified()).await {
                    Ok(()) => 0,
                    Err(_) => attempts.saturating_add(1),
                };
            }
        }
    }

    /// Shows the migrations in the list of guests, and as a health warning. Never returns.
    pub(super) async fn publish_migrations(&self) {
        let mut changes = self.0.migrations.entries.subscribe();
        while changes.changed().await.is_ok() {
            self.0.guests.set_migrations(self.0.migrations.summary()).await;
        }
    }

    /// Makes one attempt, and returns whether nothing is left.
    async fn settle_all(&self) -> bool {
        let was_reloaded = self.reload_migrations().await.is_ok();
        let interrupted = self.0.migrations.interrupted();
        join_all(interrupted.iter().map(|entry| self.settle(&entry.state))).await;
        was_reloaded && self.0.migrations.interrupted().is_empty()
    }

    /// Copies the records from disk into the tracker. The tracker can be outdated, because a worker
    /// may have written a record just before it died.
    pub(super) async fn reload_migrations(&self) -> Result<(), ApiError> {
        let context = self.settings().await?.context();
        let outcome = self.query(VmRequest::ListMigrations, context).await?;
        let VmOutcome::Migrations(states) = outcome else {
            return Err(unexpected_outcome());
        };
        for state in states {
            self.0.migrations.update(state, Reporter::Settlement);
        }
        Ok(())
    }

    /// Makes one attempt to settle a migration. This node first does what it can do alone, then
    /// exchanges phases with the other node, and then acts on that node's phase. Errors are stored
    /// in the tracker's entry.
    pub(super) async fn settle(&self, state: &MigrationState) {
        let MigrationState { id, peer, .. } = state;
        let tracker = &self.0.migrations;
        let own_phase = self.advance_alone(state).await;

        let peer_phase = match self.exchange_phases(id, peer, own_phase).await {
            Ok(peer_phase) => peer_phase,
            Err(error) => {
                tracker.modify(id, |entry| entry.contact = Contact::Failed(error.message));
                return;
            }
        };
        if let Some(own_phase) = own_phase {
            self.act_on_peer_phase(id, peer, own_phase, peer_phase).await;
        }

        let contact = peer_phase.map_or(Contact::NoRecord, Contact::Phase);
        tracker.modify(id, |entry| entry.contact = contact);
    }

    /// Takes the steps that need nothing from the other node. Returns this node's phase afterwards.
    async fn advance_alone(&self, state: &MigrationState) -> Option<MigrationPhase> {
        let waits_for_peer = matches!(
            state.phase,
            MigrationPhase::Aborted | MigrationPhase::Committed | MigrationPhase::Ready
        );
        if waits_for_peer {
            return Some(state.phase);
        }
        match self.advance(&state.id, &state.peer, HandoverInput::Interrupted).await {
            Ok(step) => step.phase,
            Err(_) => Some(state.phase),
        }
    }

    /// Takes the steps that the other node's phase allows. If that changes this node's phase, the
    /// other node is notified at once, so that it can go on too.
    async fn act_on_peer_phase(
        &self,
        id: &MigrationId,
        peer: &str,
        own_phase: MigrationPhase,
        peer_phase: Option<MigrationPhase>,
    ) {
        let result = self.advance(id, peer, HandoverInput::Peer(peer_phase)).await;
        let Ok(step) = result else { return };
        if step.phase != Some(own_phase) {
            // The response is not needed: if a record remains here, the next attempt asks again.
            let _ = self.exchange_phases(id, peer, step.phase).await;
            self.request_settlement();
        }
    }

    /// Sends this node's phase. The other node acts on it, and responds with its own phase.
    async fn exchange_phases(
        &self,
        id: &MigrationId,
        peer: &str,
        phase: Option<MigrationPhase>,
    ) -> Result<Option<MigrationPhase>, ApiError> {
        let (Some(membership), Ok(peer)) = (self.0.node.membership(), peer.parse::<NodeId>())
        else {
            return Err(failed("this node is standalone"));
        };

        let roster = membership.roster();
        let owns_vm = phase.is_some_and(MigrationPhase::is_owner);
        let is_peer_removed_for_good =
            roster.member(&peer).is_some_and(|member| !member.is_current() && !member.can_refute());
        // Such a peer will never answer. It counts as having no record, so that this node can
        // delete its own.
        if owns_vm && is_peer_removed_for_good {
            return Ok(None);
        }

        let exchange = async {
            let request = Request::Settle { id: id.clone(), phase };
            let mut control = Control::open(&membership, peer, BulkRoute::Any, &request)
                .await
                .map_err(|check| failed(check.message))?;
            Ok::<_, ApiError>(read::<Report>(&mut control.recv).await)
        };
        let name = roster.name_of(&peer);
        let response = match timeout(STEP_TIMEOUT, exchange).await {
            Ok(exchanged) => exchanged?,
            Err(_elapsed) => None,
        };
        let message = match response {
            Some(Ok(phase)) => return Ok(phase),
            Some(Err(why)) => format!("{name} cannot report its side: {why}"),
            None => format!("{name} does not answer"),
        };
        Err(failed(message))
    }

    /// Acts on the phase that the other node has reported, and returns this node's phase
    /// afterwards.
    pub(super) async fn advance_and_report_phase(
        &self,
        id: &MigrationId,
        peer: NodeId,
        phase: Option<MigrationPhase>,
    ) -> Report {
        let step = self.advance(id, &peer.to_string(), HandoverInput::Peer(phase)).await?;
        Ok(step.phase)
    }

    /// Has a worker apply `input` to a migration, and updates the tracker with the result.
    /// A change of phase is also recorded as a task, even if the worker fails afterwards.
    pub(super) async fn advance(
        &self,
        id: &MigrationId,
        peer: &str,
        input: HandoverInput,
    ) -> Result<StepResult, ApiError> {
        let tracker = &self.0.migrations;
        let mut log = WorkerLog::default();
        let request = VmRequest::Settle { id: id.clone(), peer: peer.to_owned(), input };
        let work = self.run_settle_worker(request, &mut log);
        let result = timeout(STEP_TIMEOUT, work)
            .await
            .unwrap_or_else(|_| Err(failed("libvirt or a storage does not answer")));

        // `resolve_migration` records its own task for an operator's decision.
        let is_by_operator = matches!(input, HandoverInput::Operator(_));
        if !is_by_operator && let Some(state) = log.last_change {
            self.record_recovery(&state, &log.lines);
        }

        match result {
            Ok(Some(state)) => {
                let phase = state.phase;
                tracker.update(state, Reporter::Settlement);
                Ok(StepResult { phase: Some(phase), output: log.lines })
            }
            Ok(None) => {
                tracker.remove(id);
                Ok(StepResult { phase: None, output: log.lines })
            }
            Err(error) => {
                tracker.modify(id, |entry| entry.state.problem = Some(error.message.clone()));
                Err(error)
            }
        }
    }

    /// Runs a worker, and applies each phase that it reports to the VM's history and the tracker.
    /// Returns the migration's final state, or `None` if its record is gone.
    async fn run_settle_worker(
        &self,
        request: VmRequest,
        log: &mut WorkerLog,
    ) -> Result<Option<MigrationState>, ApiError> {
        let context = self.settings().await?.context_with_inactive();
        let (mut events, _input) = self.start_worker(request, context).await?;
        loop {
            match events.next().await {
                VmEvent::Output(line) => log.lines.push(line),
                VmEvent::Phase(state) => {
                    self.update_history_for_phase(&state);
                    // An operator may have kept a container whose engine has work left to do.
                    if state.vm.capabilities().needs_recovery_after_migration
                        && !state.phase.locks_vm()
                    {
                        self.request_recovery();
                    }
                    log.last_change = Some(state.clone());
                    self.0.migrations.update(state, Reporter::Settlement);
                }
                VmEvent::Done(Ok(VmOutcome::Migrations(mut states))) => return Ok(states.pop()),
                VmEvent::Done(Ok(_)) => return Err(unexpected_outcome()),
                VmEvent::Done(Err(error)) => return Err(vm_error(error)),
                _ => {}
            }
        }
    }

    /// Records a task that says what the settlement has done. `lines` is the worker's output.
    fn record_recovery(&self, state: &MigrationState, lines: &[String]) {
        let Some(membership) = self.0.node.membership() else { return };
        let entry = Entry { state: state.clone(), has_session: false, contact: Contact::NotTried };
        let status = entry.to_api(&membership.roster(), membership.me).message;
        let task = vm_task("guest.recover", &self.0.node.name(), &state.vm, &state.name);
        let mut output = vec!["the migration was interrupted".to_owned(), status];
        output.extend_from_slice(lines);
        self.0.node.tasks().record(task, TaskStatus::Ok, &output.join("\n"));
    }

    /// Returns the migrations of which this node has a record.
    pub fn migrations(&self) -> Vec<Migration> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let roster = membership.roster();
        let entries = self.0.migrations.entries.borrow();
        entries.values().map(|entry| entry.to_api(&roster, membership.me)).collect()
    }

    /// Returns the node to which a VM was just migrated, for its consoles.
    pub fn departure(&self, vm: &VmId) -> Option<NodeId> {
        self.0.migrations.departure(vm)
    }
}
