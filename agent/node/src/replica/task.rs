//! The task that owns the replica. It feeds requests to the [`WritePipeline`] and executes its outputs: it
//! commits first, and only then publishes, pushes, acknowledges and notifies watchers. Settings are an
//! exception: this node's are pushed during the sync, and others' are forwarded and notified at once.
//!
//! The task waits for the disk, and briefly for more writes to group into a commit, but never for a
//! peer: outgoing messages go into non-blocking queues.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use peerage_crdt::pipeline::{
    AcceptedWrite, GROUP_MAX, Pacing, PipelineAction, PostCommit, PushBatcher, WritePipeline,
};
use peerage_crdt::{Actor, Commit, Replica, SignedChange, WriteError, Writer};
use peerage_host::clock::Clock;
use peerage_types::id::NodeId;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, error, warn};

use super::error::WriteFailure;
use super::handle::{
    AcknowledgedWrite, Decision, Deferred, Progress, PushInfo, ReplicaHandle, Reply, Request,
};
use super::verify::ChangeVerifier;
use super::views::Views;
use crate::replica::receipts::Receipts;

/// Capacity of the request queue. Callers block when it is full.
const REQUESTS_MAX: usize = 1024;

/// Added to the error of a sync that fails after its changes were pushed.
const MAY_BE_REPLICATED: &str =
    "other nodes may have received the change, so check it on one of them";

/// Durable storage for the replica's commits.
pub trait Disk: Send + Sync + 'static {
    /// Stores a commit atomically. May signal `appended` when only the sync is left.
    fn commit(
        &self,
        commit: &Commit,
        appended: Option<oneshot::Sender<()>>,
    ) -> impl Future<Output = Result<(), Arc<str>>> + Send;

    /// Loads the replica from disk. The task continues from it after a failed commit.
    fn reload(&self) -> impl Future<Output = Result<Replica, Arc<str>>> + Send;
}

/// The destination for changes: peers and local watchers.
pub trait Outlet: Send + 'static {
    /// Pushes changes to other nodes. With `receipt`, they confirm once they have stored them.
    /// `gc_watermark_id` names this node's GC watermark. Never blocks.
    fn push(&mut self, changes: &[SignedChange], receipt: bool, gc_watermark_id: u64);

    /// Notifies local watchers of changes.
    fn notify(&mut self, changes: &[SignedChange]);

    /// Notifies local watchers of trial changes (`settings try`) that expired without being
    /// confirmed.
    fn notify_expired_trials(&mut self, trials: &[SignedChange]);
}

/// The task that owns the replica.
pub struct ReplicaTask<D, O> {
    pipeline: WritePipeline<Deferred>,
    disk: Arc<D>,
    outlet: O,
    receipts: Arc<Receipts>,
    clock: Clock,
    requests: mpsc::Receiver<Request>,
    views: watch::Sender<Views>,
    progress: watch::Sender<Progress>,
    /// Changes reported to watchers before their commit finished. The views are updated after the
    /// commit.
    notified_early: Vec<SignedChange>,
    pacing: Pacing,
    /// Changes batched for the next push.
    batch: PushBatcher,
    /// The id of the GC watermark at which the batched changes were committed.
    batch_gc_watermark_id: u64,
}

impl<D: Disk, O: Outlet> ReplicaTask<D, O> {
    /// Creates the task and its handle for a replica loaded from disk. `outlet` builds the outlet
    /// from the views.
    pub fn new(
        replica: Replica,
        disk: Arc<D>,
        outlet: impl FnOnce(watch::Receiver<Views>) -> O,
        receipts: Arc<Receipts>,
        clock: Clock,
    ) -> (Self, ReplicaHandle) {
        let (sender, requests) = mpsc::channel(REQUESTS_MAX);
        let (views, views_watch) = watch::channel(Views::of(&replica));
        let (progress, progress_watch) = watch::channel(summarize_replica(&replica));
        let outlet = outlet(views_watch.clone());
        let handle = ReplicaHandle {
            requests: sender,
            views: views_watch,
            progress: progress_watch,
            clock_error: watch::Sender::new(None),
            closed: watch::Sender::new(false),
            resync_permit: Arc::new(Semaphore::new(1)),
            sync_limiter: Arc::default(),
            verifier: Arc::new(ChangeVerifier::new(clock)),
        };
        let batch_gc_watermark_id = replica.stored_gc_watermark().version().id;
        let task = Self {
            pipeline: WritePipeline::new(replica),
            disk,
            outlet,
            receipts,
            clock,
            requests,
            views,
            progress,
            notified_early: Vec::new(),
            pacing: Pacing::default(),
            batch: PushBatcher::default(),
            batch_gc_watermark_id,
        };
        (task, handle)
    }

