//! When several packets go to the kernel in one call (UDP segmentation offload, see udp(7)).
//!
//! That saves most of what a large transfer costs. But a connection that has sent one batch keeps a
//! buffer of 14 kB for good, and handshakes would give one to each. So packets go in batches only while
//! the socket sends many full ones.

use std::sync::atomic::{AtomicU8, Ordering};

/// A packet is full if it is larger than those of a handshake.
const HANDSHAKE_BYTES: usize = 1200;

/// What a full packet adds to the load. Each other one, such as an acknowledgement, takes one away.
const FULL_WEIGHT: u8 = 2;

/// From which load on packets go in batches, and how high the load gets.
const BATCHING_LOAD: u8 = 64;
const LOAD_MAX: u8 = 128;

/// How many of the latest packets of a socket were full.
#[derive(Debug, Default)]
pub(crate) struct Batching {
    load: AtomicU8,
}

impl Batching {
    /// Notes a packet of this size, or a batch of such packets.
    pub(crate) fn note(&self, packet_bytes: usize) {
        let load = self.load.load(Ordering::Relaxed);
        let load = match packet_bytes > HANDSHAKE_BYTES {
            true => (load + FULL_WEIGHT).min(LOAD_MAX),
            false => load.saturating_sub(1),
        };
        self.load.store(load, Ordering::Relaxed);
    }

    /// Whether packets go in batches now.
    pub(crate) fn is_on(&self) -> bool {
        self.load.load(Ordering::Relaxed) >= BATCHING_LOAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_go_in_batches_during_a_transfer_and_not_before_or_after() {
        let batching = Batching::default();
        let after = |packets: &[usize]| {
            packets.repeat(100).into_iter().for_each(|bytes| batching.note(bytes));
            batching.is_on()
        };
        assert!(!after(&[1200, 1200, 300, 1452, 40]), "handshakes, and probes for the size");
        assert!(after(&[1452, 1452, 40]));
        assert!(!after(&[100]));
    }
}
