//! Polling helpers. Tests wait for a state instead of sleeping, and report the last observed value
//! on timeout.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// Interval between the first polls.
pub const POLL: Duration = Duration::from_millis(10);

/// Interval between polls of a long wait. Each poll costs an unoptimized agent milliseconds, so
/// waiting tests would otherwise keep the processors busy. Benchmarks need the resolution instead.
const POLL_MAX: Duration = if cfg!(feature = "bench") { POLL } else { Duration::from_millis(100) };

/// Timeout for operations that take a few round trips. Like [`LATER`], it only ends a test that
/// hangs, and says nothing about latency.
pub const SOON: Duration = Duration::from_secs(60);

/// Timeout for operations that depend on mesh timeouts, such as rediscovering a node.
pub const LATER: Duration = Duration::from_secs(120);

/// Polls until the check returns `Ok`, and returns that value.
///
/// # Panics
/// On timeout, with the last error.
#[track_caller]
pub fn eventually<T, E: Debug>(
    description: &str,
    timeout: Duration,
    mut check: impl FnMut() -> Result<T, E>,
) -> T {
    let started = Instant::now();
    loop {
        match check() {
            Ok(state) => return state,
            Err(seen) if started.elapsed() >= timeout => {
                panic!("not within {timeout:?}: {description}; last seen: {seen:#?}")
            }
            Err(_) => thread::sleep((started.elapsed() / 10).clamp(POLL, POLL_MAX)),
        }
    }
}

/// Polls until the observed value satisfies the predicate, and returns it.
///
/// # Panics
/// As [`eventually`].
#[track_caller]
pub fn until<T: Debug>(
    description: &str,
    timeout: Duration,
    mut check: impl FnMut() -> T,
    predicate: impl Fn(&T) -> bool,
) -> T {
    eventually(description, timeout, || {
        let seen = check();
        if predicate(&seen) { Ok(seen) } else { Err(seen) }
    })
}

/// Polls until a count reaches `target`. The timeout restarts whenever the count rises, so bulk
/// work may take as long as a busy machine needs.
///
/// # Panics
/// If the count does not rise within `stall_timeout`.
#[track_caller]
pub fn until_count_reaches(
    description: &str,
    stall_timeout: Duration,
    target: u64,
    mut count: impl FnMut() -> u64,
) {
    let mut reached = count();
    while reached < target {
        let description = format!("{description}: more than {reached} of {target}");
        reached = until(&description, stall_timeout, &mut count, |now| *now > reached);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rising_count_outlasts_the_stall_timeout() {
        let mut count = 0;
        until_count_reaches("steps", Duration::ZERO, 5, || {
            count += 1;
            count
        });
        assert_eq!(count, 5);
    }

    #[test]
    #[should_panic(expected = "steps: more than 3 of 5")]
    fn stalled_count_times_out() {
        until_count_reaches("steps", POLL, 5, || 3);
    }
}