    /// Serves requests until all handles are dropped.
    ///
    /// # Errors
    /// If a commit fails and the replica cannot be reloaded from disk.
    pub async fn run(mut self) -> Result<(), Arc<str>> {
        let mut request_buffer = Vec::with_capacity(GROUP_MAX);
        while self.receive_requests(&mut request_buffer).await {
            while let Some(next) = self.next_output(&mut request_buffer).await {
                let post_commit = match next {
                    PipelineAction::Release(post_commit) => post_commit,
                    PipelineAction::Commit(commit) => {
                        match self.store_commit(&commit, &mut request_buffer).await {
                            Ok(()) => {
                                let took = self.pacing.end(self.clock.now().mono);
                                self.batch.note_commit(took);
                                self.pipeline.committed()
                            }
                            Err(cause) => {
                                self.recover_from_failed_commit(cause).await?;
                                continue;
                            }
                        }
                    }
                };
                self.after_commit(post_commit);
            }
        }
        Ok(())
    }

    /// Waits for requests and handles them. Returns `false` once all handles are dropped.
    async fn receive_requests(&mut self, request_buffer: &mut Vec<Request>) -> bool {
        let due = self.pipeline.overdue_at().into_iter().chain(self.batch.due()).min();
        let wait = due.map(|due| due.saturating_sub(self.clock.now().mono));
        tokio::select! {
            count = self.requests.recv_many(request_buffer, GROUP_MAX) => {
                self.handle_requests(request_buffer);
                count > 0
            }
            // On timeout, the caller runs `next_output`, which reports overdue changes and sends
            // the pushes that are due.
            () = sleep_or_pend(wait) => true,
        }
    }

    /// Returns the pipeline's next action. A received change that has waited too long for the other
    /// changes of its commit is first reported without them.
    async fn next_output(
        &mut self,
        request_buffer: &mut Vec<Request>,
    ) -> Option<PipelineAction<Deferred>> {
        self.wait_for_group_commit(request_buffer).await;
        self.pacing.begin(self.clock.now().mono);
        let overdue = self.pipeline.notify_overdue(self.clock.now());
        if let Some(change) = overdue.first() {
            let changes = overdue.len();
            let node = change.dot.writer.node.short();
            warn!(changes, %node, "the rest of a commit did not arrive in time; applying its changes without it");
        }
        self.pipeline.poll()
    }

    /// Runs the group-commit delay: sends due pushes, notifies watchers of changes that need not
    /// wait for the disk, and handles more requests.
    async fn wait_for_group_commit(&mut self, request_buffer: &mut Vec<Request>) {
        let waiting_since = self.clock.now().mono;
        loop {
            self.queue_early_forwards();
            self.push_if_due();
            let early = self.pipeline.take_early_notifications();
            if !early.is_empty() {
                self.outlet.notify(&early);
                self.notified_early.extend(early);
            }
            let commit_at = self.pacing.start_time(waiting_since, self.pipeline.is_silent());
            let now = self.clock.now().mono;
            let capacity = self.pipeline.remaining_capacity();
            if commit_at <= now || capacity == 0 {
                return;
            }
            let wait =
                self.batch.due().map_or(commit_at, |due| due.min(commit_at)).saturating_sub(now);
            match timeout(wait, self.requests.recv_many(request_buffer, capacity)).await {
                Ok(0) => return,
                Ok(_) => self.handle_requests(request_buffer),
                Err(_) => {}
            }
        }
    }

