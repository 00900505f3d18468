//! Retries for tests in which a step must finish before a time limit of the product expires.
//!
//! The test then waits for the limit to expire, so a generous one would slow down every run.

/// The limits to try, in seconds. Each expires within [`peerage_tests::wait::LATER`].
const LIMITS_SECONDS: [u64; 4] = [3, 10, 30, 90];

/// Calls `attempt` with growing time limits, in seconds, until it returns that it was in time.
///
/// # Panics
/// If no limit was long enough.
#[track_caller]
pub(crate) fn retry_with_longer_limits(description: &str, attempt: impl FnMut(u64) -> bool) {
    assert!(LIMITS_SECONDS.into_iter().any(attempt), "never in time: {description}");
}
