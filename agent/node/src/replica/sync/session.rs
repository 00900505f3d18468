//! Anti-entropy sessions: two nodes compare version vectors and send each other what is missing.
//!
//! Both sides go through the same phases:
//!
//! 1. They exchange summaries. If their GC watermarks differ, they exchange the certificates of
//!    recent rounds. A side that is still behind then resyncs from the other's full snapshot.
//! 2. If the summaries call for it, they exchange fingerprints of buckets of changes, to find
//!    differences that the version vectors do not show.
//! 3. They send and receive changes concurrently, and finally report what they have stored.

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
    pub resynced: bool,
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
    let mut has_lost_changes = false;
    // A summary's `floor` is the version of its node's GC watermark.
    if ours.floor != theirs.floor {
        has_lost_changes = exchange_gc_certificates(&mut send, &mut recv, replica).await?;
        ours = local_summary(replica).await?;
        theirs = exchange_summaries(&mut send, &mut recv, &ours).await?;
    }
    let resyncs = ours.floor < theirs.floor;
    let peer_resyncs = ours.floor > theirs.floor;
    // Have the other members confirm the peer's GC watermark first, because resyncing to a forged
    // one would lose data irrecoverably.
    if resyncs && !has_lost_changes && !confirm_watermark(theirs.floor.id).await {
        return Err(SyncError::UnconfirmedWatermark);
    }

    let mut peer_buckets = None;
    let salt = ours.salt_with(&theirs);
    if ours.floor == theirs.floor && ours.should_compare_buckets(&theirs) {
        let own_buckets = replica.read(move |replica| replica.bucket_fingerprints(salt)).await?;
        let reply = exchange_frames(&mut send, &mut recv, SyncFrame::Parts(own_buckets)).await?;
        let SyncFrame::Parts(buckets) = reply else {
            return Err(SyncError::Peer(
                "did not complete the comparison of the replicated settings",
            ));
        };
        peer_buckets = Some(buckets);
    }
    let peer_buckets = peer_buckets.filter(|_| ours.should_repair_buckets(&theirs));

    let is_large = !resyncs && ours.is_far_behind(&theirs);
    let _sync_permit =
        replica.sync_limiter.try_begin_sync(peer, is_large).ok_or(SyncError::Postponed)?;
    // A resync transfers a member's whole state, so one at a time is enough.
    let _resync_permit = match resyncs {
        true => Some(replica.try_resync_permit().ok_or(SyncError::WatermarkMoved)?),
        false => None,
    };

    // The sending half ends with the version vector that the receiving half has stored.
    let (stored_tx, stored_rx) = tokio::sync::oneshot::channel::<VersionVector>();
    let sending = async {
        let announced_watermark = ours.floor;
        let outgoing = replica.read(move |replica| {
            if replica.stored_gc_watermark().version() != announced_watermark {
                return Err(SyncError::WatermarkMoved);
            }
            if peer_resyncs {
                return Ok(replica.snapshot());
            }
            let mut changes = match peer_buckets {
                Some(buckets) => replica.differing_changes(&buckets, salt, &theirs.vector),
                None => Vec::new(),
            };
            let (missing, ProvenVector { vector, tallies }) = replica.delta(&theirs.vector);
            changes.extend(missing);
            Ok(ReplicaSnapshot { changes, vector, tallies, ..ReplicaSnapshot::default() })
        });
        let outgoing = outgoing.await??;
        // A node that resyncs sends nothing in this session.
        let ReplicaSnapshot { changes, vector, tallies, floor } =
            if resyncs { ReplicaSnapshot::default() } else { outgoing };
        for changes in chunks(&changes) {
            write_sync_frame(&mut send, SyncFrame::Changes(changes)).await?;
        }
        if peer_resyncs {
            for part in watermark_fragments(&floor) {
                write_sync_frame(&mut send, SyncFrame::Floor(part)).await?;
            }
        }
        write_sync_frame(&mut send, SyncFrame::Done(ProvenVector { vector, tallies })).await?;
        let stored = stored_rx.await.map_err(|_| SyncError::Peer("did not end the session"))?;
        write_sync_frame(&mut send, SyncFrame::Kept(stored)).await?;
        Ok::<_, SyncError>(changes.len())
    };
    let receiving = async {
        let (received, claims_more) = if resyncs {
            let claims_more = false;
            (receive_snapshot(peer, &mut recv, replica).await?, claims_more)
        } else {
            let (received, is_proven) = receive_changes(peer, &mut recv, replica).await?;
            (received, !is_proven)
        };
        let stored = replica.read(|replica| replica.durable_vector().clone()).await?;
        let _ = stored_tx.send(stored);
        // Allow more time if the peer is doing a full resync, because it must first verify and
        // store the whole snapshot.
        let read_timeout = if peer_resyncs { RESYNC_TIMEOUT } else { FRAME_TIMEOUT };
        match read_sync_frame_with_timeout(&mut recv, read_timeout).await? {
            SyncFrame::Kept(vector) => {
                let watermark = replica.read(|replica| replica.shared_gc_watermark()).await?;
                receipts.record_vector(peer, &vector, &watermark);
            }
            _ => return Err(SyncError::Peer("sent data after the end of the session")),
        }
        Ok((received, claims_more))
    };
    let (sent, (received, claims_more)) = tokio::try_join!(sending, receiving)?;
    Ok(SessionReport { sent, received, resynced: resyncs, claims_more })
}

