//! Decides when to use UDP segmentation offload (GSO, see udp(7)).
//!
//! GSO saves most of the cost of a large transfer. But a connection that has sent one batch keeps a
//! 14 kB buffer permanently, and handshakes would trigger that for every connection. GSO is
//! therefore enabled only while the socket sends many full packets.

use std::sync::atomic::{AtomicU8, Ordering};

/// Size of a handshake packet. Larger packets count as full.
const HANDSHAKE_BYTES: usize = 1200;

/// Amount by which each full-size packet raises the load score. Every smaller packet, such as an
/// ACK, lowers it by one.
const FULL_WEIGHT: u8 = 2;

/// Load score at which segmentation offload is enabled.
const BATCHING_LOAD: u8 = 64;
const LOAD_MAX: u8 = 128;

/// Tracks the share of full packets among a socket's recent sends.
#[derive(Debug, Default)]
pub(crate) struct Batching {
    load: AtomicU8,
}

impl Batching {
    /// Records a sent packet, or batch of packets, of this size.
    pub(crate) fn record_sent_packet(&self, packet_bytes: usize) {
        let load = self.load.load(Ordering::Relaxed);
        let load = match packet_bytes > HANDSHAKE_BYTES {
            true => (load + FULL_WEIGHT).min(LOAD_MAX),
            false => load.saturating_sub(1),
        };
        self.load.store(load, Ordering::Relaxed);
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.load.load(Ordering::Relaxed) >= BATCHING_LOAD
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batching_is_enabled_only_during_bulk_transfers() {
        let batching = Batching::default();
        let after = |packets: &[usize]| {
            packets.repeat(100).into_iter().for_each(|bytes| batching.record_sent_packet(bytes));
            batching.is_enabled()
        };
        assert!(!after(&[1200, 1200, 300, 1452, 40]), "handshakes, and probes for the size");
        assert!(after(&[1452, 1452, 40]));
        assert!(!after(&[100]));
    }
}
