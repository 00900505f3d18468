//! Replication: pushes new changes immediately, merges pushes from peers, and runs the anti-entropy
//! sessions that repair what pushes missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use peerage_crdt::floor::LATEST_MAX;
use peerage_crdt::sync::{
    FRAME_BYTES_MAX, Have, PARTS_MAX, PushFrame, Seen, SyncFrame, chunks, floor_parts, targets,
};
use peerage_crdt::{Dot, Floor, Holdings, Replica, SignedChange, Vector, Writer};
use peerage_mesh::{read_frame, write_frame};
use peerage_swim::overlay::Kept;
use peerage_types::id::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

pub use crate::replica::error::SyncError;
use crate::replica::handle::Push;
use crate::replica::receipts::Receipts;
use crate::replica::verification::Brought;
use crate::replica::{ReplicaHandle, Views, WriteFailure};

/// Timeout for the peer's next frame in a session.
const FRAME_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for a peer to apply this node's full snapshot.
const RETURN_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum time that a pushed change waits for a dependency that is still in flight.
const OVERTAKEN_MAX: Duration = Duration::from_secs(1);

/// Maximum size of a snapshot received in a full resync, in bytes.
const HOLDINGS_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Maximum bytes of changes deferred to the end of a session because their dependencies are
/// missing.
const LATE_BYTES_MAX: usize = 128 * 1024 * 1024;

/// Maximum number of verified frames per session that wait to be merged.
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
    kept: watch::Receiver<Kept>,
    rng: StdRng,
}

impl<B: Outbox> Pusher<B> {
    /// Creates a pusher that sends from `me` to the members of the roster in `views`.
    pub fn new(
        me: NodeId,
        outbox: Arc<B>,
        mut views: watch::Receiver<Views>,
        kept: watch::Receiver<Kept>,
        seed: u64,
    ) -> Self {
        let others = views.borrow_and_update().roster.others(me).collect();
        Self { me, outbox, others, views, kept, rng: StdRng::seed_from_u64(seed) }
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
            gone.retain(|node| !roster.is_current(node));
        }
        // If receipts are needed, send to every member directly: members do not forward changes
        // that they already know, and forwarded changes do not request a receipt.
        let (mut told, relay) = match receipt {
            true => (self.others.clone(), false),
            false => targets(&self.others, &self.kept.borrow(), &mut self.rng),
        };
        told.extend(gone);
        for changes in chunks(changes) {
            let frame = Bytes::from(PushFrame::Changes { changes, relay, receipt, floor }.encode());
            for node in &told {
                self.outbox.enqueue(*node, frame.clone());
            }
        }
    }
}

