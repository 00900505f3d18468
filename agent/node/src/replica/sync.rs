//! Replication: pushes new changes immediately, merges pushes from peers, and runs the anti-entropy
//! sessions that repair what pushes missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use peerage_crdt::gc_watermark::RECENT_ROUNDS_MAX;
use peerage_crdt::sync::{
    FRAGMENTS_MAX, FRAME_BYTES_MAX, ProvenVector, PushFrame, SyncFrame, SyncSummary, chunks,
    push_targets, watermark_fragments,
};
use peerage_crdt::{
    Dot, GcWatermark, Replica, ReplicaSnapshot, SignedChange, VersionVector, Writer,
};
use peerage_mesh::{read_frame, write_frame};
use peerage_swim::overlay::ActiveView;
use peerage_types::id::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

pub use crate::replica::error::SyncError;
use crate::replica::handle::PushInfo;
use crate::replica::receipts::Receipts;
use crate::replica::routing::TreeRouter;
use crate::replica::verification::VerifiedChanges;
use crate::replica::{ReplicaHandle, Views, WriteFailure};

/// Timeout for the peer's next frame in a session.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a peer to apply this node's full snapshot.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum time that a pushed change waits for a dependency that is still in flight.
const REORDER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum size of a snapshot received in a full resync, in bytes.
const SNAPSHOT_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Maximum bytes of changes deferred to the end of a session because their dependencies are
/// missing.
const DEFERRED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Maximum number of verified frames that a sync session queues for merging.
const FRAMES_AHEAD: usize = 4;

/// A queue of outgoing frames for peers.
pub trait Outbox: Send + Sync + 'static {
    /// Queues a frame for a peer, dialling it if necessary. Never blocks. If the peer is
    /// unreachable the frame is dropped, and anti-entropy repairs the loss.
    fn enqueue(&self, peer: NodeId, frame: Bytes);
}

/// Pushes committed changes to other members.
pub struct Pusher<B> {
    me: NodeId,
    outbox: Arc<B>,
    others: Vec<NodeId>,
    views: watch::Receiver<Views>,
    active_view: watch::Receiver<ActiveView>,
    /// The broadcast trees. If `None`, all changes are gossiped to random members.
    router: Option<TreeRouter>,
    rng: StdRng,
}

impl<B: Outbox> Pusher<B> {
    /// Creates a pusher that sends from `me` to the members of the roster in `views`.
    pub fn new(
        me: NodeId,
        outbox: Arc<B>,
        mut views: watch::Receiver<Views>,
        view_rx: watch::Receiver<ActiveView>,
        seed: u64,
    ) -> Self {
        let others = views.borrow_and_update().roster.others(me).collect();
        let rng = StdRng::seed_from_u64(seed);
        Self { me, outbox, others, views, active_view: view_rx, router: None, rng }
    }

    /// Sends settings along broadcast trees, if the cluster is too large for a full mesh.
    pub(crate) fn with_router(self, router: TreeRouter) -> Self {
        Self { router: Some(router), ..self }
    }

    /// Queues changes for this node's push targets. `floor` is the id of this node's GC watermark.
    pub fn push(&mut self, changes: &[SignedChange], receipt: bool, floor: u64) {
        let mut gone = Vec::new();
        if self.views.has_changed().unwrap_or(false) {
            let roster = &self.views.borrow_and_update().roster;
            let now = roster.others(self.me).collect();
            // Also send to nodes that just left or were removed, so that they learn that their
            // membership ended.
            gone = std::mem::replace(&mut self.others, now);
            if gone != self.others {
                self.router.iter_mut().for_each(TreeRouter::clear);
            }
            gone.retain(|node| !roster.is_current(node));
        }
        let send = |recipients: &[NodeId], changes: &[SignedChange], relay: bool| {
            for changes in chunks(changes).filter(|_| !recipients.is_empty()) {
                let frame =
                    Bytes::from(PushFrame::Changes { changes, relay, receipt, floor }.encode());
                recipients.iter().for_each(|node| self.outbox.enqueue(*node, frame.clone()));
            }
        };
        let active_view = self.active_view.borrow();
        let uses_trees = active_view.is_partial && !receipt;
        if let Some(router) = self.router.as_mut().filter(|_| uses_trees) {
            for (recipients, changes) in
                router.route(changes, &self.others, &active_view, &mut self.rng)
            {
                send(&recipients, &changes, true);
            }
            return send(&gone, changes, true);
        }
        // If receipts are needed, send to every member directly: members do not forward changes
        // that they already know, and forwarded changes do not request a receipt.
        let (mut recipients, relay) = match receipt {
            true => (self.others.clone(), false),
            false => push_targets(&self.others, &active_view, &mut self.rng),
        };
        recipients.extend(gone);
        send(&recipients, changes, relay);
    }
}