/// Exchanges the certificates of recent GC rounds, and applies the peer's. Returns whether they
/// prove that this node has lost changes that it had acknowledged.
async fn exchange_gc_certificates(
    send: &mut (impl AsyncWrite + Unpin),
    recv: &mut (impl AsyncRead + Unpin),
    replica: &ReplicaHandle,
) -> Result<bool, SyncError> {
    let ours =
        replica.read(|replica| replica.stored_gc_watermark().recent_rounds().to_vec()).await?;
    let SyncFrame::Cuts(theirs) = exchange_frames(send, recv, SyncFrame::Cuts(ours)).await? else {
        return Err(SyncError::Peer(
            "did not send its proof of which deleted settings were discarded",
        ));
    };
    if theirs.len() > RECENT_ROUNDS_MAX {
        return Err(SyncError::Peer("sent too many proofs of discarded settings"));
    }
    let certificates = theirs.clone();
    let query = replica.read(move |replica| {
        certificates.iter().any(|certificate| replica.has_lost_acked_changes(certificate))
    });
    let has_lost_changes = query.await?;
    // If the certificates cannot be added, the watermarks stay different and a resync follows.
    replica.add_gc_certificates(theirs).await?;
    Ok(has_lost_changes)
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
async fn exchange_summaries(
    send: &mut (impl AsyncWrite + Unpin),
    recv: &mut (impl AsyncRead + Unpin),
    ours: &SyncSummary,
) -> Result<SyncSummary, SyncError> {
    match exchange_frames(send, recv, SyncFrame::Have(ours.clone())).await? {
        SyncFrame::Have(theirs) => Ok(theirs),
        _ => Err(SyncError::Peer("did not send the summary of its replicated data")),
    }
}

/// Sends a frame while reading the peer's. Sending first could deadlock if both frames are large.
async fn exchange_frames(
    send: &mut (impl AsyncWrite + Unpin),
    recv: &mut (impl AsyncRead + Unpin),
    frame: SyncFrame,
) -> Result<SyncFrame, SyncError> {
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
    let mut encoded_watermark = Vec::new();
    let mut bytes = 0;
    let ProvenVector { vector, tallies } = loop {
        match read_sync_frame(recv).await? {
            SyncFrame::Changes(chunk) => {
                bytes += chunk.iter().map(|change| change.len()).sum::<usize>();
                changes.extend(replica.verify_all_changes(peer, chunk).await?);
            }
            SyncFrame::Floor(part) => {
                bytes += part.len();
                encoded_watermark.extend_from_slice(&part);
            }
            SyncFrame::Done(peer_vector) => break peer_vector,
            _ => return Err(SyncError::Peer("sent an unexpected frame")),
        }
        if bytes > SNAPSHOT_BYTES_MAX {
            return Err(SyncError::Peer("sent more replicated data than the size limit allows"));
        }
    };
    let received = changes.len();
    let floor = GcWatermark::decode(&encoded_watermark)?;
    let snapshot = ReplicaSnapshot { changes, vector: vector.clone(), tallies, floor };
    if !snapshot.is_complete() {
        return Err(SyncError::IncompleteChange);
    }
    replica.apply_snapshot(snapshot).await?;
    // Check that the snapshot took effect. It is skipped if a concurrent GC round has already
    // advanced this node as far, and the peer must then not assume that this node has its changes.
    let has_all = replica.read(move |replica| {
        let durable = replica.durable_vector();
        let watermark = replica.stored_gc_watermark();
        vector
            .iter()
            .all(|(writer, seq)| durable.seen(writer) >= *seq || watermark.has_closed(writer))
    });
    if has_all.await? { Ok(received) } else { Err(SyncError::WatermarkMoved) }
}

/// Merges the peer's changes. Returns the number received, and whether signatures proved the peer's
/// whole version vector.
async fn receive_changes<R: AsyncRead + Unpin>(
    peer: NodeId,
    recv: &mut R,
    replica: &ReplicaHandle,
) -> Result<(usize, bool), SyncError> {
    // Pipeline: read and verify the next frames while earlier ones are merged and stored.
    let (verified, frames_ready) = mpsc::channel(FRAMES_AHEAD);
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
                SyncFrame::Done(peer_vector) => return Ok((received, peer_vector)),
                _ => return Err(SyncError::Peer("sent an unexpected frame")),
            }
        }
    };
    // Use `join`, not `try_join`, so that verified changes are merged even if reading fails.
    let (read, unmerged) = tokio::join!(reading, merge_frames(frames_ready, replica));
    let UnmergedChanges { deferred, over_quota } = unmerged?;
    let (received, peer_vector) = read?;
    // Retry the deferred changes. All their dependencies have arrived by now, unless the peer
    // omitted them.
    let relay = false;
    if !deferred.is_empty() && !replica.merge(deferred, relay).await? {
        return Err(SyncError::IncompleteChange);
    }
    // Leave out the writers whose changes were rejected for exceeding the quota. Those changes must
    // not be marked as seen, even if quota has been freed since.
    let accepted = peer_vector.vector.iter().filter(|(writer, _)| !over_quota.contains(*writer));
    let vector = Vec::from_iter(accepted.map(|(writer, seq)| (*writer, *seq))).into();
    Ok((received, replica.merge_peer_vector(ProvenVector { vector, ..peer_vector }).await?))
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
    let mut deferred = Vec::new();
    let mut deferred_bytes = 0;
    let mut over_quota = BTreeSet::new();
    let mut frames_ready = Vec::new();
    while frames.recv_many(&mut frames_ready, FRAMES_AHEAD).await > 0 {
        let changes = Vec::from_iter(frames_ready.drain(..).flatten());
        let relay = false;
        if changes.is_empty() || replica.merge(changes.clone(), relay).await? {
            continue;
        }
        let partitioned = replica.query_durable_state(move |replica| {
            changes.into_iter().partition(|change| replica.is_flooded_by(&change.dot.writer.node))
        });
        let (flood, incomplete): (Vec<_>, Vec<_>) = partitioned.await?;
        over_quota.extend(flood.iter().map(|change| change.dot.writer));
        deferred_bytes += incomplete.iter().map(SignedChange::size_bytes).sum::<usize>();
        if deferred_bytes > DEFERRED_BYTES_MAX {
            return Err(SyncError::IncompleteChange);
        }
        deferred.extend(incomplete);
    }
    Ok(UnmergedChanges { deferred, over_quota })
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
