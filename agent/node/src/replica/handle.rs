//! The handle through which the rest of the agent sends requests to the replica task.

use std::collections::BTreeMap;
use std::sync::Arc;

use peerage_crdt::sync::ProvenVector;
use peerage_crdt::{
    Actor, EVICTIONS_MAX, Edit, EditOutcome, GcAck, GcCertificate, GcProposal, GcRejection, Path,
    QuotaUsage, Replica, ReplicaSnapshot, SignedChange,
};
use peerage_types::id::NodeId;
use peerage_types::skew::ClockOff;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};

use super::error::WriteFailure;
use super::receipts::PendingReceipts;
use super::sync_limiter::SyncLimiter;
use super::verify::ChangeVerifier;
use super::views::Views;

/// A summary of the replica's state, which is reported to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Progress {
    /// The digest of the changes stored on disk.
    pub digest: String,
    /// Storage usage and quota.
    pub room: QuotaUsage,
    /// Number of writers in the version vector.
    pub writers: usize,
    /// Total number of changes, across all writers, that are on disk or superseded.
    pub changes: u64,
    /// Number of completed GC rounds.
    pub cuts: u64,
    /// The node whose changes use the most storage, and their size in bytes.
    pub largest_writer: Option<(NodeId, usize)>,
    /// Whether further changes from the largest writer are rejected for exceeding the quota
    /// ([`Replica::is_flooded_by`]).
    pub is_flooded: bool,
    /// Nodes that equivocated by signing two different changes with the same id
    /// ([`Replica::equivocators`]).
    pub twice: BTreeMap<NodeId, u64>,
}

pub(super) type Reply<T> = oneshot::Sender<Result<T, WriteFailure>>;

/// A reply that is held back until a commit ends. It is called with the commit's result.
pub(super) type Deferred = Box<dyn FnOnce(&Result<(), Arc<str>>) + Send>;

pub(super) type Query = Box<dyn FnOnce(&Replica) -> Deferred + Send>;

/// Edits that are written together, each document at most once.
pub type Edits = Vec<(Path, Edit)>;

/// A closure that computes a transaction's edits from the current state. It returns `None` to write
/// nothing.
pub(super) type Decision = Box<dyn FnOnce(&Replica, &Views) -> Option<Edits> + Send>;

/// The result of a write that is stored on this node's disk.
#[derive(Debug)]
pub struct AcknowledgedWrite {
    /// The result of each edit, in order.
    pub written: Vec<EditOutcome>,
    /// The receipts from other nodes, if they were requested.
    pub receipts: Option<PendingReceipts>,
}

/// The reason why a transaction failed. Nothing was written.
#[derive(Debug)]
pub enum TransactionError<E> {
    /// The transaction's closure returned an error.
    Decided(E),
    /// The write failed.
    Failed(WriteFailure),
}

impl<E> From<WriteFailure> for TransactionError<E> {
    fn from(failure: WriteFailure) -> Self {
        Self::Failed(failure)
    }
}

/// Metadata that accompanies pushed changes.
#[derive(Debug, Clone, Copy)]
pub(super) struct PushInfo {
    pub(super) from: NodeId,
    pub(super) gc_watermark_id: u64,
    /// Whether the sender waits for a confirmation that the changes are stored.
    pub(super) receipt: bool,
}

pub(super) enum Request {
    Transact {
        decision: Decision,
        actor: Actor,
        receipt: bool,
        /// Receives the outcome, which is `None` if the closure chose to write nothing.
        reply: Reply<Option<AcknowledgedWrite>>,
    },
    Merge {
        changes: Vec<SignedChange>,
        relay: bool,
        /// Whether the changes are membership proofs. Each then takes effect on its own, even if
        /// other changes of its commit are missing.
        proof: bool,
        push: Option<PushInfo>,
        reply: Reply<bool>,
    },
    AckGcProposal {
        proposal: GcProposal,
        reply: Reply<Result<GcAck, GcRejection>>,
    },
    AddGcCertificates {
        certificates: Vec<GcCertificate>,
        reply: Reply<bool>,
    },
    ApplySnapshot {
        snapshot: ReplicaSnapshot,
        reply: Reply<()>,
    },
    MergePeerVector {
        peer_vector: ProvenVector,
        reply: Reply<bool>,
    },
    Compact {
        reply: Reply<u64>,
    },
    Flush {
        reply: oneshot::Sender<()>,
    },
    Query(Query),
}

