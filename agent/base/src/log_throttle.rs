//! Rate limiting of log lines that a peer could trigger indefinitely. The policy is in
//! `peerage_types::log_throttle`.

use std::sync::Mutex;

use peerage_types::log_throttle::{LogThrottle, SuppressedCount};
use tokio::time::Instant;

/// A throttle for one kind of log line, applied separately per key.
#[derive(Debug)]
pub struct KeyedLogThrottle<K> {
    start: Instant,
    repeats: Mutex<LogThrottle<K>>,
}

impl<K: Ord> KeyedLogThrottle<K> {
    /// Creates a throttle with the default key limit.
    pub fn new() -> Self {
        Self { start: Instant::now(), repeats: Mutex::default() }
    }

    /// Creates a throttle that tracks at most `keys_max` keys.
    pub fn of(keys_max: usize) -> Self {
        Self { start: Instant::now(), repeats: Mutex::new(LogThrottle::of(keys_max)) }
    }

    /// Records an occurrence. Returns `Some` if the line should be logged, with the repeat count to
    /// append.
    pub fn record(&self, key: K) -> Option<SuppressedCount> {
        let now = self.start.elapsed();
        self.repeats.lock().expect("nothing panics while it is held").check(key, now)
    }
}

impl<K: Ord> Default for KeyedLogThrottle<K> {
    fn default() -> Self {
        Self::new()
    }
}
