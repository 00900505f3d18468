//! Per-peer concurrency limits. A peer cannot use another peer's permits, however many connections
//! it opens.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use peerage_types::id::NodeId;
use tokio::sync::Semaphore;

/// One semaphore of the same size for each peer.
#[derive(Debug)]
pub struct Shares {
    each: usize,
    /// The semaphores of the peers with work in progress.
    peers: Mutex<HashMap<NodeId, Weak<Semaphore>>>,
}

impl Shares {
    /// Creates limits of `each` permits per peer.
    pub fn new(each: usize) -> Self {
        Self { each, peers: Mutex::default() }
    }

    /// Returns a peer's semaphore. It is reused as long as it or any of its permits is held.
    pub fn of(&self, peer: NodeId) -> Arc<Semaphore> {
        let mut peers = self.peers.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(places) = peers.get(&peer).and_then(Weak::upgrade) {
            return places;
        }
        peers.retain(|_, places| places.strong_count() > 0);
        let places = Arc::new(Semaphore::new(self.each));
        peers.insert(peer, Arc::downgrade(&places));
        places
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_has_its_places_once_and_takes_none_of_another() {
        let shares = Shares::new(2);
        let (one, other) = (NodeId([1; 32]), NodeId([2; 32]));
        let taken: Vec<_> =
            (0..2).map(|_| shares.of(one).try_acquire_owned().expect("it is free")).collect();
        assert!(shares.of(one).try_acquire_owned().is_err());
        assert!(shares.of(other).try_acquire_owned().is_ok());
        drop(taken);
        assert_eq!(shares.of(one).available_permits(), 2);
    }
}