/// Handles one frame of a peer's push stream on node `me`. Returns once its changes are on disk.
///
/// # Errors
/// [`SyncError`]; the frame had no effect.
pub async fn handle_push<B: Outbox>(
    me: NodeId,
    from: NodeId,
    frame: &[u8],
    replica: &ReplicaHandle,
    receipts: &Receipts,
    outbox: &B,
) -> Result<(), SyncError> {
    match PushFrame::decode(frame)? {
        PushFrame::Receipt(dots) => receipts.record(from, dots),
        PushFrame::Changes { changes, relay, receipt, floor } => {
            let VerifiedChanges { dots, new } = replica.verify_new_changes(from, changes).await?;
            let mut owed: BTreeMap<NodeId, Vec<Dot>> = BTreeMap::new();
            for dot in dots.iter().filter(|_| receipt) {
                // Send the receipt to the pushing node as well as to the change's writer. If the
                // pusher's own write repeated an existing value, it is waiting for the receipts of
                // that older change.
                for node in BTreeSet::from([dot.writer.node, from]) {
                    owed.entry(node).or_default().push(*dot);
                }
            }
            let push = PushInfo { from, gc_watermark_id: floor, receipt };
            if !replica.merge_pushed(new.clone(), relay, push).await? {
                let rests =
                    move |replica: &Replica| replica.stored_gc_watermark().descends_from(floor);
                let kept = move |replica: &Replica| dots.iter().all(|dot| replica.is_durable(dot));
                let comes = wait_briefly_for(replica, rests).await
                    && (replica.merge_pushed(new, relay, push).await?
                        || !owed.is_empty() && wait_briefly_for(replica, kept).await);
                if !comes {
                    // Send no receipt yet; anti-entropy will deliver the missing changes.
                    return Ok(());
                }
            }
            for (node, dots) in owed.into_iter().filter(|(node, _)| *node != me) {
                outbox.enqueue(node, PushFrame::Receipt(dots).encode().into());
            }
        }
    }
    Ok(())
}

/// Waits briefly for `is_reached` to become true, because the changes that it needs could still be
/// in flight on another connection. Returns whether it became true.
async fn wait_briefly_for(
    replica: &ReplicaHandle,
    is_reached: impl Fn(&Replica) -> bool + Clone + Send + 'static,
) -> bool {
    let mut progress = replica.progress();
    let reaching = async {
        loop {
            progress.mark_unchanged();
            match replica.read(is_reached.clone()).await {
                Ok(true) => return true,
                Ok(false) if progress.changed().await.is_ok() => {}
                _ => return false,
            }
        }
    };
    timeout(REORDER_WAIT_MAX, reaching).await.unwrap_or(false)
}

/// The result of an anti-entropy session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SessionReport {
    /// Changes sent.
    pub sent: usize,
    /// Changes received, including duplicates.
    pub received: usize,
    /// Whether this node did a full resync from the peer's snapshot. If so, the peer has not yet
    /// received the changes that only this node has.
    pub returned: bool,
    /// Whether the peer's version vector claimed more than signatures prove. The unproven part was
    /// ignored.
    pub claims_more: bool,
}