/// A handle for sending requests to the replica task. Cheap to clone.
#[derive(Clone)]
pub struct ReplicaHandle {
    pub(super) requests: mpsc::Sender<Request>,
    pub(super) views: watch::Receiver<Views>,
    pub(super) progress: watch::Receiver<Progress>,
    /// The clock error that currently blocks local writes, if any.
    pub(super) clock_error: watch::Sender<Option<ClockOff>>,
    /// Whether the node is leaving, which blocks local writes.
    pub(super) closed: watch::Sender<bool>,
    /// Held by the session that performs a full resync of this node.
    pub(super) resync_permit: Arc<Semaphore>,
    /// Limits concurrent large inbound syncs.
    pub(super) sync_limiter: Arc<SyncLimiter>,
    pub(super) verifier: Arc<ChangeVerifier>,
}

/// A guard that blocks local writes until it is dropped.
#[derive(Debug)]
pub struct ClosedGuard(watch::Sender<bool>);

impl Drop for ClosedGuard {
    fn drop(&mut self) {
        self.0.send_replace(false);
    }
}

impl ReplicaHandle {
    /// Writes to a document and returns once the change is on the local disk. With `receipt`, the
    /// other nodes are asked to confirm that they have stored it, even if the document already had
    /// this content.
    ///
    /// # Errors
    /// [`WriteFailure`]; nothing was written.
    pub async fn write(
        &self,
        path: Path,
        edit: Edit,
        actor: Actor,
        receipt: bool,
    ) -> Result<AcknowledgedWrite, WriteFailure> {
        self.check_writes_allowed()?;
        self.write_unchecked(path, edit, actor, receipt).await
    }

    /// Runs `decide` and writes its edits as one atomic commit, with no other write in between.
    /// `decide` sees all earlier writes, including those not yet on disk, and its result is
    /// returned once all of them are durable. `receipt` is as for [`write`](Self::write).
    ///
    /// # Errors
    /// [`TransactionError`]; nothing was written.
    pub async fn transact<T: Send + 'static, E: Send + 'static>(
        &self,
        actor: Actor,
        receipt: bool,
        decide: impl FnOnce(&Replica, &Views) -> Result<(T, Edits), E> + Send + 'static,
    ) -> Result<(T, AcknowledgedWrite), TransactionError<E>> {
        self.check_writes_allowed()?;
        let (result_tx, result_rx) = oneshot::channel();
        let decision: Decision = Box::new(move |replica, views| {
            let (answer, edits) = match decide(replica, views) {
                Ok((answer, edits)) => (Ok(answer), Some(edits)),
                Err(refusal) => (Err(refusal), None),
            };
            // The edits are written even if the caller has gone away.
            let _ = result_tx.send(answer);
            edits
        });
        let acknowledged = self.send_transaction(decision, actor, receipt).await?;
        match (result_rx.await, acknowledged) {
            (Ok(Ok(answer)), Some(acknowledged)) => Ok((answer, acknowledged)),
            (Ok(Err(refusal)), _) => Err(TransactionError::Decided(refusal)),
            _ => Err(WriteFailure::Stopping.into()),
        }
    }

    async fn send_transaction(
        &self,
        decision: Decision,
        actor: Actor,
        receipt: bool,
    ) -> Result<Option<AcknowledgedWrite>, WriteFailure> {
        self.call(|reply| Request::Transact { decision, actor, receipt, reply }).await
    }

    /// Fails if local writes are currently blocked.
    fn check_writes_allowed(&self) -> Result<(), WriteFailure> {
        if self.is_closed() {
            return Err(WriteFailure::Stopping);
        }
        match *self.clock_error.borrow() {
            Some(offset) => Err(WriteFailure::Clock(offset)),
            None => Ok(()),
        }
    }

