//! Clock skew detection: compares this node's wall clock with those of its peers.
//!
//! There is no reference clock, so a node can only compare itself with the majority. Each node
//! measures the clock offsets of some peers and takes the median as its own skew. The skew is
//! always displayed, and raises a warning from [`WARN_AT`]. The node rejects writes only if *a
//! majority of the measured nodes, counting itself,* differ by [`REFUSE_AT`] or more. With two
//! nodes it is impossible to know which clock is wrong, so both warn and both keep writing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use crate::id::NodeId;
use crate::time::{DRIFT_MAX, HumanDuration};

/// Skew at which a warning is raised.
pub const WARN_AT: Duration = Duration::from_secs(1);

/// Skew below which the warning clears. Lower than [`WARN_AT`] (hysteresis), so that a borderline
/// clock does not flap.
pub const WARN_BELOW: Duration = Duration::from_millis(700);

/// Skew at which the node rejects writes.
pub const REFUSE_AT: Duration = DRIFT_MAX;

/// Skew below which the node accepts writes again.
pub const REFUSE_BELOW: Duration = Duration::from_secs(50);

/// Lifetime of a measurement. Each is refreshed several times within this period.
pub const MEASURED_FOR: Duration = Duration::from_secs(5 * 60);

/// Longest time that a message is assumed to be queued on a busy host.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(10);

/// Returns whether a clock offset measured from a one-way message could be explained by network
/// delay. A delayed message makes its sender's clock appear behind; only a round trip bounds that
/// error (RFC 5905, section 8).
pub fn could_be_network_delay(ahead_ms: i64) -> bool {
    ahead_ms < 0 && (WARN_BELOW..QUEUE_DELAY_MAX).contains(&abs_offset(ahead_ms))
}

/// How this node's clock compares with the clocks of its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Estimate {
    /// Offset from the peers' median in milliseconds: positive if ahead, negative if behind.
    pub ahead_ms: i64,
    /// How many peers were measured.
    pub peers: usize,
}

/// Clock skew so large that the node rejects writes. Displays as a sentence about this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockOff {
    /// The skew, and the number of peers measured.
    pub estimate: Estimate,
}

impl fmt::Display for ClockOff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Estimate { ahead_ms, peers } = self.estimate;
        let nodes = if peers == 1 { "node" } else { "nodes" };
        write!(
            f,
            "this node's clock is {} the median of {peers} other {nodes}",
            ClockOffset(ahead_ms)
        )
    }
}

/// Displays a clock offset in milliseconds, such as `1 min 2 s ahead of`, `1.5 s behind` or
/// `56 years behind`.
pub struct ClockOffset(pub i64);

impl fmt::Display for ClockOffset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = if self.0 < 0 { "behind" } else { "ahead of" };
        write!(f, "{} {way}", HumanDuration::ms(self.0.unsigned_abs()))
    }
}

/// Severity of this node's clock skew.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Level {
    /// The skew is within tolerance, or no peer was measured.
    #[default]
    Good,
    /// The skew is at least [`WARN_AT`].
    Warned,
    /// A majority of nodes differ by at least [`REFUSE_AT`], so this node rejects writes.
    Refusing,
}

#[derive(Debug, Clone, Copy)]
struct OffsetSample {
    /// How far the peer's clock is ahead of ours.
    ahead_ms: i64,
    /// When the offset was measured, on the clock of [`crate::time::Now::mono`].
    at: Duration,
}

/// Tracks the peers' clock offsets and the resulting [`Level`].
#[derive(Debug, Clone, Default)]
pub struct Skew {
    peers: BTreeMap<NodeId, OffsetSample>,
    /// Time of the most recent measurement.
    latest: Duration,
    level: Level,
}

impl Skew {
    /// Records that the clock of `peer` is `ahead_ms` ahead of this node's.
    pub fn record_offset(&mut self, peer: NodeId, ahead_ms: i64, mono: Duration) {
        self.peers.insert(peer, OffsetSample { ahead_ms, at: mono });
        self.latest = mono;
    }

    /// Discards all measurements, because the local clock was stepped and they refer to the old
    /// time.
    pub fn on_clock_step(&mut self) {
        self.peers.clear();
    }

