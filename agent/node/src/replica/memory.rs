//! In-memory replicas for tests.

use std::sync::Arc;

use peerage_base::task::spawn;
use peerage_crdt::{Commit, Replica, SignedChange};
use peerage_host::clock::Clock;
use tokio::sync::oneshot;

use super::handle::ReplicaHandle;
use super::receipts::Receipts;
use super::task::{Disk, Outlet, ReplicaTask};

struct NoDisk;

impl Disk for NoDisk {
    async fn commit(&self, _: &Commit, _: Option<oneshot::Sender<()>>) -> Result<(), Arc<str>> {
        Ok(())
    }

    async fn reload(&self) -> Result<Replica, Arc<str>> {
        Err("nothing was saved".into())
    }
}

struct NullOutlet;

impl Outlet for NullOutlet {
    fn push(&mut self, _: &[SignedChange], _: bool, _: u64) {}

    fn notify(&mut self, _: &[SignedChange]) {}

    fn notify_expired_trials(&mut self, _: &[SignedChange]) {}
}

/// Spawns a replica task for a fully committed replica and returns its handle.
pub(crate) fn spawn_in_memory_replica(replica: Replica, clock: Clock) -> ReplicaHandle {
    let receipts = Arc::new(Receipts::default());
    let (task, handle) =
        ReplicaTask::new(replica, Arc::new(NoDisk), |_| NullOutlet, receipts, clock);
    spawn(task.run());
    handle
}