    /// Stores a commit, and handles incoming requests in the meantime. Its settings are pushed once
    /// the disk has taken them, so a write that the disk refuses outright reaches no other node.
    async fn store_commit(
        &mut self,
        commit: &Commit,
        request_buffer: &mut Vec<Request>,
    ) -> Result<(), Arc<str>> {
        let disk = self.disk.clone();
        let (appended_sender, mut appended) = oneshot::channel();
        let mut awaits_append = self.pipeline.has_early_pushes() && !self.batch.is_busy();
        let mut is_pushed = false;
        let mut committing = pin!(disk.commit(commit, awaits_append.then_some(appended_sender)));
        let outcome = loop {
            let capacity = self.pipeline.remaining_capacity();
            let until_push = self.batch.due().map(|due| due.saturating_sub(self.clock.now().mono));
            tokio::select! {
                biased;
                outcome = &mut committing => break outcome,
                signal = &mut appended, if awaits_append => {
                    awaits_append = false;
                    if signal.is_ok() {
                        self.push_early();
                        is_pushed = true;
                    }
                }
                () = sleep_or_pend(until_push) => self.push_batch(),
                count = self.requests.recv_many(request_buffer, capacity), if capacity > 0 => {
                    self.handle_requests(request_buffer);
                    self.queue_early_forwards();
                    if count == 0 {
                        break committing.await;
                    }
                }
            }
        };
        match outcome {
            Err(cause) if is_pushed => Err(format!("{cause}; {MAY_BE_REPLICATED}").into()),
            outcome => outcome,
        }
    }

    /// Queues the settings of the commit in flight.
    fn push_early(&mut self) {
        let changes = self.pipeline.take_early_pushes();
        self.batch.add(self.pipeline.replica().node_id(), changes, self.clock.now().mono);
        self.push_if_due();
    }

    /// Handles requests in arrival order.
    fn handle_requests(&mut self, request_buffer: &mut Vec<Request>) {
        for request in request_buffer.drain(..) {
            self.handle_request(request);
        }
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            // `transact` tells the pacing, once it knows whether anything is written.
            Request::Transact { .. } => {}
            Request::Merge { push: Some(PushInfo { receipt: false, .. }), .. } => {
                self.pacing.push()
            }
            // All other requests end the group-commit delay. That includes reads, because the data
            // that they return should be on disk.
            _ => self.pacing.hurry(),
        }