/// Handles one frame of a peer's push stream on node `me`. Returns once its changes are on disk.
///
/// # Errors
/// [`SyncError`]; the frame had no effect.
pub async fn take_push<B: Outbox>(
    me: NodeId,
    from: NodeId,
    frame: &[u8],
    replica: &ReplicaHandle,
    receipts: &Receipts,
    outbox: &B,
) -> Result<(), SyncError> {
    match PushFrame::decode(frame)? {
        PushFrame::Receipt(dots) => receipts.note(from, dots),
        PushFrame::Changes { changes, relay, receipt, floor } => {
            let Brought { dots, new } = replica.look_through(from, changes).await?;
            let mut owed: BTreeMap<NodeId, Vec<Dot>> = BTreeMap::new();
            for dot in dots.iter().filter(|_| receipt) {
                // The sender may be waiting for another node's change, if its own write repeated
                // the existing value.
                for node in BTreeSet::from([dot.writer.node, from]) {
                    owed.entry(node).or_default().push(*dot);
                }
            }
            let push = Push { from, floor, receipt };
            if !replica.merge_pushed(new.clone(), relay, push).await? {
                let rests = move |replica: &Replica| replica.stored_floor().rests_on(floor);
                let kept = move |replica: &Replica| dots.iter().all(|dot| replica.keeps(dot));
                let comes = soon(replica, rests).await
                    && (replica.merge_pushed(new, relay, push).await?
                        || !owed.is_empty() && soon(replica, kept).await);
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

/// Waits briefly for `is_reached` to hold, because the changes that it needs may be in flight on
/// another connection. Returns whether it holds.
async fn soon(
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
    timeout(OVERTAKEN_MAX, reaching).await.unwrap_or(false)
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

/// Runs one anti-entropy session on a stream. Both sides run the same code. `stands` checks whether
/// the other members confirm the GC watermark with the given id.
///
/// # Errors
/// [`SyncError`]; changes merged so far are kept, and the next session syncs the rest.
pub async fn session<S, R>(
    peer: NodeId,
    mut send: S,
    mut recv: R,
    replica: &ReplicaHandle,
    receipts: &Receipts,
    stands: impl FnOnce(u64) -> BoxFuture<'static, bool>,
) -> Result<SessionReport, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let mut ours = stand(replica).await?;
    let mut theirs = compare(&mut send, &mut recv, &ours).await?;
    let mut has_lost = false;
    if ours.floor != theirs.floor {
        let cuts = replica.read(|replica| replica.stored_floor().latest().to_vec()).await?;
        let SyncFrame::Cuts(cuts) = exchange(&mut send, &mut recv, SyncFrame::Cuts(cuts)).await?
        else {
            return Err(SyncError::Peer("did not send its garbage-collection certificates"));
        };
        if cuts.len() > LATEST_MAX {
            return Err(SyncError::Peer("sent too many garbage-collection certificates"));
        }
        let told = cuts.clone();
        let lost = move |replica: &Replica| told.iter().any(|agreed| replica.has_lost(agreed));
        has_lost = replica.read(lost).await?;
        // If the certificates cannot be added, a full resync follows below.
        replica.add(cuts).await?;
        ours = stand(replica).await?;
        theirs = compare(&mut send, &mut recv, &ours).await?;
    }
    let returns = ours.floor < theirs.floor;
    // Resyncing to a forged GC watermark would lose data irrecoverably.
    if returns && !has_lost && !stands(theirs.floor.id).await {
        return Err(SyncError::Alone);
    }
    let (mut parts, salt) = (None, ours.salt_with(&theirs));
    if ours.floor == theirs.floor && ours.compares_with(&theirs) {
        let own = replica.read(move |replica| replica.parts(salt)).await?;
        let SyncFrame::Parts(theirs) =
            exchange(&mut send, &mut recv, SyncFrame::Parts(own)).await?
        else {
            return Err(SyncError::Peer("did not say in which parts it differs"));
        };
        parts = Some(theirs);
    }
    let parts = parts.filter(|_| ours.repairs_parts(&theirs));
    let brings_much = !returns && ours.is_far_behind(&theirs);
    let _bringing = replica.bringing.begin(peer, brings_much).ok_or(SyncError::Brought)?;
    // A resync transfers a member's whole state, so one at a time is enough.
    let _turn = match returns {
        true => Some(replica.return_turn().ok_or(SyncError::Moved)?),
        false => None,
    };
    let (kept_here, kept_sender) = tokio::sync::oneshot::channel::<Vector>();
    let sending = async {
        let (floor, is_whole) = (ours.floor, ours.floor > theirs.floor);
        let given = replica.read(move |replica| {
            let stands = replica.stored_floor().mark() == floor;
            stands.then(|| match is_whole {
                true => (replica.holdings(), true),
                false => {
                    let seen = &theirs.vector;
                    let mut changes =
                        parts.map_or(Vec::new(), |parts| replica.differing(&parts, salt, seen));
                    let (lacked, vector) = replica.delta(seen);
                    let Seen { vector, tallies } = vector;
                    changes.extend(lacked);
                    (Holdings { changes, vector, tallies, ..Holdings::default() }, false)
                }
            })
        });
        let (given, is_whole) = given.await?.ok_or(SyncError::Moved)?;
        let Holdings { changes, vector, tallies, floor } = match returns {
            true => Holdings::default(),
            false => given,
        };
        for changes in chunks(&changes) {
            write(&mut send, SyncFrame::Changes(changes)).await?;
        }
        for part in floor_parts(&floor).into_iter().filter(|_| is_whole) {
            write(&mut send, SyncFrame::Floor(part)).await?;
        }
        write(&mut send, SyncFrame::Done(Seen { vector, tallies })).await?;
        let kept = kept_sender.await.map_err(|_| SyncError::Peer("did not end the session"))?;
        write(&mut send, SyncFrame::Kept(kept)).await?;
        Ok::<_, SyncError>(changes.len())
    };
    let receiving = async {
        let received = match returns {
            true => (take_over(peer, &mut recv, replica).await?, true),
            false => receive(peer, &mut recv, replica).await?,
        };
        let kept = replica.read(|replica| replica.durable_vector().clone()).await?;
        let _ = kept_here.send(kept);
        // A peer that resyncs must first verify and store the whole snapshot.
        let patience = if ours.floor > theirs.floor { RETURN_TIMEOUT } else { FRAME_TIMEOUT };
        match read_within(&mut recv, patience).await? {
            SyncFrame::Kept(vector) => {
                let floor = replica.read(|replica| replica.shared_floor()).await?;
                receipts.note_vector(peer, &vector, &floor);
            }
            _ => return Err(SyncError::Peer("sent data after the end of the session")),
        }
        Ok(received)
    };
    let (sent, (received, is_proven)) = tokio::try_join!(sending, receiving)?;
    Ok(SessionReport { sent, received, returned: returns, claims_more: !is_proven })
}

/// Returns the summary of this node's durable state to send to a peer.
async fn stand(replica: &ReplicaHandle) -> Result<Have, WriteFailure> {
    let have = |replica: &Replica| Have {
        vector: replica.durable_vector().clone(),
        floor: replica.stored_floor().mark(),
        contents: replica.contents(),
        salt: rand::random(),
    };
    replica.read(have).await
}

/// Exchanges state summaries with the peer and returns the peer's.
async fn compare<S, R>(send: &mut S, recv: &mut R, ours: &Have) -> Result<Have, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    match exchange(send, recv, SyncFrame::Have(ours.clone())).await? {
        SyncFrame::Have(theirs) => Ok(theirs),
        _ => Err(SyncError::Peer("did not send its state summary")),
    }
}

/// Sends a frame while reading the peer's. Sending first could deadlock if both frames are large.
async fn exchange<S, R>(
    send: &mut S,
    recv: &mut R,
    frame: SyncFrame,
) -> Result<SyncFrame, SyncError>
where
    S: AsyncWrite + Unpin,
    R: AsyncRead + Unpin,
{
    let ((), theirs) = tokio::try_join!(write(send, frame), read(recv))?;
    Ok(theirs)
}

/// Receives and applies the peer's full snapshot. Returns the number of changes received.
async fn take_over<R: AsyncRead + Unpin>(
    peer: NodeId,
    recv: &mut R,
    replica: &ReplicaHandle,
) -> Result<usize, SyncError> {
    let (mut changes, mut floor, mut bytes) = (Vec::new(), Vec::new(), 0);
    let Seen { vector, tallies } = loop {
        match read(recv).await? {
            SyncFrame::Changes(some) => {
                bytes += some.iter().map(|change| change.len()).sum::<usize>();
                changes.extend(replica.verify(peer, some).await?);
            }
            SyncFrame::Floor(part) => {
                bytes += part.len();
                floor.extend_from_slice(&part);
            }
            SyncFrame::Done(seen) => break seen,
            _ => return Err(SyncError::Peer("sent an unexpected frame")),
        }
        if bytes > HOLDINGS_BYTES_MAX {
            return Err(SyncError::Peer("sent a snapshot that exceeds the size limit"));
        }
    };
    let received = changes.len();
    let floor = Floor::decode(&floor)?;
    let holdings = Holdings { changes, vector: vector.clone(), tallies, floor };
    if !holdings.is_whole() {
        return Err(SyncError::Abridged);
    }
    replica.take_over(holdings).await?;
    // A concurrent GC round may have advanced this node just as far. The snapshot was then not
    // applied, and the peer must not assume that it was.
    let has_all = move |replica: &Replica| {
        let (durable, floor) = (replica.durable_vector(), replica.stored_floor());
        vector.iter().all(|(writer, seq)| durable.seen(writer) >= *seq || floor.has_closed(writer))
    };
    if replica.read(has_all).await? { Ok(received) } else { Err(SyncError::Moved) }
}

/// Merges the peer's changes. Returns the number received, and whether signatures proved the peer's
/// whole version vector.
async fn receive<R: AsyncRead + Unpin>(
    peer: NodeId,
    recv: &mut R,
    replica: &ReplicaHandle,
) -> Result<(usize, bool), SyncError> {
    // Pipeline: read and verify the next frames while earlier ones are merged and stored.
    let (verified, waiting) = mpsc::channel(FRAMES_AHEAD);
    let reading = async move {
        let mut received = 0;
        loop {
            match read(recv).await? {
                SyncFrame::Changes(changes) => {
                    received += changes.len();
                    let Brought { new, .. } = replica.look_through(peer, changes).await?;
                    verified.send(new).await.map_err(|_| WriteFailure::Stopping)?;
                }
                SyncFrame::Done(seen) => return Ok((received, seen)),
                _ => return Err(SyncError::Peer("sent an unexpected frame")),
            }
        }
    };
    // Verified changes are merged even if the session breaks off.
    let (read, untaken) = tokio::join!(reading, merge_all(waiting, replica));
    let (Untaken { late, flooding }, (received, seen)) = (untaken?, read?);
    // All dependencies of these changes have arrived by now, unless the peer omitted them.
    if !late.is_empty() && !replica.merge(late, false).await? {
        return Err(SyncError::Abridged);
    }
    // Quota may be free again by now, but rejected changes must not be marked as seen.
    let taken = seen.vector.iter().filter(|(writer, _)| !flooding.contains(*writer));
    let vector = Vec::from_iter(taken.map(|(writer, seq)| (*writer, *seq))).into();
    Ok((received, replica.absorb(Seen { vector, ..seen }).await?))
}

/// Changes from a session that the replica did not accept.
struct Untaken {
    /// Changes whose dependencies are missing.
    late: Vec<SignedChange>,
    /// Writers that are far over their quota. This is not the peer's fault.
    flooding: BTreeSet<Writer>,
}

/// Merges the changes of a session's frames. Frames that wait together share a commit.
async fn merge_all(
    mut frames: mpsc::Receiver<Vec<SignedChange>>,
    replica: &ReplicaHandle,
) -> Result<Untaken, SyncError> {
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
        let (flood, wanted) = replica.read_stored(part).await?;
        flooding.extend(flood.iter().map(|change| change.dot.writer));
        late_bytes += wanted.iter().map(SignedChange::size_bytes).sum::<usize>();
        if late_bytes > LATE_BYTES_MAX {
            return Err(SyncError::Abridged);
        }
        late.extend(wanted);
    }
    Ok(Untaken { late, flooding })
}

async fn write<S: AsyncWrite + Unpin>(send: &mut S, frame: SyncFrame) -> Result<(), SyncError> {
    for frame in frame.split() {
        let bytes = frame.encode();
        let outcome = timeout(FRAME_TIMEOUT, write_frame(send, &bytes, FRAME_BYTES_MAX)).await;
        outcome.map_err(|_| SyncError::Peer("stopped reading"))??;
    }
    Ok(())
}

async fn read<R: AsyncRead + Unpin>(recv: &mut R) -> Result<SyncFrame, SyncError> {
    read_within(recv, FRAME_TIMEOUT).await
}

async fn read_within<R: AsyncRead + Unpin>(
    recv: &mut R,
    patience: Duration,
) -> Result<SyncFrame, SyncError> {
    let mut parts = Vec::new();
    while parts.len() < PARTS_MAX {
        let frame = timeout(patience, read_frame(recv, FRAME_BYTES_MAX)).await;
        let frame = frame.map_err(|_| SyncError::Peer("stopped responding"))??;
        let frame =
            SyncFrame::decode(&frame.ok_or(SyncError::Peer("ended the stream too early"))?)?;
        match frame {
            SyncFrame::Part(part) if part.is_one_part() => parts.push(part),
            SyncFrame::Part(_) => break,
            last => return Ok(last.with(parts)),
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
    struct Sent(Mutex<Vec<(NodeId, PushFrame)>>);

    impl Outbox for Sent {
        fn enqueue(&self, peer: NodeId, frame: Bytes) {
            let frame = PushFrame::decode(&frame).expect("it was encoded here");
            self.0.lock().expect("no test panics with it").push((peer, frame));
        }
    }

    fn key(n: u8) -> Keypair {
        Keypair::from_seed([n; 32])
    }

    fn replica(n: u8) -> Replica {
        Replica::new(DataCenterId([1; 16]), key(n), Limits::default())
    }

    fn write(replica: &mut Replica, path: &str, edit: Edit) -> SignedChange {
        let actor = Actor { who: "root".into(), via: "test".into() };
        let path = path.parse().expect("a path");
        let written = replica.write(&path, edit, actor, 1, Clock::start().now());
        let (written, outputs) = written.expect("the write is in bounds");
        replica.committed(&outputs.commit);
        written.change.expect("it says something new")
    }

    /// An unknown kind of push or session frame must not count as a protocol violation.
    #[tokio::test]
    async fn what_only_a_newer_version_says_is_told_so_and_is_no_fault_of_the_peer() {
        #[derive(serde::Serialize)]
        struct Colours {
            colours: Vec<u8>,
        }
        let (me, peer) = (key(1).node_id(), key(2).node_id());
        let (here, receipts) = (memory::serve(replica(1), Clock::start()), Receipts::default());
        let frame = peerage_types::codec::encode(&Colours { colours: vec![1] });
        let mut stream = Vec::new();
        write_frame(&mut stream, &frame, FRAME_BYTES_MAX).await.expect("it is short");

        let pushed = take_push(me, peer, &frame, &here, &receipts, &Sent::default()).await;
        let stands = |_| Box::pin(async { true }) as BoxFuture<'static, bool>;
        let sink = tokio::io::sink();
        let session = session(peer, sink, &stream[..], &here, &receipts, stands).await;

        for error in [pushed.unwrap_err(), session.unwrap_err()] {
            assert!(error.is_of_a_newer_version() && !error.is_the_peers_fault(), "{error}");
            let words = error.to_string();
            assert!(
                words.contains("\"colours\"") && words.contains("upgrade this node"),
                "{words}"
            );
        }
    }

    /// `settings set --wait all` with a value that another node had already set would time out if
    /// the receipts went only to that node.
    #[tokio::test]
    async fn who_waits_for_a_change_that_another_wrote_gets_the_receipts_too() {
        let [me, writer, waiting] = [1, 2, 3].map(|n| key(n).node_id());
        let set = [("f".parse().expect("a field"), 1.into())].into();
        let change = write(&mut replica(2), "x/y", Edit { set, ..Edit::default() });
        let frame = PushFrame::Changes {
            changes: vec![ByteBuf::from(change.bytes().to_vec())],
            relay: false,
            receipt: true,
            floor: 0,
        };
        let (here, sent) = (memory::serve(replica(1), Clock::start()), Sent::default());
        let receipts = Receipts::default();
        let took = take_push(me, waiting, &frame.encode(), &here, &receipts, &sent).await;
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
    async fn where_receipts_are_wanted_every_member_is_asked_however_many_there_are() {
        let mut founder = replica(1);
        for n in 1..=80 {
            let (id, name) = (key(n).node_id(), format!("n{n}").parse().expect("a name"));
            let roster = Roster::of(&founder);
            let admission = roster.admission(&id, &name, &[], None, 1);
            let _ = write(&mut founder, member_path(&id).as_str(), admission);
        }
        let set = [("f".parse().expect("a field"), 1.into())].into();
        let change = write(&mut founder, "x/y", Edit { set, ..Edit::default() });
        let (_, views) = watch::channel(Views::of(&founder));
        let sent = Arc::new(Sent::default());
        let members = (2..18).map(|n| key(n).node_id()).collect();
        let (_, kept) = watch::channel(Kept { is_partial: true, members, ..Kept::default() });
        let mut pusher = Pusher::new(key(1).node_id(), sent.clone(), views, kept, 1);
        let told = |sent: &Sent| std::mem::take(&mut *sent.0.lock().expect("no test panics"));
        pusher.push(std::slice::from_ref(&change), false, 0);
        assert!(told(&sent).len() < 79);
        pusher.push(&[change], true, 0);
        let told = told(&sent);
        assert_eq!(told.len(), 79);
        let direct = |(_, frame): &(NodeId, PushFrame)| {
            matches!(frame, PushFrame::Changes { relay: false, receipt: true, .. })
        };
        assert!(told.iter().all(direct));
    }
}
