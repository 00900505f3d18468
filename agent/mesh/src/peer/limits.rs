//! Per-peer concurrency limits. A peer cannot use another peer's permits, however many connections
//! it opens.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use peerage_types::id::NodeId;
use tokio::sync::Semaphore;

/// One semaphore of the same size for each peer.
#[derive(Debug)]
pub struct PerPeerLimits {
    permits_per_peer: usize,
    /// The semaphores of the peers with work in progress.
    peers: Mutex<HashMap<NodeId, Weak<Semaphore>>>,
}

impl PerPeerLimits {
    /// Creates limits with the given number of permits per peer.
    pub fn new(permits_per_peer: usize) -> Self {
        Self { permits_per_peer, peers: Mutex::default() }
    }

    /// Returns a peer's semaphore. Calls return the same semaphore as long as a reference to it or
    /// one of its permits is alive.
    pub fn semaphore_for_peer(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(semaphore) = peers.get(&peer).and_then(Weak::upgrade) {
            return semaphore;
        }
        peers.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.permits_per_peer));
        peers.insert(peer, Arc::downgrade(&semaphore));
        semaphore
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_per_peer() {
        let limits = PerPeerLimits::new(2);
        let one = NodeId([1; 32]);
        let other = NodeId([2; 32]);
        let taken: Vec<_> = (0..2)
            .map(|_| limits.semaphore_for_peer(one).try_acquire_owned().expect("it is free"))
            .collect();
        assert!(limits.semaphore_for_peer(one).try_acquire_owned().is_err());
        assert!(limits.semaphore_for_peer(other).try_acquire_owned().is_ok());
        drop(taken);
        assert_eq!(limits.semaphore_for_peer(one).available_permits(), 2);
    }
}
