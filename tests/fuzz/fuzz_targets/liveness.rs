//! Fuzzes the failure detector's datagrams.
//!
//! Each input piece is a datagram from one of the members, in arrival order.

#![no_main]

use libfuzzer_sys::fuzz_target;
use peerage_fuzz::{now, pieces, write_seed_corpus};
use peerage_swim::liveness::{Liveness, Outputs};
use peerage_swim::overlay::ACTIVE_VIEW_MAX;
use peerage_types::id::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;

const MEMBERS: u8 = 4;

fn node(n: u8) -> NodeId {
    NodeId([n % MEMBERS; 32])
}

fn core(n: u8) -> (Liveness, Outputs) {
    let mut core = Liveness::new(node(n), 1, ACTIVE_VIEW_MAX, StdRng::seed_from_u64(n.into()));
    let others = (0..MEMBERS).map(node).filter(|other| *other != node(n)).collect();
    let outputs = core.set_members(now(0), others);
    (core, outputs)
}

/// Returns the datagrams that a member sends in its first seconds.
fn sample() -> Vec<u8> {
    let (mut core, outputs) = core(1);
    let later = (1..20).flat_map(|at| core.on_timeout(now(at * 500)).send);
    let sent = outputs.send.into_iter().chain(later);
    sent.flat_map(|(_, datagram)| {
        let mut piece = vec![1];
        piece.extend_from_slice(&datagram);
        let length = u16::try_from(piece.len()).expect("a datagram is short").to_be_bytes();
        [&length[..], &piece].concat()
    })
    .collect()
}

fuzz_target!(
    init: write_seed_corpus([sample()]),
    |data: &[u8]| {
        let (mut core, _) = core(0);
        for (at, piece) in pieces(data).enumerate() {
            let Some((from, datagram)) = piece.split_first() else { continue };
            let now = now(at as u64 * 300);
            let _ = core.on_datagram(now, node(*from), datagram);
            let _ = core.on_timeout(now);
        }
        assert_eq!(core.statuses().count(), usize::from(MEMBERS) - 1);
    }
);
