//! A compromised member: alongside its agent, an attacker uses its key to sign invalid changes and
//! send false messages.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage_cluster::wire::StreamKind;
use peerage_crdt::gc::watermark::{ClosedWriter, GcVersion};
use peerage_crdt::sync::{
    FRAME_BYTES_MAX, GcRequest, ProvenVector, PushFrame, SyncFrame, SyncSummary,
    watermark_fragments,
};
use peerage_crdt::{
    Change, Dot, GcCertificate, GcProposal, GcWatermark, Replica, VersionVector, Writer,
};
use peerage_mesh::{read_frame, write_frame};
use peerage_node::membership::Membership;
use peerage_tests::compromised::sign_change;
use peerage_tests::sim::rng::SimRng;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use peerage_types::time::Hlc;

/// Timeout for a peer's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A sequence number that no writer reaches.
const FAR_FUTURE_SEQ: u64 = 1 << 50;

/// An attack by a compromised member.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Attack {
    /// Writes a change that claims to follow huge sequence numbers of all writers, in order to
    /// supersede their future writes to the field.
    ClaimsTheFuture,
    /// Writes with the maximum timestamp.
    WritesInTheYear9999,
    /// Equivocates: signs two changes with the same dot and sends them to different members.
    Equivocates,
    /// Claims in a sync session to have delivered changes that do not exist.
    ClaimsToHaveSeen,
    /// Forges a GC watermark, to make the peer resync from the attacker's state.
    ForgesWatermark,
    /// Sends a forged GC certificate to all peers.
    ForgesGcCertificate,
    /// Sends random bytes instead of a valid frame.
    SendsGarbage,
}

impl Attack {
    pub(crate) const ALL: [Self; 7] = [
        Self::ClaimsTheFuture,
        Self::WritesInTheYear9999,
        Self::Equivocates,
        Self::ClaimsToHaveSeen,
        Self::ForgesWatermark,
        Self::ForgesGcCertificate,
        Self::SendsGarbage,
    ];

    /// Runs the attack over the connections of `membership`, signing with `key`.
    pub(crate) async fn execute(
        self,
        membership: &Membership,
        key: &Keypair,
        path: &str,
        seed: u64,
    ) {
        let mut rng = SimRng::new(seed);
        let held = |replica: &Replica| {
            let change = replica.changes().find(|change| change.omitted_fields().next().is_none());
            let writers: Vec<Writer> = replica.vector().iter().map(|(writer, _)| *writer).collect();
            (change.map(|change| Change::clone(change)), writers, replica.snapshot().floor)
        };
        let Ok((Some(honest), writers, watermark)) = membership.replica.read(held).await else {
            return;
        };
        let peers: Vec<NodeId> = membership.members.alive().into_iter().collect();
        let Some(peer) = rng.pick(&peers).copied() else { return };
        let far = writers.iter().map(|writer| Dot { writer: *writer, seq: FAR_FUTURE_SEQ });
        let own = Writer { node: key.node_id(), incarnation: rng.next_u64() };
        let field = format!("f{}", rng.below(3)).parse().expect("a field");
        let mut forged = honest;
        (forged.dot, forged.path) = (Dot { writer: own, seq: 1 }, path.parse().expect("a path"));
        forged.before = None;
        forged.set = [(field, rng.below(1_000_000).into())].into_iter().collect();
        (forged.unset, forged.remove, forged.commit) = ([].into_iter().collect(), false, None);
        (forged.based_on, forged.removals_seen, forged.takes_over) =
            ([].into_iter().collect(), [].into(), None);
        let push = |to: &NodeId, change: &Change| {
            let changes = vec![sign_change(change, key)];
            let watermark = watermark.version().id;
            let frame =
                PushFrame::Changes { changes, relay: false, receipt: false, floor: watermark };
            membership.mesh.push(*to, frame.encode().into());
        };
        match self {
            Self::ClaimsTheFuture => {
                let named = forged.set.keys().cloned().map(|field| (field, far.clone().collect()));
                forged.based_on = named.collect();
                peers.iter().for_each(|peer| push(peer, &forged));
            }
            Self::WritesInTheYear9999 => {
                forged.at = Hlc(Hlc::at(253_402_300_799_999).0 | 0xffff);
                peers.iter().for_each(|peer| push(peer, &forged));
            }
            Self::Equivocates => {
                let mut conflicting = forged.clone();
                conflicting.at = conflicting.at.next();
                for (at, peer) in peers.iter().enumerate() {
                    push(peer, if at % 2 == 0 { &forged } else { &conflicting });
                }
            }
            Self::ClaimsToHaveSeen => {
                let vector =
                    VersionVector::from(far.map(|d| (d.writer, d.seq)).collect::<Vec<_>>());
                let lie = SyncFrame::Done(ProvenVector { vector, tallies: Vec::new() });
                self.send_frames(membership, peer, watermark.version(), &[lie]).await;
            }
            Self::ForgesWatermark => {
                let made_up = watermark.with_round(&GcCertificate {
                    cut: proposal_closing_all(&writers, &watermark),
                    consents: vec![],
                });
                let mut frames =
                    vec![SyncFrame::Cuts(Vec::new()), empty_summary_frame(made_up.version())];
                frames.extend(watermark_fragments(&made_up).into_iter().map(SyncFrame::Floor));
                frames.push(SyncFrame::Done(ProvenVector::default()));
                self.send_frames(membership, peer, made_up.version(), &frames).await;
            }
            Self::ForgesGcCertificate => {
                let cut = proposal_closing_all(&writers, &watermark);
                let request = GcRequest::Add(GcCertificate { cut, consents: Vec::new() }).encode();
                for peer in peers {
                    let _ = membership
                        .mesh
                        .request(peer, StreamKind::Cut, &request, RESPONSE_TIMEOUT)
                        .await;
                }
            }
            Self::SendsGarbage => {
                let noise: Vec<u8> = (0..rng.below(2000)).map(|_| rng.next_u64() as u8).collect();
                membership.mesh.push(peer, noise.into());
            }
        }
    }

    /// Sends `frames` in a sync session, ignoring the peer's responses.
    async fn send_frames(
        self,
        membership: &Membership,
        peer: NodeId,
        watermark: GcVersion,
        frames: &[SyncFrame],
    ) {
        let session = async {
            let (mut send, mut recv) = membership.mesh.open(peer, StreamKind::Sync).await.ok()?;
            for frame in [&empty_summary_frame(watermark)].into_iter().chain(frames) {
                write_frame(&mut send, &frame.encode(), FRAME_BYTES_MAX).await.ok()?;
            }
            while read_frame(&mut recv, FRAME_BYTES_MAX).await.ok()?.is_some() {}
            Some(())
        };
        let _ = tokio::time::timeout(RESPONSE_TIMEOUT, session).await;
    }
}

fn empty_summary_frame(watermark: GcVersion) -> SyncFrame {
    SyncFrame::Have(SyncSummary {
        vector: VersionVector::default(),
        floor: watermark,
        contents: 0,
        salt: 0,
    })
}

/// Returns a GC proposal that closes all writers, including active ones.
fn proposal_closing_all(writers: &[Writer], watermark: &GcWatermark) -> GcProposal {
    let nodes: BTreeSet<&Writer> = writers.iter().collect();
    let closes =
        nodes.into_iter().map(|writer| ClosedWriter { writer: *writer, seen: 0, beyond: vec![] });
    let (after, vector) = (watermark.version().id, VersionVector::default());
    GcProposal { after, vector, closes: closes.collect(), forgets: Vec::new(), members: 0 }
}