    /// Drops expired measurements and those of former members, then recomputes the level.
    ///
    /// Without measurements the level is unchanged, because having no peer to compare with does not
    /// make the clock correct. After [`MEASURED_FOR`] without one it resets to good, so that an
    /// isolated node can write.
    pub fn update_level(&mut self, members: &BTreeSet<NodeId>, mono: Duration) -> Level {
        self.peers.retain(|id, sample| {
            members.contains(id) && mono.saturating_sub(sample.at) < MEASURED_FOR
        });
        if self.peers.is_empty() {
            if mono.saturating_sub(self.latest) >= MEASURED_FOR {
                self.level = Level::Good;
            }
            return self.level;
        }
        let warn = abs_offset(median(self.offsets_ms().collect()));
        // Refusing needs a majority of all nodes, so this node counts too, with an offset of zero.
        let refuse = abs_offset(median(self.offsets_ms().chain([0]).collect()));
        let refuse_at = if self.level == Level::Refusing { REFUSE_BELOW } else { REFUSE_AT };
        let warn_at = if self.level == Level::Good { WARN_AT } else { WARN_BELOW };
        self.level = if refuse >= refuse_at {
            Level::Refusing
        } else if warn >= warn_at {
            Level::Warned
        } else {
            Level::Good
        };
        self.level
    }

    /// Returns the estimated skew, or `None` if no peer was measured.
    pub fn estimate(&self) -> Option<Estimate> {
        let peers = self.peers.len();
        let ahead_ms = median(self.offsets_ms().collect()).saturating_neg();
        (peers > 0).then_some(Estimate { ahead_ms, peers })
    }

    /// Returns how far each peer's clock is ahead of this node's.
    fn offsets_ms(&self) -> impl Iterator<Item = i64> {
        self.peers.values().map(|sample| sample.ahead_ms)
    }
}

/// Returns the median, or 0 if there are no offsets. Of two middle values it takes the one closer to
/// zero, because a tie is not a majority against this node.
fn median(mut offsets: Vec<i64>) -> i64 {
    offsets.sort_unstable();
    let Some(last) = offsets.len().checked_sub(1) else { return 0 };
    let low = offsets[last / 2];
    let high = offsets[last.div_ceil(2)];
    if low.unsigned_abs() <= high.unsigned_abs() { low } else { high }
}

