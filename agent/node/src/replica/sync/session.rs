//! Anti-entropy sessions: two nodes compare version vectors and send each other what is missing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use peerage_crdt::gc::watermark::RECENT_ROUNDS_MAX;
use peerage_crdt::sync::{
    FRAGMENTS_MAX, FRAME_BYTES_MAX, ProvenVector, SyncFrame, SyncSummary, chunks,
    watermark_fragments,
};
use peerage_crdt::{GcWatermark, ReplicaSnapshot, SignedChange, VersionVector, Writer};
use peerage_mesh::{read_frame, write_frame};
use peerage_types::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::replica::error::SyncError;
use crate::replica::receipts::Receipts;
use crate::replica::verification::VerifiedChanges;
use crate::replica::{ReplicaHandle, WriteFailure};

/// Timeout for the peer's next frame in a session.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a peer to apply this node's full snapshot.
const RESYNC_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum size of a snapshot received in a full resync, in bytes.
const SNAPSHOT_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Maximum bytes of changes deferred to the end of a session because their dependencies are
/// missing.
const DEFERRED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Maximum number of verified frames that a sync session queues for merging.
const FRAMES_AHEAD: usize = 4;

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
            return Err(SyncError::Peer(
                "did not send its proof of which deleted settings were discarded",
            ));
        };
        if cuts.len() > RECENT_ROUNDS_MAX {
            return Err(SyncError::Peer("sent too many proofs of discarded settings"));
        }
        let certificates = cuts.clone();
        has_lost = replica
            .read(move |replica| {
                certificates.iter().any(|agreed| replica.has_lost_acked_changes(agreed))
            })
            .await?;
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
    let mut parts = None;
    let salt = ours.salt_with(&theirs);
    if ours.floor == theirs.floor && ours.should_compare_buckets(&theirs) {
        let own = replica.read(move |replica| replica.bucket_fingerprints(salt)).await?;
        let SyncFrame::Parts(theirs) =
            exchange_frames(&mut send, &mut recv, SyncFrame::Parts(own)).await?
        else {
            return Err(SyncError::Peer(
                "did not complete the comparison of the replicated settings",
            ));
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
        let floor = ours.floor;
        let is_whole = ours.floor > theirs.floor;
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
    let summary = replica.read(|replica| SyncSummary {
        vector: replica.durable_vector().clone(),
        floor: replica.stored_gc_watermark().version(),
        contents: replica.content_fingerprint(),
        salt: rand::random(),
    });
    summary.await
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
        _ => Err(SyncError::Peer("did not send the summary of its replicated data")),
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
    let mut changes = Vec::new();
    let mut floor = Vec::new();
    let mut bytes = 0;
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
            return Err(SyncError::Peer("sent more replicated data than the size limit allows"));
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
    let has_all = replica.read(move |replica| {
        let durable = replica.durable_vector();
        let floor = replica.stored_gc_watermark();
        vector.iter().all(|(writer, seq)| durable.seen(writer) >= *seq || floor.has_closed(writer))
    });
    if has_all.await? { Ok(received) } else { Err(SyncError::Moved) }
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
    let UnmergedChanges { deferred: late, over_quota: flooding } = untaken?;
    let (received, seen) = read?;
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
    let mut late = Vec::new();
    let mut late_bytes = 0;
    let mut flooding = BTreeSet::new();
    let mut waiting = Vec::new();
    while frames.recv_many(&mut waiting, FRAMES_AHEAD).await > 0 {
        let changes = Vec::from_iter(waiting.drain(..).flatten());
        if changes.is_empty() || replica.merge(changes.clone(), false).await? {
            continue;
        }
        let partitioned = replica.query_durable_state(move |replica| {
            changes.into_iter().partition(|change| replica.is_flooded_by(&change.dot.writer.node))
        });
        let (flood, wanted): (Vec<_>, Vec<_>) = partitioned.await?;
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
    Err(SyncError::Peer("sent a settings sync message that is too large"))
}
