//! Simulates the gossip of one write among many replicas: how far and how fast the push spreads,
//! and how soon pairwise anti-entropy repairs the rest.
//!
//! The replicas, the frames and the choice of targets are the real ones. Sync sessions take no time
//! here; other tests cover them.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_crdt::sync::{PushFrame, chunks, push_targets, tree_targets, verify_changes};
use peerage_crdt::{Actor, Edit, Limits, Replica, SignedChange};
use peerage_swim::overlay::{ACTIVE_VIEW_MAX, ActiveView, Overlay, OverlayGraph, Presence, Ring};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use peerage_types::time::Now;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Range of the delay per hop, including the disk write.
const HOP: std::ops::Range<Duration> = Duration::from_millis(1)..Duration::from_millis(5);

/// QUIC's first retransmission timeout at a round-trip time of 1 ms (RFC 9002, section 6.2.1). It
/// doubles with each attempt.
const PROBE_TIMEOUT: Duration = Duration::from_millis(30);

/// Interval between digest exchanges. `PUSH_TIME` is the grace period for a push before a sync
/// starts.
const COMPARE_EVERY: Duration = Duration::from_secs(2);
const PUSH_TIME: Duration = Duration::from_secs(1);

/// The loss model of the network.
#[derive(Debug, Clone, Copy)]
pub enum Loss {
    /// Drops this fraction of packets. Frames travel on streams, so they are only delayed.
    Packets(f64),
    /// Drops this fraction of frames permanently, as when connections break.
    Frames(f64),
}

impl Loss {
    /// Returns a random network delay for one frame, including retransmissions, or `None` if the
    /// frame is lost.
    fn hop_delay(self, rng: &mut StdRng) -> Option<Duration> {
        let resent = match self {
            Self::Packets(share) => (0..10).take_while(|_| rng.random_bool(share)).count(),
            Self::Frames(share) if rng.random_bool(share) => return None,
            Self::Frames(_) => 0,
        };
        Some(rng.random_range(HOP) + PROBE_TIMEOUT * ((1 << resent) - 1))
    }
}

/// The result of propagating one write.
#[derive(Debug, Clone, Copy)]
pub struct SpreadResult {
    /// Number of nodes that the push reached, including the writer.
    pub pushed_to: usize,
    /// Number of frames sent.
    pub frames: u64,
    /// Time until all nodes had the write.
    pub all_within: Duration,
}

/// Returns the active view (the peers that it keeps connections to) of node `me` when all members
/// are alive.
pub fn steady_active_view(me: NodeId, ring: &Ring) -> ActiveView {
    let mut overlay = Overlay::new(me, ACTIVE_VIEW_MAX);
    overlay.set_members(ring.clone(), |_| Presence::Alive);
    overlay.active_view().clone()
}

/// Simulates one write in a cluster of `nodes` nodes.
pub fn simulate_write(nodes: usize, loss: Loss, seed: u64) -> SpreadResult {
    let mut rng = StdRng::seed_from_u64(seed);
    let keys: Vec<Keypair> = (0..nodes).map(|_| Keypair::from_seed(rng.random())).collect();
    let ids: Vec<NodeId> = keys.iter().map(Keypair::node_id).collect();
    let index: BTreeMap<NodeId, usize> = ids.iter().enumerate().map(|(at, id)| (*id, at)).collect();
    let ring: Ring = ids.iter().copied().collect();
    let replica = |key| Replica::new(DataCenterId([1; 16]), key, Limits::default());
    let mut replicas: Vec<Replica> = keys.into_iter().map(replica).collect();

    let set = [("f".parse().expect("a field"), 1.into())].into();
    let edit = Edit { set, ..Edit::default() };
    let actor = Actor { who: "root".into(), via: "simulation".into() };
    let path = "x/y".parse().expect("a path");
    let written = replicas[0].write(&path, edit, actor, 1, now_at(Duration::ZERO));
    let (_, outputs) = written.expect("the write is in bounds");
    replicas[0].committed(&outputs.commit);

    let graph = OverlayGraph::new(ring.clone(), ACTIVE_VIEW_MAX, |_| true);
    let tree = graph.tree(&ids[0]);
    let mut spread = SpreadResult { pushed_to: 1, frames: 0, all_within: HOP.start };
    let mut queue: BTreeMap<(Duration, u64), (usize, Vec<u8>)> = BTreeMap::new();
    let mut send =
        |from: usize, now: Duration, changes: &[SignedChange], queue: &mut BTreeMap<_, _>| {
            if changes.is_empty() {
                return;
            }
            let view = steady_active_view(ids[from], &ring);
            let (receivers, relay) = match tree.as_ref().filter(|_| view.is_partial) {
                Some(tree) => (tree_targets(&tree.children(&ids[from]), &view, &mut rng), true),
                None => {
                    let others = Vec::from_iter(ids.iter().filter(|id| **id != ids[from]).copied());
                    push_targets(&others, &view, &mut rng)
                }
            };
            for changes in chunks(changes) {
                let frame =
                    PushFrame::Changes { changes, relay, receipt: false, floor: 0 }.encode();
                for node in &receivers {
                    spread.frames += 1;
                    if let Some(hop) = loss.hop_delay(&mut rng) {
                        queue.insert((now + hop, spread.frames), (index[node], frame.clone()));
                    }
                }
            }
        };
    send(0, Duration::ZERO, &outputs.send, &mut queue);
    while let Some(((now, _), (to, frame))) = queue.pop_first() {
        let frame = PushFrame::decode(&frame).expect("it was encoded here");
        let PushFrame::Changes { changes, relay, .. } = frame else { continue };
        for change in verify_changes(changes).expect("it was signed here") {
            let outputs = replicas[to].merge(change, relay, now_at(now));
            replicas[to].committed(&outputs.commit);
            if !outputs.notify.is_empty() {
                spread.pushed_to += 1;
                spread.all_within = now;
            }
            send(to, now, &outputs.send, &mut queue);
        }
    }
    let mut have: Vec<bool> = replicas.iter().map(|r| r.document(&path).is_some()).collect();
    while have.iter().any(|have| !have) {
        // In each interval every node exchanges digests with one other, and a session repairs any
        // difference.
        spread.all_within += COMPARE_EVERY;
        for node in 0..nodes {
            let other = rng.random_range(0..nodes);
            let either = have[node] || have[other];
            (have[node], have[other]) = (either, either);
        }
    }
    if spread.pushed_to < nodes {
        spread.all_within += PUSH_TIME;
    }
    spread
}

fn now_at(mono: Duration) -> Now {
    Now { mono, wall_ms: 1_700_000_000_000 + mono.as_millis() as u64 }
}