    /// Blocks local writes because of a clock error, or allows them again with `None`. Changes from
    /// other nodes are still merged.
    pub fn refuse_writes(&self, clock: Option<ClockOff>) {
        self.clock_error.send_replace(clock);
    }

    /// Blocks all local writes except the one that leaves the cluster, until the guard is dropped.
    /// A write acknowledged after this point would be lost with the node. Changes from other nodes
    /// are still merged.
    #[must_use]
    pub fn close(&self) -> ClosedGuard {
        self.closed.send_replace(true);
        ClosedGuard(self.closed.clone())
    }

    /// Pushes all batched changes now, and disables batching for later ones. Called before the node
    /// stops.
    pub async fn flush(&self) {
        let (reply, flushed) = oneshot::channel();
        // If the task has ended, there is nothing to flush.
        if self.send_request(Request::Flush { reply }).await.is_ok() {
            let _ = flushed.await;
        }
    }

    /// Returns whether the node is leaving.
    pub fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Like [`ReplicaHandle::write`], but also works with a wrong clock or a closed replica. Used
    /// to leave the cluster.
    ///
    /// # Errors
    /// [`WriteFailure`]; nothing was written.
    pub async fn write_unchecked(
        &self,
        path: Path,
        edit: Edit,
        actor: Actor,
        receipt: bool,
    ) -> Result<AcknowledgedWrite, WriteFailure> {
        let decision: Decision = Box::new(move |_, _| Some(vec![(path, edit)]));
        let acknowledged = self.send_transaction(decision, actor, receipt).await?;
        acknowledged.ok_or(WriteFailure::Stopping)
    }

    /// Merges changes from other nodes and waits until they are on disk. Returns whether all were
    /// accepted (see [`has_rejected`](peerage_crdt::Outputs::has_rejected)). With `relay`, the new
    /// ones are pushed on to other members.
    ///
    /// # Errors
    /// [`WriteFailure`]; anti-entropy delivers the changes again.
    pub async fn merge(
        &self,
        changes: Vec<SignedChange>,
        relay: bool,
    ) -> Result<bool, WriteFailure> {
        let proof = false;
        self.send_merge(changes, relay, proof, None).await
    }

    /// Like [`ReplicaHandle::merge`], for changes that a member pushed. None is accepted if this
    /// node lacks changes below the sender's GC watermark.
    ///
    /// # Errors
    /// [`WriteFailure`]; anti-entropy delivers the changes again.
    pub(super) async fn merge_pushed(
        &self,
        changes: Vec<SignedChange>,
        relay: bool,
        push: PushInfo,
    ) -> Result<bool, WriteFailure> {
        let proof = false;
        self.send_merge(changes, relay, proof, Some(push)).await
    }

    /// Like [`ReplicaHandle::merge`], for changes that prove an admission or a departure. The
    /// roster applies each immediately, even if the rest of its commit never arrives.
    pub async fn merge_proof(
        &self,
        changes: Vec<SignedChange>,
        relay: bool,
    ) -> Result<bool, WriteFailure> {
        let proof = true;
        self.send_merge(changes, relay, proof, None).await
    }

    async fn send_merge(
        &self,
        changes: Vec<SignedChange>,
        relay: bool,
        proof: bool,
        push: Option<PushInfo>,
    ) -> Result<bool, WriteFailure> {
        self.call(|reply| Request::Merge { changes, relay, proof, push, reply }).await
    }

    /// Signs an acknowledgement of a GC proposal, or returns the reason for rejecting it
    /// ([`Replica::ack_gc`]).
    pub async fn ack_gc_proposal(
        &self,
        proposal: GcProposal,
    ) -> Result<Result<GcAck, GcRejection>, WriteFailure> {
        self.call(|reply| Request::AckGcProposal { proposal, reply }).await
    }