        let pipeline = &mut self.pipeline;
        let now = self.clock.now();
        match request {
            Request::Transact { decision, actor, receipt, reply } => {
                match self.transact(decision, actor, receipt) {
                    Err(error) => drop(reply.send(Err(error.into()))),
                    Ok(acknowledged) => {
                        self.pipeline.reply_after_commit(deferred_reply(reply, acknowledged));
                    }
                }
            }
            Request::Merge { changes, relay, proof, push, reply } => {
                if let Some(push) = push {
                    self.batch.note_peer_push(push.from);
                }
                let is_accepted = if proof {
                    pipeline.merge_proof(changes, relay, now)
                } else if let Some(push) = push
                    && !pipeline.replica().gc_watermark().descends_from(push.gc_watermark_id)
                {
                    // This node may lack changes that the sender has already collected.
                    false
                } else {
                    pipeline.merge(changes, relay, now)
                };
                for error in pipeline.write_equivocation_evidence(new_incarnation, now) {
                    warn!(%error, "a member signed two different changes with the same id, and the proof \
                         could not be recorded");
                }
                pipeline.reply_after_commit(deferred_reply(reply, is_accepted));
            }
            Request::AckGcProposal { proposal, reply } => {
                let agreed = pipeline.ack_gc(&proposal);
                pipeline.reply_after_commit(deferred_reply(reply, agreed));
            }
            Request::AddGcCertificates { certificates, reply } => {
                let roster = self.views.borrow().roster.clone();
                let me = pipeline.replica().node_id();
                let others: Vec<NodeId> = roster.others(me).collect();
                let mut all_added = true;
                for certificate in &certificates {
                    all_added &=
                        certificate.is_unanimous(&me, &others) && pipeline.apply_gc(certificate);
                }
                pipeline.reply_after_commit(deferred_reply(reply, all_added));
            }
            Request::ApplySnapshot { snapshot, reply } => {
                pipeline.request_resync(snapshot, now, deferred_reply(reply, ()));
            }
            Request::MergePeerVector { peer_vector, reply } => {
                pipeline.absorb(&peer_vector);
                let is_proven = !pipeline.replica().is_unproven(&peer_vector);
                pipeline.reply_after_commit(deferred_reply(reply, is_proven));
            }
            Request::Flush { reply } => {
                self.batch.disable_batching();
                self.push_batch();
                let _ = reply.send(());
            }
            Request::Compact { reply } => {
                let discarded = pipeline.compact();
                pipeline.reply_after_commit(deferred_reply(reply, discarded));
            }
            Request::Query(query) => {
                let reply = query(pipeline.signed_replica());
                if let Some(reply) = pipeline.release_or_hold_read_reply(reply) {
                    reply(&Ok(()));
                }
            }
        }
    }

    /// Runs a transaction's closure and writes the edits that it returns.
    fn transact(
        &mut self,
        decision: Decision,
        actor: Actor,
        receipt: bool,
    ) -> Result<Option<AcknowledgedWrite>, WriteError> {
        let replica = self.pipeline.replica();
        let views = self.views.borrow().after(replica, replica.unnotified_records());
        let Some(edits) = decision(replica, &views) else {
            self.pacing.hurry();
            return Ok(None);
        };
        self.pacing.write();
        let now = self.clock.now();
        let accepted = self.pipeline.write(edits, actor, new_incarnation(), receipt, now)?;
        let AcceptedWrite { written, asked } = accepted;
        let receipts = receipt.then(|| self.receipts.expect(asked));
        Ok(Some(AcknowledgedWrite { written, receipts }))
    }

    /// Publishes views, pushes changes, acknowledges writes and notifies watchers after a commit,
    /// in that order.
    fn after_commit(&mut self, post_commit: PostCommit<Deferred>) {
        let PostCommit {
            news,
            ended,
            push,
            ask: needs_receipts,
            replies,
            stored,
            is_reloaded: rebuild_views,
        } = post_commit;
        let replica = self.pipeline.replica();
        let early = std::mem::take(&mut self.notified_early);
        let changed = news.iter().chain(&ended).chain(&early).map(|change| &change.path);
        let views = match rebuild_views {
            true => Views::of(replica),
            false => self.views.borrow().after(replica, changed),
        };
        let gc_watermark_id = replica.stored_gc_watermark().version().id;

        // Send the pending batch before publishing the new views. A member removed by this commit
        // gets only one more push after that, and that push must contain its removal.
        if !needs_receipts.is_empty() || gc_watermark_id != self.batch_gc_watermark_id {
            self.push_batch();
            self.batch_gc_watermark_id = gc_watermark_id;
        }
        self.publish_views(views);
        self.batch.add(self.pipeline.replica().node_id(), push, self.clock.now().mono);
        if needs_receipts.is_empty() {
            self.push_if_due();
        } else {
            self.push_batch();
            let receipt = true;
            self.outlet.push(&needs_receipts, receipt, gc_watermark_id);
        }

        for reply in replies {
            reply(&Ok(()));
        }
        if !news.is_empty() {
            self.outlet.notify(&news);
        }
        if !ended.is_empty() {
            self.outlet.notify_expired_trials(&ended);
        }
        if stored {
            self.progress.send_replace(summarize_replica(self.pipeline.replica()));
        }
    }

    /// Queues the received changes that need not wait for the local disk. A push names the sender's GC
    /// watermark, so none are queued while a new one is being stored.
    fn queue_early_forwards(&mut self) {
        let replica = self.pipeline.replica();
        if replica.gc_watermark().version().id == self.batch_gc_watermark_id {
            let me = replica.node_id();
            self.batch.add(me, self.pipeline.take_early_forwards(), self.clock.now().mono);
        }
    }

    fn push_if_due(&mut self) {
        if self.batch.due().is_some_and(|due| due <= self.clock.now().mono) {
            self.push_batch();
        }
    }

    fn push_batch(&mut self) {
        let changes = self.pipeline.drain_push_batch(&mut self.batch, self.clock.now().mono);
        if !changes.is_empty() {
            let receipt = false;
            self.outlet.push(&changes, receipt, self.batch_gc_watermark_id);
        }
    }

    fn publish_views(&self, views: Views) {
        self.views.send_if_modified(|current| {
            let has_changed = !views.is_unchanged_from(current);
            *current = views;
            has_changed
        });
    }

    /// Fails all pending requests with the disk error, then continues from the replica on disk.
    async fn recover_from_failed_commit(&mut self, cause: Arc<str>) -> Result<(), Arc<str>> {
        // The failure is already reported as a notice and to each waiting caller.
        debug!(%cause, "a commit failed; none of its changes took effect here");
        let outcome = Err(cause);
        for reply in self.pipeline.failed() {
            reply(&outcome);
        }
        let reloaded = self.disk.reload().await;
        let reloaded = reloaded.inspect_err(|cause| error!(%cause, "the disk cannot be read"))?;
        let unreported = self.pipeline.reloaded(reloaded);
        self.publish_views(Views::of(self.pipeline.replica()));
        if !unreported.is_empty() {
            self.outlet.notify(&unreported);
        }
        self.progress.send_replace(summarize_replica(self.pipeline.replica()));
        Ok(())
    }
}

