//! A compromised member: alongside its agent, an attacker uses its key to sign invalid changes and
//! send false messages.

use std::collections::BTreeSet;
use std::time::Duration;

use peerage::membership::Membership;
use peerage::mesh::{read_frame, write_frame};
use peerage_proto::id::NodeId;
use peerage_proto::identity::Keypair;
use peerage_proto::replica::floor::{Closing, FloorMark};
use peerage_proto::replica::sync::{
    CutQuestion, FRAME_BYTES_MAX, Have, PushFrame, Seen, SyncFrame, floor_parts,
};
use peerage_proto::replica::{Agreed, Change, Cut, Dot, Floor, Replica, Vector, Writer};
use peerage_proto::time::Hlc;
use peerage_proto::wire::StreamKind;
use peerage_tests::hostile::signed;
use peerage_tests::sim::dice::Dice;

/// Timeout for a peer's response.
const PATIENCE: Duration = Duration::from_secs(2);

/// A sequence number that no writer reaches.
const FAR: u64 = 1 << 50;

/// An attack by a compromised member.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Attack {
    /// Supersedes all future writes of other nodes to a field.
    ClaimsTheFuture,
    /// Writes with the maximum timestamp.
    WritesInTheYear9999,
    /// Equivocates: signs two changes with the same dot and sends them to different members.
    SignsTwice,
    /// Claims in a sync session to have delivered changes that do not exist.
    ClaimsToHaveSeen,
    /// Forges a GC watermark, to make the peer resync from the attacker's state.
    MakesUpAFloor,
    /// Sends a forged GC certificate to all peers.
    SaysThatAllAgreed,
    /// Sends garbage.
    Babbles,
}

impl Attack {
    pub(crate) const ALL: [Self; 7] = [
        Self::ClaimsTheFuture,
        Self::WritesInTheYear9999,
        Self::SignsTwice,
        Self::ClaimsToHaveSeen,
        Self::MakesUpAFloor,
        Self::SaysThatAllAgreed,
        Self::Babbles,
    ];

    /// Runs the attack over the connections of `membership`, signing with `key`.
    pub(crate) async fn strike(
        self,
        membership: &Membership,
        key: &Keypair,
        path: &str,
        seed: u64,
    ) {
        let mut dice = Dice::new(seed);
        let held = |replica: &Replica| {
            let change = replica.changes().find(|change| change.left_out().next().is_none());
            let writers: Vec<Writer> = replica.vector().iter().map(|(writer, _)| *writer).collect();
            (change.map(|change| Change::clone(change)), writers, replica.holdings().floor)
        };
        let Ok((Some(honest), writers, floor)) = membership.replica.read(held).await else {
            return;
        };
        let peers: Vec<NodeId> = membership.members.alive().into_iter().collect();
        let Some(peer) = dice.pick(&peers).copied() else { return };
        let far = writers.iter().map(|writer| Dot { writer: *writer, seq: FAR });
        let own = Writer { node: key.node_id(), incarnation: dice.draw() };
        let field = format!("f{}", dice.below(3)).parse().expect("a field");
        let mut forged = honest;
        (forged.dot, forged.path) = (Dot { writer: own, seq: 1 }, path.parse().expect("a path"));
        forged.before = None;
        forged.set = [(field, dice.below(1_000_000).into())].into_iter().collect();
        (forged.unset, forged.remove, forged.commit) = ([].into_iter().collect(), false, None);
        (forged.based_on, forged.removals_seen, forged.takes_over) =
            ([].into_iter().collect(), [].into(), None);
        let push = |to: &NodeId, change: &Change| {
            let changes = vec![signed(change, key)];
            let floor = floor.mark().id;
            let frame = PushFrame::Changes { changes, relay: false, receipt: false, floor };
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
            Self::SignsTwice => {
                let mut twin = forged.clone();
                twin.at = twin.at.next();
                for (at, peer) in peers.iter().enumerate() {
                    push(peer, if at % 2 == 0 { &forged } else { &twin });
                }
            }
            Self::ClaimsToHaveSeen => {
                let vector = Vector::from(far.map(|d| (d.writer, d.seq)).collect::<Vec<_>>());
                let lie = SyncFrame::Done(Seen { vector, tallies: Vec::new() });
                self.speak(membership, peer, floor.mark(), &[lie]).await;
            }
            Self::MakesUpAFloor => {
                let made_up =
                    floor.with(&Agreed { cut: closing(&writers, &floor), consents: vec![] });
                let mut frames = vec![SyncFrame::Cuts(Vec::new()), have(made_up.mark())];
                frames.extend(floor_parts(&made_up).into_iter().map(SyncFrame::Floor));
                frames.push(SyncFrame::Done(Seen::default()));
                self.speak(membership, peer, made_up.mark(), &frames).await;
            }
            Self::SaysThatAllAgreed => {
                let cut = closing(&writers, &floor);
                let told = CutQuestion::Add(Agreed { cut, consents: Vec::new() }).encode();
                for peer in peers {
                    let _ = membership.mesh.ask(peer, StreamKind::Cut, &told, PATIENCE).await;
                }
            }
            Self::Babbles => {
                let noise: Vec<u8> = (0..dice.below(2000)).map(|_| dice.draw() as u8).collect();
                membership.mesh.push(peer, noise.into());
            }
        }
    }

    /// Sends `frames` in a sync session, ignoring the peer's responses.
    async fn speak(
        self,
        membership: &Membership,
        peer: NodeId,
        floor: FloorMark,
        frames: &[SyncFrame],
    ) {
        let session = async {
            let (mut send, mut recv) = membership.mesh.open(peer, StreamKind::Sync).await.ok()?;
            for frame in [&have(floor)].into_iter().chain(frames) {
                write_frame(&mut send, &frame.encode(), FRAME_BYTES_MAX).await.ok()?;
            }
            while read_frame(&mut recv, FRAME_BYTES_MAX).await.ok()?.is_some() {}
            Some(())
        };
        let _ = tokio::time::timeout(PATIENCE, session).await;
    }
}

fn have(floor: FloorMark) -> SyncFrame {
    SyncFrame::Have(Have { vector: Vector::default(), floor, contents: 0, salt: 0 })
}

/// Returns a GC proposal that closes all writers, including active ones.
fn closing(writers: &[Writer], floor: &Floor) -> Cut {
    let nodes: BTreeSet<&Writer> = writers.iter().collect();
    let closes =
        nodes.into_iter().map(|writer| Closing { writer: *writer, seen: 0, beyond: vec![] });
    let (after, vector) = (floor.mark().id, Vector::default());
    Cut { after, vector, closes: closes.collect(), forgets: Vec::new(), members: 0 }
}