/// Runs one anti-entropy session on a stream. Both sides run the same code. `confirm_watermark`
/// checks whether the other members confirm the GC watermark with the given id.
///
/// # Errors
/// [`SyncError`]; changes merged so far are kept, and the next session syncs the rest.
pub async fn run_session<S, R>(
    peer: NodeId,
    mut send: S,
    mut recv: R,
    replica: &ReplicaHandle,
    receipts: &Receipts,
    confirm_watermark: impl FnOnce(u64) -> BoxFuture<'static, bool>,
) -> Result<SessionReport, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let mut ours = local_summary(replica).await?;
    let mut theirs = exchange_summaries(&mut send, &mut recv, &ours).await?;
    let mut has_lost = false;
    if ours.floor != theirs.floor {
        let cuts =
            replica.read(|replica| replica.stored_gc_watermark().recent_rounds().to_vec()).await?;
        let SyncFrame::Cuts(cuts) =
            exchange_frames(&mut send, &mut recv, SyncFrame::Cuts(cuts)).await?
        else {
            return Err(SyncError::Peer("did not send its garbage-collection certificates"));
        };
        if cuts.len() > RECENT_ROUNDS_MAX {
            return Err(SyncError::Peer("sent too many garbage-collection certificates"));
        }
        let certificates = cuts.clone();
        let lost = move |replica: &Replica| {
            certificates.iter().any(|agreed| replica.has_lost_acked_changes(agreed))
        };
        has_lost = replica.read(lost).await?;
        // If the certificates cannot be added, a full resync follows below.
        replica.add_gc_certificates(cuts).await?;
        ours = local_summary(replica).await?;
        theirs = exchange_summaries(&mut send, &mut recv, &ours).await?;
    }
    let resyncs = ours.floor < theirs.floor;
    // Have the other members confirm the peer's GC watermark first, because resyncing to a forged
    // one would lose data irrecoverably.
    if resyncs && !has_lost && !confirm_watermark(theirs.floor.id).await {
        return Err(SyncError::Alone);
    }
    let (mut parts, salt) = (None, ours.salt_with(&theirs));
    if ours.floor == theirs.floor && ours.should_compare_buckets(&theirs) {
        let own = replica.read(move |replica| replica.bucket_fingerprints(salt)).await?;
        let SyncFrame::Parts(theirs) =
            exchange_frames(&mut send, &mut recv, SyncFrame::Parts(own)).await?
        else {
            return Err(SyncError::Peer("did not say in which parts it differs"));
        };
        parts = Some(theirs);
    }
    let parts = parts.filter(|_| ours.should_repair_buckets(&theirs));
    let is_large = !resyncs && ours.is_far_behind(&theirs);
    let _sync_permit =
        replica.sync_limiter.try_begin_sync(peer, is_large).ok_or(SyncError::Brought)?;
    // A resync transfers a member's whole state, so one at a time is enough.
    let _turn = match resyncs {
        true => Some(replica.try_resync_permit().ok_or(SyncError::Moved)?),
        false => None,
    };
    let (kept_here, kept_sender) = tokio::sync::oneshot::channel::<VersionVector>();
    let sending = async {
        let (floor, is_whole) = (ours.floor, ours.floor > theirs.floor);
        let outgoing = replica.read(move |replica| {
            let is_same_watermark = replica.stored_gc_watermark().version() == floor;
            is_same_watermark.then(|| match is_whole {
                true => (replica.snapshot(), true),
                false => {
                    let seen = &theirs.vector;
                    let mut changes = parts
                        .map_or(Vec::new(), |parts| replica.differing_changes(&parts, salt, seen));
                    let (lacked, vector) = replica.delta(seen);
                    let ProvenVector { vector, tallies } = vector;
                    changes.extend(lacked);
                    (
                        ReplicaSnapshot { changes, vector, tallies, ..ReplicaSnapshot::default() },
                        false,
                    )
                }
            })
        });
        let (outgoing, is_whole) = outgoing.await?.ok_or(SyncError::Moved)?;
        let ReplicaSnapshot { changes, vector, tallies, floor } = match resyncs {
            true => ReplicaSnapshot::default(),
            false => outgoing,
        };
        for changes in chunks(&changes) {
            write_sync_frame(&mut send, SyncFrame::Changes(changes)).await?;
        }
        for part in watermark_fragments(&floor).into_iter().filter(|_| is_whole) {
            write_sync_frame(&mut send, SyncFrame::Floor(part)).await?;
        }
        write_sync_frame(&mut send, SyncFrame::Done(ProvenVector { vector, tallies })).await?;
        let kept = kept_sender.await.map_err(|_| SyncError::Peer("did not end the session"))?;
        write_sync_frame(&mut send, SyncFrame::Kept(kept)).await?;
        Ok::<_, SyncError>(changes.len())
    };
    let receiving = async {
        let received = match resyncs {
            true => (receive_snapshot(peer, &mut recv, replica).await?, true),
            false => receive_changes(peer, &mut recv, replica).await?,
        };
        let kept = replica.read(|replica| replica.durable_vector().clone()).await?;
        let _ = kept_here.send(kept);
        // Allow more time if the peer is doing a full resync, because it must first verify and
        // store the whole snapshot.
        let read_timeout = if ours.floor > theirs.floor { RESYNC_TIMEOUT } else { FRAME_TIMEOUT };
        match read_sync_frame_with_timeout(&mut recv, read_timeout).await? {
            SyncFrame::Kept(vector) => {
                let floor = replica.read(|replica| replica.shared_gc_watermark()).await?;
                receipts.record_vector(peer, &vector, &floor);
            }
            _ => return Err(SyncError::Peer("sent data after the end of the session")),
        }
        Ok(received)
    };
    let (sent, (received, is_proven)) = tokio::try_join!(sending, receiving)?;
    Ok(SessionReport { sent, received, returned: resyncs, claims_more: !is_proven })
}