/// Generates a random incarnation, the number that distinguishes this node's change sequence from
/// its earlier ones.
pub(crate) fn new_incarnation() -> u64 {
    Writer::tagged_incarnation(rand::random())
}

fn deferred_reply<T: Send + 'static>(reply: Reply<T>, outcome: T) -> Deferred {
    Box::new(move |committed| {
        let _ = reply.send(committed.clone().map(|()| outcome).map_err(WriteFailure::Disk));
    })
}

/// Sleeps for `wait`, or forever if it is `None`.
async fn sleep_or_pend(wait: Option<Duration>) {
    match wait {
        Some(wait) => sleep(wait).await,
        None => pending().await,
    }
}

fn summarize_replica(replica: &Replica) -> Progress {
    let gc_watermark = replica.stored_gc_watermark();
    let largest_writer = replica.largest_writer();
    Progress {
        digest: replica.digest(),
        room: replica.usage(),
        writers: replica.durable_vector().len(),
        changes: replica.durable_vector().iter().map(|(_, seq)| seq).sum(),
        cuts: gc_watermark.version().cuts,
        largest_writer,
        is_flooded: largest_writer.is_some_and(|(node, _)| replica.is_flooded_by(&node)),
        twice: replica.equivocators().clone(),
    }
}

#[cfg(test)]
mod tests {
    use peerage_cluster::roster::{NodeName, Roster, member_path};
    use peerage_crdt::{Edit, Limits, Path};
    use peerage_types::id::{DataCenterId, NodeId};
    use peerage_types::identity::Keypair;

    use super::*;
    use crate::replica::handle::{Edits, TransactionError};
    use crate::replica::memory;

    fn test_actor() -> Actor {
        Actor { who: "root".into(), via: "test".into() }
    }

    fn spawn_replica() -> ReplicaHandle {
        let key = Keypair::from_seed([1; 32]);
        let replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
        memory::spawn_in_memory_replica(replica, Clock::start())
    }

    /// Two concurrent admissions must not both see the old roster and take the same name, and
    /// callers must not need a lock for that.
    #[tokio::test]
    async fn concurrent_transaction_sees_the_earlier_one() {
        let replica = spawn_replica();
        let taken: NodeName = "pve-1".parse().unwrap();
        let admit = |n: u8| {
            let id = NodeId([n; 32]);
            let name = taken.clone();
            replica.transact(test_actor(), false, move |_, views| {
                let roster = &views.roster;
                if let Some(owner) = roster.holder_of(name.as_str()) {
                    return Err(owner.id);
                }
                Ok((id, vec![(member_path(&id), roster.admission(&id, &name, &[], None, 1))]))
            })
        };
        let (first, second) = tokio::join!(admit(1), admit(2));
        let (first, acknowledged) = first.expect("nobody had the name");
        assert!(acknowledged.written[0].change.is_some());
        assert!(matches!(second, Err(TransactionError::Decided(owner)) if owner == first));
        assert_eq!(replica.views().borrow().roster.count(), 1);
    }

    #[tokio::test]
    async fn transaction_is_durable_and_visible_when_it_returns() {
        let replica = spawn_replica();
        let mut views = replica.views();
        views.mark_unchanged();
        let edits = (1..=3).map(|n: u8| {
            let id = NodeId([n; 32]);
            let name = format!("pve-{n}").parse().expect("a name");
            (member_path(&id), Roster::default().admission(&id, &name, &[], None, 1))
        });
        let transaction =
            replica.transact(test_actor(), false, |_, _| Ok::<_, ()>(((), edits.collect())));
        let ((), acknowledged) = transaction.await.unwrap();
        assert_eq!(acknowledged.written.len(), 3);
        assert!(views.has_changed().unwrap());
        assert_eq!(views.borrow_and_update().roster.count(), 3);
        let nothing =
            replica.transact(test_actor(), false, |_, _| Ok::<_, ()>((7, Edits::new()))).await;
        let (answer, acknowledged) = nothing.unwrap();
        assert!(answer == 7 && acknowledged.written.is_empty() && !views.has_changed().unwrap());
    }