fn abs_offset(ahead_ms: i64) -> Duration {
    Duration::from_millis(ahead_ms.unsigned_abs())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn node_id(index: usize) -> NodeId {
        NodeId([index as u8; 32])
    }

    /// Returns the level of a node whose peers have these offsets.
    fn level_for_offsets(ahead_ms: &[i64]) -> Level {
        let mut skew = Skew::default();
        measure_and_update(&mut skew, ahead_ms)
    }

    fn measure_and_update(skew: &mut Skew, ahead_ms: &[i64]) -> Level {
        let members = (0..ahead_ms.len()).map(node_id).collect();
        for (n, ahead_ms) in ahead_ms.iter().enumerate() {
            skew.record_offset(node_id(n), *ahead_ms, Duration::ZERO);
        }
        skew.update_level(&members, Duration::ZERO)
    }

    #[test]
    fn only_the_skewed_node_of_three_rejects_writes() {
        assert_eq!(level_for_offsets(&[-120_000, -120_010]), Level::Refusing);
        assert_eq!(level_for_offsets(&[3, 120_000]), Level::Good);
    }

    #[test]
    fn two_disagreeing_nodes_warn_but_keep_writing() {
        assert_eq!(level_for_offsets(&[120_000]), Level::Warned);
        assert_eq!(level_for_offsets(&[-120_000]), Level::Warned);
    }

    #[test]
    fn delay_explains_only_small_negative_offsets() {
        let waited = [-60_000, -5_000, -100, 5_000].map(could_be_network_delay);
        assert_eq!(waited, [false, true, false, false]);
    }

    #[test]
    fn tie_is_not_a_majority() {
        assert_eq!(level_for_offsets(&[0, 120_000, 120_000]), Level::Warned);
        assert_eq!(level_for_offsets(&[0, 0, 120_000, 120_000, 120_000]), Level::Warned);
        assert_eq!(level_for_offsets(&[0, 120_000, 120_000, 120_000]), Level::Refusing);
    }

    #[test]
    fn level_has_hysteresis() {
        let mut skew = Skew::default();
        let levels =
            [990, 1000, 990, 800, 699, 900].map(|ms| measure_and_update(&mut skew, &[ms, ms]));
        use Level::{Good, Warned};
        assert_eq!(levels, [Good, Warned, Warned, Warned, Good, Good]);
        let levels = [60_000, 55_000, 49_000].map(|ms| measure_and_update(&mut skew, &[ms, ms]));
        assert_eq!(levels, [Level::Refusing, Level::Refusing, Warned]);
    }

    #[test]
    fn expired_and_non_member_samples_are_ignored() {
        let mut skew = Skew::default();
        skew.record_offset(node_id(1), 5_000, Duration::ZERO);
        skew.record_offset(node_id(2), 5_000, Duration::ZERO);
        assert_eq!(skew.update_level(&[node_id(1)].into(), Duration::from_secs(1)), Level::Warned);
        assert_eq!(skew.estimate(), Some(Estimate { ahead_ms: -5_000, peers: 1 }));
        assert_eq!(skew.update_level(&[node_id(1)].into(), MEASURED_FOR), Level::Good);
        assert_eq!(skew.estimate(), None);
    }

    /// After a clock step the skew is unknown. A node that rejected writes keeps doing so until new
    /// measurements show that the clock is correct.
    #[test]
    fn level_persists_after_clock_step_until_remeasured() {
        let mut skew = Skew::default();
        assert_eq!(measure_and_update(&mut skew, &[-90_000, -90_000]), Level::Refusing);
        skew.on_clock_step();
        let members = [node_id(0), node_id(1)].into();
        assert_eq!(skew.update_level(&members, Duration::ZERO), Level::Refusing);
        assert_eq!(
            skew.clone().update_level(&members, MEASURED_FOR),
            Level::Good,
            "alone for long"
        );
        assert_eq!(measure_and_update(&mut skew, &[10, -10]), Level::Good);
    }

    #[test]
    fn skew_displays_as_a_sentence() {
        let off = |ahead_ms, peers| ClockOff { estimate: Estimate { ahead_ms, peers } }.to_string();
        assert_eq!(
            off(120_040, 2),
            "this node's clock is 2 min ahead of the median of 2 other nodes"
        );
        assert_eq!(
            off(-61_500, 3),
            "this node's clock is 1 min 1 s behind the median of 3 other nodes"
        );
        assert_eq!(
            off(-1_795_721_663_500, 2),
            "this node's clock is 56 years behind the median of 2 other nodes"
        );
    }

    proptest! {
        /// While a majority of clocks are correct, a node with a correct clock never rejects writes
        /// and a node with a wrong clock always does.
        #[test]
        fn only_skewed_minority_rejects_writes(
            correct_clocks in 2usize..8,
            skewed_offsets in prop::collection::vec(prop_oneof![-1i64 << 50..-61_000, 61_000i64..1 << 50], 1..7),
        ) {
            prop_assume!(skewed_offsets.len() < correct_clocks);
            let mut seen_by_right = vec![0; correct_clocks - 1];
            seen_by_right.extend(&skewed_offsets);
            prop_assert_ne!(level_for_offsets(&seen_by_right), Level::Refusing);
            for (n, own) in skewed_offsets.iter().enumerate() {
                let mut seen = vec![-own; correct_clocks];
                seen.extend(skewed_offsets.iter().enumerate().filter(|(m, _)| *m != n).map(|(_, w)| w - own));
                prop_assert_eq!(level_for_offsets(&seen), Level::Refusing, "{}", own);
            }
        }

        #[test]
        fn arbitrary_offsets_do_not_panic(ahead_ms in prop::collection::vec(any::<i64>(), 0..9)) {
            let mut skew = Skew::default();
            measure_and_update(&mut skew, &ahead_ms);
            prop_assert_eq!(skew.estimate().map_or(0, |e| e.peers), ahead_ms.len());
        }
    }
}
