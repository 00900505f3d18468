//! Durations of soak tests, which are short by default and long on request.

use std::time::Duration;

/// Environment variable that enables long soak tests and sets their maximum duration in seconds.
const SOAK_VAR: &str = "PEERAGE_TESTS_SOAK";

/// Returns the duration of a soak test: `short` by default, and up to `long` if requested.
///
/// # Panics
/// If the variable is not a number of seconds.
pub fn soak_duration(short: Duration, long: Duration) -> Duration {
    env_duration(SOAK_VAR).map_or(short, |seconds| long.min(seconds).max(short))
}

/// Reads a duration in seconds from an environment variable. Returns `None` if it is unset.
///
/// # Panics
/// If the value is not a number.
pub fn env_duration(variable: &str) -> Option<Duration> {
    let seconds = std::env::var(variable).ok().filter(|seconds| !seconds.is_empty())?;
    let seconds = seconds.parse();
    Some(Duration::from_secs(seconds.unwrap_or_else(|_| panic!("{variable} is no number"))))
}