    /// A disk with 50 ms commits, slow enough that a batch of pushes is still pending when the next
    /// commit ends.
    struct SlowDisk;

    impl Disk for SlowDisk {
        async fn commit(&self, _: &Commit, _: Option<oneshot::Sender<()>>) -> Result<(), Arc<str>> {
            sleep(Duration::from_millis(50)).await;
            Ok(())
        }

        async fn reload(&self) -> Result<Replica, Arc<str>> {
            Err("nothing was saved".into())
        }
    }

    /// The paths in a push, and the number of members in the views at that time.
    type RecordedPush = (Vec<String>, usize);

    struct PushRecorder(watch::Receiver<Views>, mpsc::UnboundedSender<RecordedPush>);

    impl Outlet for PushRecorder {
        fn push(&mut self, changes: &[SignedChange], _: bool, _: u64) {
            let paths = changes.iter().map(|change| change.path.to_string()).collect();
            let _ = self.1.send((paths, self.0.borrow().roster.count()));
        }

        fn notify(&mut self, _: &[SignedChange]) {}

        fn notify_expired_trials(&mut self, _: &[SignedChange]) {}
    }

    async fn write_edit(replica: &ReplicaHandle, receipt: bool, edit: fn(&Roster) -> (Path, Edit)) {
        let transaction = replica.transact(test_actor(), receipt, move |_, views| {
            Ok::<_, ()>(((), vec![edit(&views.roster)]))
        });
        transaction.await.unwrap();
    }

    const OTHER: NodeId = NodeId([2; 32]);

    /// Returns a node with one other member, whose write to `x/waits` is waiting in a push batch.
    async fn replica_with_pending_batch() -> (ReplicaHandle, mpsc::UnboundedReceiver<RecordedPush>)
    {
        let key = Keypair::from_seed([1; 32]);
        let replica = Replica::new(DataCenterId([1; 16]), key, Limits::default());
        let (record, mut pushes) = mpsc::unbounded_channel();
        let outlet = |views| PushRecorder(views, record);
        let clock = Clock::start_at(1_000_000);
        let (task, replica) =
            ReplicaTask::new(replica, Arc::new(SlowDisk), outlet, Arc::default(), clock);
        tokio::spawn(task.run());
        write_edit(&replica, false, |roster| {
            (member_path(&OTHER), roster.admission(&OTHER, &"pve-2".parse().unwrap(), &[], None, 1))
        })
        .await;
        assert_eq!(pushes.try_recv().unwrap().1, 1);
        let gc_watermark_id =
            replica.read(|replica| replica.gc_watermark().version().id).await.unwrap();
        let push = PushInfo { from: OTHER, gc_watermark_id, receipt: false };
        replica.merge_pushed(Vec::new(), false, push).await.unwrap();
        write_edit(&replica, false, |_| {
            let set = [("f".parse().unwrap(), 1.into())].into();
            ("x/waits".parse().unwrap(), Edit { set, ..Edit::default() })
        })
        .await;
        assert!(pushes.try_recv().is_err(), "it waits");
        (replica, pushes)
    }

    #[tokio::test(start_paused = true)]
    async fn batch_is_pushed_on_timeout_or_flush() {
        let (_replica, mut pushes) = replica_with_pending_batch().await;
        let pushed = timeout(Duration::from_millis(500), pushes.recv()).await;
        assert_eq!(pushed.unwrap().unwrap().0, ["x/waits"]);

        let (replica, mut pushes) = replica_with_pending_batch().await;
        replica.flush().await;
        assert_eq!(pushes.try_recv().unwrap().0, ["x/waits"]);
    }

    /// A removed member gets exactly one more push.
    #[tokio::test(start_paused = true)]
    async fn last_push_to_a_removed_member_contains_its_removal() {
        for receipt in [false, true] {
            let (replica, mut pushes) = replica_with_pending_batch().await;
            let removal = |roster: &Roster| {
                (member_path(&OTHER), roster.removal(Keypair::from_seed([1; 32]).node_id(), 2))
            };
            write_edit(&replica, receipt, removal).await;
            let mut pushed = std::iter::from_fn(|| pushes.try_recv().ok());
            let (paths, _) = pushed.find(|(_, members)| *members == 0).expect("it is out");
            assert!(paths.contains(&member_path(&OTHER).to_string()), "{paths:?}");
        }
    }
}
