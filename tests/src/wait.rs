//! Polling helpers. Tests wait for a state instead of sleeping, and report the last observed value
//! on timeout.

use std::fmt::Debug;
use std::thread;
use std::time::{Duration, Instant};

/// Interval between polls.
pub const POLL: Duration = Duration::from_millis(10);

/// Timeout for operations that take a few round trips on a busy machine.
pub const SOON: Duration = Duration::from_secs(10);

/// Timeout for operations that depend on mesh timeouts, such as rediscovering a node.
pub const LATER: Duration = Duration::from_secs(45);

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
            Err(_) => thread::sleep(POLL),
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
