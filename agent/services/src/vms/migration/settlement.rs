//! Finishes or undoes interrupted migrations. Each node with a record reports its phase to the
//! other, and has a worker act on the response, until both records are gone.

use std::time::Duration;

use futures_util::future::join_all;
use peerage_api::migration::Migration;
use peerage_api::{ApiError, ErrorCode};
use peerage_guest::vm::{
    HandoverInput, MigrationId, MigrationPhase, MigrationState, Resolution, VmEvent, VmId,
    VmOutcome, VmRequest,
};
use peerage_mesh::BulkRoute;
use peerage_model::tasks::{TaskRecord, TaskStatus};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::time::timeout;

use super::protocol::{Control, Report, Request, read};
use super::tracker::Entry;
use crate::vms::identity::guest_key;
use crate::vms::job::task_subject;
use crate::vms::{Vms, unexpected_outcome, vm_error};

const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(30));

/// How long a worker or the other node is waited for. A worker that takes longer holds the
/// migration's lock, so the next attempt does not start a second one.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);

impl Vms {
    /// Starts to settle the interrupted migrations soon.
    pub(in crate::vms) fn request_settlement(&self) {
        self.0.migrations.wake.notify_one();
    }

    /// Settles migrations on request, and retries until none is left. Never returns.
    pub(super) async fn run_settlement(&self) {
        let tracker = &self.0.migrations;
        loop {
            tracker.wake.notified().await;
            let mut attempts = 0_u32;
            while !self.settle_all().await {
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
        let is_listed = self.load_migrations().await.is_ok();
        join_all(self.0.migrations.interrupted().iter().map(|it| self.settle(&it.state))).await;
        is_listed && self.0.migrations.interrupted().is_empty()
    }

    /// Reads the records, which a worker may have written just before it died.
    pub(super) async fn load_migrations(&self) -> Result<(), ApiError> {
        let context = self.settings().await?.context();
        let VmOutcome::Migrations(all) = self.query(VmRequest::ListMigrations, context).await?
        else {
            return Err(unexpected_outcome());
        };
        all.into_iter().for_each(|state| self.0.migrations.update(state, false));
        Ok(())
    }

    /// Takes this side as far as it can go alone, and then as far as the other's report allows.
    pub(super) async fn settle(&self, MigrationState { id, peer, phase, .. }: &MigrationState) {
        let tracker = &self.0.migrations;
        let mut phase = Some(*phase);
        let is_waiting = matches!(
            phase,
            Some(MigrationPhase::Aborted | MigrationPhase::Committed | MigrationPhase::Ready)
        );
        if !is_waiting
            && let Ok((next, _)) = self.advance(id, peer, HandoverInput::Interrupted).await
        {
            phase = next;
        }
        let contact = self.exchange_reports(id, peer, phase).await;
        if let (Some(_), Ok(report)) = (phase, &contact)
            && let Ok((next, _)) = self.advance(id, peer, HandoverInput::Peer(*report)).await
            && next != phase
        {
            // The other side can go on at once, and then this one.
            let _ = self.exchange_reports(id, peer, next).await;
            self.request_settlement();
        }
        tracker.modify(id, |entry| entry.contact = Some(contact));
    }

    /// Sends this side's phase, and returns the other's after it has acted on it.
    async fn exchange_reports(
        &self,
        id: &MigrationId,
        peer: &str,
        phase: Option<MigrationPhase>,
    ) -> Result<Option<MigrationPhase>, String> {
        let Some((membership, peer)) = self.0.node.membership().zip(peer.parse::<NodeId>().ok())
        else {
            return Err("this node is standalone".to_owned());
        };
        let roster = membership.roster();
        // A removed node never returns, so an owner need not keep its record for it.
        if phase.is_some_and(MigrationPhase::is_owner)
            && roster.member(&peer).is_some_and(|it| !it.is_current() && !it.can_refute())
        {
            return Ok(None);
        }
        let exchange = async {
            let request = Request::Settle { id: id.clone(), phase };
            let mut control = Control::open(&membership, peer, BulkRoute::Any, &request)
                .await
                .map_err(|it| it.message)?;
            Ok::<_, String>(read::<Report>(&mut control.recv).await)
        };
        let name = roster.name_of(&peer);
        match timeout(STEP_TIMEOUT, exchange).await.unwrap_or(Ok(None))? {
            Some(report) => report.map_err(|why| format!("{name} cannot report its side: {why}")),
            None => Err(format!("{name} does not answer")),
        }
    }

    /// Acts on the other node's report, and returns this side's.
    pub(super) async fn answer_report(
        &self,
        id: &MigrationId,
        peer: NodeId,
        phase: Option<MigrationPhase>,
    ) -> Report {
        let (own, _) = self.advance(id, &peer.to_string(), HandoverInput::Peer(phase)).await?;
        Ok(own)
    }

    /// Has a worker take a migration on. Returns the phase after that, and the worker's output.
    async fn advance(
        &self,
        id: &MigrationId,
        peer: &str,
        input: HandoverInput,
    ) -> Result<(Option<MigrationPhase>, Vec<String>), ApiError> {
        let tracker = &self.0.migrations;
        let mut lines = Vec::new();
        let mut changed = None;
        let work = async {
            let request = VmRequest::Settle { id: id.clone(), peer: peer.to_owned(), input };
            let context = self.settings().await?.context_with(|_| true);
            let (mut events, _input) = self.start_worker(request, context).await?;
            loop {
                match events.next().await {
                    VmEvent::Output(line) => lines.push(line),
                    VmEvent::Phase(state) => {
                        self.move_history(&state);
                        tracker.update(changed.insert(state).clone(), false);
                    }
                    VmEvent::Done(Ok(VmOutcome::Migrations(mut all))) => return Ok(all.pop()),
                    VmEvent::Done(result) => {
                        return Err(result.err().map_or_else(unexpected_outcome, vm_error));
                    }
                    _ => {}
                }
            }
        };
        let slow = || ApiError::new(ErrorCode::Failed, "libvirt or a storage does not answer");
        let state = timeout(STEP_TIMEOUT, work).await.unwrap_or_else(|_| Err(slow()));
        if let Some(state) = changed.filter(|_| !matches!(input, HandoverInput::Operator(_))) {
            self.record_recovery(&state, &lines);
        }
        let state = state.inspect_err(|why| {
            tracker.modify(id, |it| it.state.problem = Some(why.message.clone()))
        })?;
        match &state {
            Some(state) => tracker.update(state.clone(), false),
            None => tracker.remove(id),
        }
        Ok((state.map(|it| it.phase), lines))
    }

    fn record_recovery(&self, state: &MigrationState, lines: &[String]) {
        let Some(membership) = self.0.node.membership() else { return };
        let entry = Entry { state: state.clone(), has_session: false, contact: None };
        let status = entry.to_api(&membership.roster(), membership.me).message;
        let task = TaskRecord::new(
            "guest.recover",
            &self.qualified_name(&guest_key(&state.vm), &state.name),
            task_subject(&state.vm),
        );
        let output = [&["the migration was interrupted".to_owned(), status], lines].concat();
        self.0.node.tasks().record(task, TaskStatus::Ok, &output.join("\n"));
    }

    /// Returns the migrations of which this node has a record.
    pub fn migrations(&self) -> Vec<Migration> {
        let Some(membership) = self.0.node.membership() else { return Vec::new() };
        let roster = membership.roster();
        self.0
            .migrations
            .entries
            .borrow()
            .values()
            .map(|it| it.to_api(&roster, membership.me))
            .collect()
    }

    /// Returns the node to which a VM was just migrated, for its consoles.
    pub fn departure(&self, vm: &VmId) -> Option<NodeId> {
        self.0.migrations.departure(vm)
    }

    /// Decides a VM's migration for an operator, unless the other node can still do so. Returns what
    /// was done.
    ///
    /// # Errors
    /// The migration is not in doubt, or the worker refuses.
    pub async fn resolve_migration(
        &self,
        vm: &VmId,
        resolution: Resolution,
        by: &str,
    ) -> Result<Vec<String>, ApiError> {
        let find = || self.0.migrations.interrupted().into_iter().filter(|it| it.state.vm == *vm);
        self.load_migrations().await?;
        for entry in find() {
            self.settle(&entry.state).await;
        }
        let Some(Entry { state, .. }) = find().find(Entry::is_resolvable) else {
            return Err(ApiError::new(
                ErrorCode::Refused,
                "the VM has no migration that needs an operator's decision",
            )
            .hint("`peerage guest migration list` shows what each node waits for"));
        };
        let (_, mut lines) =
            self.advance(&state.id, &state.peer, HandoverInput::Operator(resolution)).await?;
        let problem = self
            .0
            .migrations
            .entries
            .borrow()
            .get(&state.id)
            .and_then(|it| it.state.problem.clone());
        let node = self.0.node.name();
        let name = &state.name;
        lines.push(problem.clone().unwrap_or_else(|| match resolution {
            Resolution::Keep => format!("{node} now owns {name}"),
            Resolution::Discard => format!("{node} has given {name} up"),
        }));
        let task = TaskRecord::new(
            "guest.resolve-migration",
            &self.qualified_name(&guest_key(vm), name),
            task_subject(vm),
        )
        .by(by);
        self.0.node.tasks().record(
            task,
            if problem.is_some() { TaskStatus::Failed } else { TaskStatus::Ok },
            &lines.join("\n"),
        );
        self.request_settlement();
        problem.map_or(Ok(lines), |why| Err(ApiError::new(ErrorCode::Failed, why)))
    }
}