    /// Adds GC certificates ([`Replica::apply_gc`]) and waits until they are on disk. Returns whether
    /// all were added. A certificate that lacks a member's acknowledgement is not added.
    pub async fn add_gc_certificates(
        &self,
        certificates: Vec<GcCertificate>,
    ) -> Result<bool, WriteFailure> {
        self.call(|reply| Request::AddGcCertificates { certificates, reply }).await
    }

    /// Resyncs from a member's full snapshot ([`Replica::resync_from`]) and waits until it is on disk.
    ///
    /// # Errors
    /// [`WriteFailure`]; the replica is unchanged.
    pub async fn apply_snapshot(&self, snapshot: ReplicaSnapshot) -> Result<(), WriteFailure> {
        self.call(|reply| Request::ApplySnapshot { snapshot, reply }).await
    }

    /// Merges a peer's version vector at the end of a session and waits until it is on disk.
    /// Returns whether signatures proved every entry.
    pub async fn merge_peer_vector(&self, peer_vector: ProvenVector) -> Result<bool, WriteFailure> {
        self.call(|reply| Request::MergePeerVector { peer_vector, reply }).await
    }

    /// Discards the settings history. Returns the number of discarded changes once the result is on
    /// disk.
    ///
    /// # Errors
    /// [`WriteFailure`]; changes discarded before the failure stay discarded.
    pub async fn compact(&self) -> Result<u64, WriteFailure> {
        let mut discarded = 0;
        loop {
            let step = self.call(|reply| Request::Compact { reply }).await?;
            discarded += step;
            // A partial step means that the history is empty. Stop, rather than chase changes that
            // become history in the meantime.
            if step < EVICTIONS_MAX as u64 {
                return Ok(discarded);
            }
        }
    }

    /// Waits at most a few seconds for another member's large sync to finish. Returns whether the
    /// postponed sync with `peer` can be retried.
    pub async fn wait_for_sync_turn(&self, peer: NodeId) -> bool {
        self.sync_limiter.wait_for_turn(peer).await
    }

    /// Acquires the permit for a full resync. Returns `None` while another session holds it.
    pub(super) fn try_resync_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.resync_permit.clone().try_acquire_owned().ok()
    }

    /// Runs a query on the replica. Any local write that the query saw is on disk before the result
    /// is returned.
    ///
    /// # Errors
    /// [`WriteFailure::Stopping`], or [`WriteFailure::Disk`] if a write that the query saw failed.
    pub async fn read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        let (reply, outcome) = oneshot::channel();
        let query: Query = Box::new(move |replica| {
            let answer = query(replica);
            Box::new(move |committed| {
                let _ = reply.send(committed.clone().map(|()| answer));
            })
        });
        self.send_request(Request::Query(query)).await?;
        outcome.await.map_err(|_| WriteFailure::Stopping)?.map_err(WriteFailure::Disk)
    }

    /// Like [`ReplicaHandle::read`], but does not wait for a commit. For queries that only read
    /// durable state.
    ///
    /// # Errors
    /// [`WriteFailure::Stopping`].
    pub(super) async fn query_durable_state<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Replica) -> T + Send + 'static,
    ) -> Result<T, WriteFailure> {
        let (reply, outcome) = oneshot::channel();
        let query: Query = Box::new(move |replica| {
            // Ignore the send error, which only means that the caller has gone away.
            let _ = reply.send(query(replica));
            Box::new(|_| {})
        });
        self.send_request(Request::Query(query)).await?;
        outcome.await.map_err(|_| WriteFailure::Stopping)
    }

    /// Returns a watch on the derived views (roster, access policy and others) as of the last
    /// commit.
    pub fn views(&self) -> watch::Receiver<Views> {
        self.views.clone()
    }

    /// Returns a watch on the replica's summary as of the last commit.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.clone()
    }

    /// Sends a request and waits for its reply.
    async fn call<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, WriteFailure> {
        let (reply, outcome) = oneshot::channel();
        self.send_request(request(reply)).await?;
        outcome.await.map_err(|_| WriteFailure::Stopping)?
    }

    async fn send_request(&self, request: Request) -> Result<(), WriteFailure> {
        self.requests.send(request).await.map_err(|_| WriteFailure::Stopping)
    }
}
