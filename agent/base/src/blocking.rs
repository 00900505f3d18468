//! Runs blocking calls on paths that can hang, such as those on a share whose server is gone.
//!
//! Such a call cannot be cancelled. On tokio's blocking pool, each attempt would hold another thread
//! until none is left for other work. Here each call has a thread of its own, and only one call per
//! key is in flight (a bulkhead).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// Maximum number of calls in flight. It counts towards `TasksMax` of the systemd units.
const THREADS_MAX: usize = 16;

/// When each call in flight started, by its key.
static IN_FLIGHT: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());
static CALL_ENDED: Notify = Notify::const_new();

/// A call did not return in time, or could not start because an earlier one has not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("its file system does not respond")]
pub struct HungError;

/// Runs `call` on a new thread, and waits at most `limit` for it. Calls that would hang together
/// should share a `key`: while one is overdue, the others fail at once.
///
/// # Errors
/// [`HungError`]. The call may still complete later.
pub async fn run_isolated<T: Send + 'static>(
    key: &str,
    limit: Duration,
    call: impl FnOnce() -> T + Send + 'static,
) -> Result<T, HungError> {
    let slot = Slot::acquire(key, limit).await?;
    let (sender, result) = oneshot::channel();
    // Boxed, so that the code that starts a thread is compiled only once.
    let run: Box<dyn FnOnce() + Send> = Box::new(move || {
        let result = call();
        drop(slot);
        let _ = sender.send(result);
    });
    thread::Builder::new().name("isolated".to_owned()).spawn(run).map_err(|_| HungError)?;
    timeout(limit, result).await.map_err(|_| HungError)?.map_err(|_| HungError)
}

/// An entry of [`IN_FLIGHT`], which is removed on drop.
struct Slot(String);

impl Slot {
    async fn acquire(key: &str, limit: Duration) -> Result<Self, HungError> {
        let asked = Instant::now();
        loop {
            let ended = CALL_ENDED.notified();
            let busy_since = {
                let mut calls = in_flight();
                match calls.get(key) {
                    Some(started) => asked.min(*started),
                    None if calls.len() >= THREADS_MAX => asked,
                    None => {
                        calls.insert(key.to_owned(), Instant::now());
                        return Ok(Self(key.to_owned()));
                    }
                }
            };
            timeout_at(busy_since + limit, ended).await.map_err(|_| HungError)?;
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        in_flight().remove(&self.0);
        CALL_ENDED.notify_waiters();
    }
}

fn in_flight() -> MutexGuard<'static, BTreeMap<String, Instant>> {
    IN_FLIGHT.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn hung_call_holds_one_thread_and_blocks_only_its_own_key() {
        let short = Duration::from_millis(1);
        let long = Duration::from_secs(600);
        let (release, released) = mpsc::channel::<()>();
        assert_eq!(run_isolated("nas", short, move || released.recv()).await, Err(HungError));
        for _ in 0..2 * THREADS_MAX {
            assert_eq!(run_isolated("nas", short, || 1).await, Err(HungError));
        }
        assert_eq!(run_isolated("disk", long, || 2).await, Ok(2));
        drop(release);
        assert_eq!(run_isolated("nas", long, || 3).await, Ok(3));
    }
}