/// Returns the summary of this node's durable state to send to a peer.
async fn local_summary(replica: &ReplicaHandle) -> Result<SyncSummary, WriteFailure> {
    let have = |replica: &Replica| SyncSummary {
        vector: replica.durable_vector().clone(),
        floor: replica.stored_gc_watermark().version(),
        contents: replica.content_fingerprint(),
        salt: rand::random(),
    };
    replica.read(have).await
}

/// Exchanges state summaries with the peer and returns the peer's.
async fn exchange_summaries<S, R>(
    send: &mut S,
    recv: &mut R,
    ours: &SyncSummary,
) -> Result<SyncSummary, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    match exchange_frames(send, recv, SyncFrame::Have(ours.clone())).await? {
        SyncFrame::Have(theirs) => Ok(theirs),
        _ => Err(SyncError::Peer("did not send its state summary")),
    }
}

/// Sends a frame while reading the peer's. Sending first could deadlock if both frames are large.
async fn exchange_frames<S, R>(
    send: &mut S,
    recv: &mut R,
    frame: SyncFrame,
) -> Result<SyncFrame, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let ((), theirs) = tokio::try_join!(write_sync_frame(send, frame), read_sync_frame(recv))?;
    Ok(theirs)
}

/// Receives and applies the peer's full snapshot. Returns the number of changes received.
async fn receive_snapshot<R: AsyncRead + Unpin>(
    peer: NodeId,
    recv: &mut R,
    replica: &ReplicaHandle,
) -> Result<usize, SyncError> {
    let (mut changes, mut floor, mut bytes) = (Vec::new(), Vec::new(), 0);
    let ProvenVector { vector, tallies } = loop {
        match read_sync_frame(recv).await? {
            SyncFrame::Changes(some) => {
                bytes += some.iter().map(|change| change.len()).sum::<usize>();
                changes.extend(replica.verify_all_changes(peer, some).await?);
            }
            SyncFrame::Floor(part) => {
                bytes += part.len();
                floor.extend_from_slice(&part);
            }
            SyncFrame::Done(seen) => break seen,
            _ => return Err(SyncError::Peer("sent an unexpected frame")),
        }
        if bytes > SNAPSHOT_BYTES_MAX {
            return Err(SyncError::Peer("sent a snapshot that exceeds the size limit"));
        }
    };
    let received = changes.len();
    let floor = GcWatermark::decode(&floor)?;
    let holdings = ReplicaSnapshot { changes, vector: vector.clone(), tallies, floor };
    if !holdings.is_complete() {
        return Err(SyncError::Abridged);
    }
    replica.apply_snapshot(holdings).await?;
    // Check that the snapshot took effect. It is skipped if a concurrent GC round has already
    // advanced this node as far, and the peer must then not assume that this node has its changes.
    let has_all = move |replica: &Replica| {
        let (durable, floor) = (replica.durable_vector(), replica.stored_gc_watermark());
        vector.iter().all(|(writer, seq)| durable.seen(writer) >= *seq || floor.has_closed(writer))
    };
    if replica.read(has_all).await? { Ok(received) } else { Err(SyncError::Moved) }
}

