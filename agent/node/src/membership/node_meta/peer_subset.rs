//! Chooses the peer subset and the interval for metadata exchanges, to keep their cost bounded.
//!
//! Each exchange lists all known nodes, so messages grow with the cluster. The interval grows in
//! proportion, which keeps the bandwidth constant. With more than [`CIRCLE_MAX`] members, each
//! member exchanges metadata only with a subset, and knows only the liveness of the rest.

use std::collections::BTreeSet;
use std::time::Duration;

pub use peerage_swim::overlay::CIRCLE_MAX;
use peerage_swim::overlay::circle_bits;
use peerage_types::id::NodeId;

/// Minimum interval between metadata exchanges. It applies while updates are spreading and messages
/// have at most [`ENTRIES_SHORT`] entries.
const PAUSE_MIN: Duration = Duration::from_secs(2);

/// Maximum number of entries in a short message (about 2 KB).
const ENTRIES_SHORT: usize = 96;

/// Maximum interval between fast exchanges.
const PAUSE_MAX: Duration = Duration::from_secs(20);

/// Returns the interval between exchanges for messages with this many entries. Per interval, a node
/// starts one exchange and responds to one, sending all entries each time. That is at most 2 KB per
/// second plus updates, regardless of the number of entries.
pub fn exchange_interval(entries: usize) -> Duration {
    let times = entries as f64 / ENTRIES_SHORT as f64;
    PAUSE_MIN.mul_f64(times.max(1.0)).min(PAUSE_MAX)
}

/// Returns how many leading id bits the members of a gossip subset share, given the member count
/// and the value in use, `current_bits`. Uses hysteresis, so that a count near a threshold does not
/// cause flapping.
pub(super) fn shared_prefix_bits(members: usize, current_bits: u32) -> u32 {
    // Ids are public keys and so uniformly distributed, which makes the subsets about equal in
    // size.
    let grown = circle_bits(members);
    let shrunk = circle_bits(members + members / 4);
    if grown > current_bits || shrunk < current_bits { grown } else { current_bits }
}

/// Returns how many leading id bits a sender must share with this node to be accepted. It is one
/// less than `shared_prefix_bits`, because hysteresis can leave some nodes with a subset twice as large.
pub(super) fn accepted_sender_bits(shared_bits: u32) -> u32 {
    shared_bits.saturating_sub(1)
}

/// Returns the peer subset of `me`, excluding `me`.
pub(super) fn subset_of(
    me: NodeId,
    members: &BTreeSet<NodeId>,
    shared_bits: u32,
) -> BTreeSet<NodeId> {
    let prefix = id_prefix(&me, shared_bits);
    let others = members.iter().copied().filter(|node| *node != me);
    others.filter(|node| id_prefix(node, shared_bits) == prefix).collect()
}

fn id_prefix(node: &NodeId, bits: u32) -> u64 {
    let bytes = node.as_bytes()[..8].try_into().expect("an id has 32 bytes");
    u64::from_be_bytes(bytes).checked_shr(64 - bits).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidth_does_not_grow_with_the_entry_count() {
        for entries in 1..=2 * CIRCLE_MAX {
            let messages_per_second = 2.0 / exchange_interval(entries).as_secs_f64();
            let bytes_per_second = messages_per_second * entries as f64 * 21.0;
            assert!(bytes_per_second <= 2_100.0, "{entries}");
        }
        assert_eq!(exchange_interval(1), PAUSE_MIN);
    }

    #[test]
    fn large_cluster_splits_into_similar_subsets() {
        let members: BTreeSet<NodeId> = (0..1_500_u32)
            .map(|n| {
                let mut id = [0; 32];
                id[..4].copy_from_slice(&n.wrapping_mul(2_654_435_769).to_be_bytes());
                NodeId(id)
            })
            .collect();
        assert_eq!(shared_prefix_bits(CIRCLE_MAX, 0), 0);
        let bits = shared_prefix_bits(members.len(), 0);
        assert_eq!(bits, 2);
        let mut covered = 0;
        for me in &members {
            let circle = subset_of(*me, &members, bits);
            assert!(circle.len() < 450, "{}", circle.len());
            for other in circle.iter().take(2) {
                assert!(super::subset_of(*other, &members, bits).contains(me));
            }
            covered += circle.len() + 1;
        }
        assert!(covered / members.len() > 300);
        assert_eq!(subset_of(NodeId([9; 32]), &members, 0).len(), members.len());
    }

    #[test]
    fn subset_size_has_hysteresis() {
        let over = shared_prefix_bits(CIRCLE_MAX + 1, 0);
        assert_eq!(over, 1);
        assert_eq!(shared_prefix_bits(CIRCLE_MAX, over), 1);
        assert_eq!(shared_prefix_bits(CIRCLE_MAX * 3 / 4, over), 0);
        assert_eq!(shared_prefix_bits(0, 3), 0);
    }
}
