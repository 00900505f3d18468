//! The lock of a VM, held by background work that gives way to any other operation.
//!
//! The holder also locks a second file. Whoever finds both locked appends to that file, and waits. The
//! holder then cancels its work, unless that ends within a moment anyway.

use std::fs::File;
use std::io::Write as _;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use peerage_guest::vm::VmId;
use peerage_vm::{Result, fail};

use super::{LockMode, StateDir, YIELDS, open_lock_file};
use crate::channel::Channel;
use crate::error::AtPath as _;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the work may go on once another operation waits.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
/// How long cancelled work keeps the lock. It may be stuck in a call to libvirt, which in turn waits for
/// the hook that wants the lock.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct YieldingLock {
    /// Dropping it ends the thread.
    stop: Sender<()>,
    /// It owns the locked files, and returns whether it has cancelled the work.
    watcher: JoinHandle<bool>,
}

impl YieldingLock {
    /// Takes the lock, unless another operation has it.
    pub(crate) fn take(state: &StateDir, id: &VmId, channel: &Arc<Channel>) -> Result<Self> {
        let path = state.path(id, YIELDS);
        let requests = open_lock_file(&path)?;
        if requests.try_lock().is_err() {
            fail!(
                Busy,
                "another operation on the VM is in progress: see `peerage task list --status running`"
            );
        }
        requests.set_len(0).at(&path)?;
        let lock = state.try_lock(id, LockMode::Exclusive)?;

        let (stop, stopped) = mpsc::channel();
        let channel = channel.clone();
        let watcher = thread::spawn(move || {
            let has_cancelled = watch(&requests, &stopped, &channel);
            drop(lock);
            has_cancelled
        });
        Ok(Self { stop, watcher })
    }

    /// Releases the lock. Returns whether the work was cancelled for another operation.
    pub(crate) fn release(self) -> bool {
        drop(self.stop);
        self.watcher.join().unwrap_or(true)
    }
}

fn watch(requests: &File, stopped: &Receiver<()>, channel: &Channel) -> bool {
    while requests.metadata().is_ok_and(|metadata| metadata.len() == 0) {
        if ends_within(stopped, POLL_INTERVAL) {
            return false;
        }
    }
    if ends_within(stopped, GRACE_PERIOD) {
        return false;
    }
    channel.cancel();
    ends_within(stopped, CANCEL_TIMEOUT);
    true
}

fn ends_within(stopped: &Receiver<()>, limit: Duration) -> bool {
    stopped.recv_timeout(limit) != Err(RecvTimeoutError::Timeout)
}

/// Asks the holder of a lock to release it. Returns whether that holder yields.
pub(super) fn ask_to_yield(path: &str) -> bool {
    let Ok(mut requests) = File::options().append(true).open(path) else { return false };
    requests.try_lock_shared().is_err() && requests.write_all(b"\n").is_ok()
}