/// Merges the peer's changes. Returns the number received, and whether signatures proved the peer's
/// whole version vector.
async fn receive_changes<R: AsyncRead + Unpin>(
    peer: NodeId,
    recv: &mut R,
    replica: &ReplicaHandle,
) -> Result<(usize, bool), SyncError> {
    // Pipeline: read and verify the next frames while earlier ones are merged and stored.
    let (verified, waiting) = mpsc::channel(FRAMES_AHEAD);
    let reading = async move {
        let mut received = 0;
        loop {
            match read_sync_frame(recv).await? {
                SyncFrame::Changes(changes) => {
                    received += changes.len();
                    let VerifiedChanges { new, .. } =
                        replica.verify_new_changes(peer, changes).await?;
                    verified.send(new).await.map_err(|_| WriteFailure::Stopping)?;
                }
                SyncFrame::Done(seen) => return Ok((received, seen)),
                _ => return Err(SyncError::Peer("sent an unexpected frame")),
            }
        }
    };
    // Use `join`, not `try_join`, so that verified changes are merged even if reading fails.
    let (read, untaken) = tokio::join!(reading, merge_frames(waiting, replica));
    let (UnmergedChanges { deferred: late, over_quota: flooding }, (received, seen)) =
        (untaken?, read?);
    // Retry the deferred changes. All their dependencies have arrived by now, unless the peer
    // omitted them.
    if !late.is_empty() && !replica.merge(late, false).await? {
        return Err(SyncError::Abridged);
    }
    // Leave out the writers whose changes were rejected for exceeding the quota. Those changes must
    // not be marked as seen, even if quota has been freed since.
    let taken = seen.vector.iter().filter(|(writer, _)| !flooding.contains(*writer));
    let vector = Vec::from_iter(taken.map(|(writer, seq)| (*writer, *seq))).into();
    Ok((received, replica.merge_peer_vector(ProvenVector { vector, ..seen }).await?))
}

/// Changes from a session that the replica did not accept.
struct UnmergedChanges {
    /// Changes whose dependencies are missing.
    deferred: Vec<SignedChange>,
    /// Writers whose changes were rejected because they are far over their quota. The peer that
    /// relayed them is not at fault.
    over_quota: BTreeSet<Writer>,
}

/// Merges the changes from a session's frames. Frames that are queued at the same time are stored
/// in one commit.
async fn merge_frames(
    mut frames: mpsc::Receiver<Vec<SignedChange>>,
    replica: &ReplicaHandle,
) -> Result<UnmergedChanges, SyncError> {
    let (mut late, mut late_bytes, mut flooding) = (Vec::new(), 0, BTreeSet::new());
    let mut waiting = Vec::new();
    while frames.recv_many(&mut waiting, FRAMES_AHEAD).await > 0 {
        let changes = Vec::from_iter(waiting.drain(..).flatten());
        if changes.is_empty() || replica.merge(changes.clone(), false).await? {
            continue;
        }
        let part = move |replica: &Replica| -> (Vec<_>, Vec<_>) {
            changes.into_iter().partition(|change| replica.is_flooded_by(&change.dot.writer.node))
        };
        let (flood, wanted) = replica.query_durable_state(part).await?;
        flooding.extend(flood.iter().map(|change| change.dot.writer));
        late_bytes += wanted.iter().map(SignedChange::size_bytes).sum::<usize>();
        if late_bytes > DEFERRED_BYTES_MAX {
            return Err(SyncError::Abridged);
        }
        late.extend(wanted);
    }
    Ok(UnmergedChanges { deferred: late, over_quota: flooding })
}

