//! Recognizes stored times that a wrong wall clock has written.
//!
//! A deadline within one process uses the monotonic clock. A stored time cannot, and outlives the
//! correction of the clock that wrote it.

/// How far ahead of the local clock a stored time can be because of ordinary skew.
const FUTURE_TOLERANCE_MS: u64 = 10 * 60_000;

/// The shortest gap in a series of times that counts as a [`TimeJump`].
const JUMP_MS_MIN: u64 = 7 * 86_400_000;

/// Returns whether a stored time is so far ahead that its clock was wrong, or the local one is.
pub fn is_in_future(time_ms: u64, now_ms: u64) -> bool {
    time_ms > now_ms.saturating_add(FUTURE_TOLERANCE_MS)
}

/// A gap in a series of times that is more than twice as long as any other.
///
/// Either nothing was recorded for that long, or the clock has jumped ahead. Retention by age
/// leaves the gap out, so that a jump does not expire the whole series at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeJump {
    /// The last time before the gap.
    pub from_ms: u64,
    /// The length of the gap.
    pub length_ms: u64,
}

impl TimeJump {
    /// Finds the jump in a series of ascending times.
    pub fn find(times_ms: &[u64]) -> Option<Self> {
        let mut gaps: Vec<Self> = times_ms
            .windows(2)
            .map(|pair| Self { from_ms: pair[0], length_ms: pair[1].saturating_sub(pair[0]) })
            .collect();
        gaps.sort_by_key(|gap| gap.length_ms);

        let longest = gaps.pop()?;
        let stands_out = gaps.iter().all(|gap| gap.length_ms < longest.length_ms / 2);
        (stands_out && longest.length_ms >= JUMP_MS_MIN).then_some(longest)
    }
}

/// Returns the age of `time_ms` in milliseconds, not counting a `jump` that came after it.
pub fn age_without_jump_ms(time_ms: u64, now_ms: u64, jump: Option<TimeJump>) -> u64 {
    let age_ms = now_ms.saturating_sub(time_ms);
    match jump {
        Some(jump) if time_ms <= jump.from_ms => age_ms.saturating_sub(jump.length_ms),
        _ => age_ms,
    }
}