async fn write_sync_frame<S: AsyncWrite + Unpin>(
    send: &mut S,
    frame: SyncFrame,
) -> Result<(), SyncError> {
    for frame in frame.split() {
        let bytes = frame.encode();
        let outcome = timeout(FRAME_TIMEOUT, write_frame(send, &bytes, FRAME_BYTES_MAX)).await;
        outcome.map_err(|_| SyncError::Peer("stopped reading"))??;
    }
    Ok(())
}

async fn read_sync_frame<R: AsyncRead + Unpin>(recv: &mut R) -> Result<SyncFrame, SyncError> {
    read_sync_frame_with_timeout(recv, FRAME_TIMEOUT).await
}

async fn read_sync_frame_with_timeout<R: AsyncRead + Unpin>(
    recv: &mut R,
    read_timeout: Duration,
) -> Result<SyncFrame, SyncError> {
    let mut parts = Vec::new();
    while parts.len() < FRAGMENTS_MAX {
        let frame = timeout(read_timeout, read_frame(recv, FRAME_BYTES_MAX)).await;
        let frame = frame.map_err(|_| SyncError::Peer("stopped responding"))??;
        let frame =
            SyncFrame::decode(&frame.ok_or(SyncError::Peer("ended the stream too early"))?)?;
        match frame {
            SyncFrame::Part(part) if part.fits_one_fragment() => parts.push(part),
            SyncFrame::Part(_) => break,
            last => return Ok(last.with_fragments(parts)),
        }
    }
    Err(SyncError::Peer("sent a version vector with too many writers"))
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use peerage_cluster::roster::{Roster, member_path};
    use peerage_crdt::{Actor, Edit, Limits};
    use peerage_host::clock::Clock;
    use peerage_types::id::DataCenterId;
    use peerage_types::identity::Keypair;
    use serde_bytes::ByteBuf;

    use super::*;
    use crate::replica::memory;

    #[derive(Default)]
    struct RecordingOutbox(Mutex<Vec<(NodeId, PushFrame)>>);

    impl Outbox for RecordingOutbox {
        fn enqueue(&self, peer: NodeId, frame: Bytes) {
            let frame = PushFrame::decode(&frame).expect("it was encoded here");
            self.0.lock().expect("no test panics with it").push((peer, frame));
        }
    }

    fn test_keypair(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn new_replica(n: u8) -> Replica {
        Replica::new(DataCenterId([1; 16]), test_keypair(n), Limits::default())
    }

    fn write_and_commit(replica: &mut Replica, path: &str, edit: Edit) -> SignedChange {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let path = path.parse().expect("a path");
        let written = replica.write(&path, edit, actor, 1, Clock::start().now());
        let (written, outputs) = written.expect("the write is in bounds");
        replica.committed(&outputs.commit);
        written.change.expect("it says something new")
    }

    /// An unknown kind of push or session frame must not count as a protocol violation.
    #[tokio::test]
    async fn unknown_frame_means_newer_version_not_peer_fault() {
        #[derive(serde::Serialize)]
        struct Colours {
            colours: Vec<u8>,
        }
        let (me, peer) = (test_keypair(1).node_id(), test_keypair(2).node_id());
        let (here, receipts) =
            (memory::spawn_in_memory_replica(new_replica(1), Clock::start()), Receipts::default());
        let frame = peerage_types::codec::encode(&Colours { colours: vec![1] });
        let mut stream = Vec::new();
        write_frame(&mut stream, &frame, FRAME_BYTES_MAX).await.expect("it is short");

        let pushed =
            handle_push(me, peer, &frame, &here, &receipts, &RecordingOutbox::default()).await;
        let confirm_watermark = |_| Box::pin(async { true }) as BoxFuture<'static, bool>;
        let sink = tokio::io::sink();
        let session =
            run_session(peer, sink, &stream[..], &here, &receipts, confirm_watermark).await;

        for error in [pushed.unwrap_err(), session.unwrap_err()] {
            assert!(error.is_of_a_newer_version() && !error.is_the_peers_fault(), "{error}");
            let message = error.to_string();
            assert!(
                message.contains("\"colours\"") && message.contains("upgrade this node"),
                "{message}"
            );
        }
    }

    /// When a write repeats a value that another node already set, `settings set --wait all` waits
    /// for that node's change. It would time out if receipts went only to the original writer.
    #[tokio::test]
    async fn receipts_go_to_both_the_writer_and_the_pusher() {
        let [me, writer, waiting] = [1, 2, 3].map(|n| test_keypair(n).node_id());
        let set = [("f".parse().expect("a field"), 1.into())].into();
        let change = write_and_commit(&mut new_replica(2), "x/y", Edit { set, ..Edit::default() });
        let frame = PushFrame::Changes {
            changes: vec![ByteBuf::from(change.bytes().to_vec())],
            relay: false,
            receipt: true,
            floor: 0,
        };
        let (here, sent) = (
            memory::spawn_in_memory_replica(new_replica(1), Clock::start()),
            RecordingOutbox::default(),
        );
        let receipts = Receipts::default();
        let took = handle_push(me, waiting, &frame.encode(), &here, &receipts, &sent).await;
        took.expect("the frame holds");
        let mut sent = sent.0.into_inner().expect("no test panics with it");
        sent.sort_by_key(|(node, _)| *node);
        let mut expected = [writer, waiting].map(|n| (n, PushFrame::Receipt(vec![change.dot])));
        expected.sort_by_key(|(node, _)| *node);
        assert_eq!(sent, expected);
    }

    /// Above 64 members a write is pushed to a few members, which forward it. Forwarded changes
    /// produce no receipt, so `--wait majority` needs a direct push to everyone.
    #[tokio::test]
    async fn push_with_receipts_goes_directly_to_every_member() {
        let mut founder = new_replica(1);
        for n in 1..=80 {
            let (id, name) = (test_keypair(n).node_id(), format!("n{n}").parse().expect("a name"));
            let roster = Roster::of(&founder);
            let admission = roster.admission(&id, &name, &[], None, 1);
            let _ = write_and_commit(&mut founder, member_path(&id).as_str(), admission);
        }
        let set = [("f".parse().expect("a field"), 1.into())].into();
        let change = write_and_commit(&mut founder, "x/y", Edit { set, ..Edit::default() });
        let (_, views) = watch::channel(Views::of(&founder));
        let sent = Arc::new(RecordingOutbox::default());
        let members = (2..18).map(|n| test_keypair(n).node_id()).collect();
        let (_, kept) =
            watch::channel(ActiveView { is_partial: true, members, ..ActiveView::default() });
        let mut pusher = Pusher::new(test_keypair(1).node_id(), sent.clone(), views, kept, 1);
        let pushed =
            |sent: &RecordingOutbox| std::mem::take(&mut *sent.0.lock().expect("no test panics"));
        pusher.push(std::slice::from_ref(&change), false, 0);
        assert!(pushed(&sent).len() < 79);
        pusher.push(&[change], true, 0);
        let pushed = pushed(&sent);
        assert_eq!(pushed.len(), 79);
        let direct = |(_, frame): &(NodeId, PushFrame)| {
            matches!(frame, PushFrame::Changes { relay: false, receipt: true, .. })
        };
        assert!(pushed.iter().all(direct));
    }
}
