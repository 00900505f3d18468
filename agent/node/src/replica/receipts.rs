//! Tracks which nodes have stored a change, for callers that wait for replication (`--wait`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use peerage_crdt::{Dot, GcWatermark, VersionVector};
use peerage_types::id::NodeId;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Tracks which nodes have confirmed storing the changes that callers are waiting for.
#[derive(Debug, Default)]
pub struct Receipts {
    waiting: Mutex<BTreeMap<Dot, AwaitedChange>>,
    arrived: Notify,
    replicated: Mutex<ReplicatedChanges>,
}

#[derive(Debug, Default)]
struct AwaitedChange {
    waiter_count: usize,
    stored_on: BTreeSet<NodeId>,
}

/// Changes known to be stored on at least one other node, whether or not that node is still
/// present.
#[derive(Debug, Default)]
struct ReplicatedChanges {
    vector: VersionVector,
    /// The digest that last matched another node's digest.
    last_matching_digest: Vec<u8>,
}

impl Receipts {
    /// Starts collecting storage confirmations for the changes with these ids, until the guard is
    /// dropped. A node counts once it has confirmed all of them.
    pub fn expect(self: &Arc<Self>, dots: BTreeSet<Dot>) -> PendingReceipts {
        let mut waiting = self.lock_waiting();
        for dot in &dots {
            waiting.entry(*dot).or_default().waiter_count += 1;
        }
        drop(waiting);
        PendingReceipts { receipts: self.clone(), dots }
    }

    /// Records that `node` has stored these changes.
    pub fn record(&self, node: NodeId, dots: impl IntoIterator<Item = Dot>) {
        let mut waiting = self.lock_waiting();
        let mut replicated = self.lock_replicated();
        for dot in dots {
            if let Some(change) = waiting.get_mut(&dot) {
                change.stored_on.insert(node);
            }
            // Advance the version vector only for the next change in sequence, because a vector
            // cannot represent a gap.
            if replicated.vector.seen(&dot.writer) + 1 == dot.seq {
                replicated.vector.raise(dot.writer, dot.seq);
            }
        }
        drop((waiting, replicated));
        self.arrived.notify_waiters();
    }

    /// Returns whether any caller is waiting for receipts.
    pub fn has_waiters(&self) -> bool {
        !self.lock_waiting().is_empty()
    }

    /// Records that `node` has stored everything that `vector` covers, and is at `gc_watermark`.
    pub fn record_vector(&self, node: NodeId, vector: &VersionVector, gc_watermark: &GcWatermark) {
        for (dot, change) in self.lock_waiting().iter_mut() {
            if vector.covers(dot) || gc_watermark.has_closed(&dot.writer) {
                change.stored_on.insert(node);
            }
        }
        self.arrived.notify_waiters();
        let mut replicated = self.lock_replicated();
        for (writer, seq) in vector.iter() {
            replicated.vector.raise(*writer, *seq);
        }
    }

    /// Records that another node has the same digest as this one.
    pub fn record_matching_digest(&self, digest: &[u8]) {
        digest.clone_into(&mut self.lock_replicated().last_matching_digest);
    }

    /// Returns whether `digest` is the one that last matched another node's.
    pub fn is_last_matching_digest(&self, digest: &[u8]) -> bool {
        self.lock_replicated().last_matching_digest == digest
    }

    /// Returns the version vector of all changes known to be stored on another node.
    pub fn seen_elsewhere(&self) -> VersionVector {
        self.lock_replicated().vector.clone()
    }

    fn lock_replicated(&self) -> MutexGuard<'_, ReplicatedChanges> {
        self.replicated.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_waiting(&self) -> MutexGuard<'_, BTreeMap<Dot, AwaitedChange>> {
        // No update can panic halfway, so the map is consistent even if the lock is poisoned.
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that collects the receipts for the changes of one write.
#[derive(Debug)]
pub struct PendingReceipts {
    receipts: Arc<Receipts>,
    dots: BTreeSet<Dot>,
}

impl PendingReceipts {
    /// Returns whether there is no change to wait for.
    pub fn is_empty(&self) -> bool {
        self.dots.is_empty()
    }

    /// Returns the nodes that have confirmed all of the changes so far.
    pub fn nodes(&self) -> BTreeSet<NodeId> {
        let waiting = self.receipts.lock_waiting();
        // Start with the last change, whose receipt arrives last. If no node has confirmed it, the
        // other changes need no check.
        let mut sets = self.dots.iter().rev().filter_map(|dot| Some(&waiting.get(dot)?.stored_on));
        let mut confirmed_by = sets.next().cloned().unwrap_or_default();
        for nodes in sets {
            if confirmed_by.is_empty() {
                break;
            }
            confirmed_by.retain(|node| nodes.contains(node));
        }
        confirmed_by
    }

    /// Waits until the set of nodes that have confirmed all changes satisfies `is_enough`, or until
    /// the deadline. Returns those nodes.
    pub async fn wait_for_confirmations(
        &self,
        deadline: Instant,
        is_enough: impl Fn(&BTreeSet<NodeId>) -> bool,
    ) -> BTreeSet<NodeId> {
        loop {
            let mut notified = std::pin::pin!(self.receipts.arrived.notified());
            // Register before checking, so that no wakeup is lost in between.
            notified.as_mut().enable();
            let nodes = self.nodes();
            if is_enough(&nodes) || timeout_at(deadline, notified).await.is_err() {
                return nodes;
            }
        }
    }
}

impl Drop for PendingReceipts {
    fn drop(&mut self) {
        let mut waiting = self.receipts.lock_waiting();
        for dot in &self.dots {
            if let Some(change) = waiting.get_mut(dot) {
                change.waiter_count -= 1;
                if change.waiter_count == 0 {
                    waiting.remove(dot);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_crdt::Writer;

    use super::*;

    fn test_dot(seq: u64) -> Dot {
        Dot { writer: Writer { node: NodeId([1; 32]), incarnation: 1 }, seq }
    }

    #[test]
    fn node_counts_once_it_has_every_change_of_a_write() {
        let receipts = Arc::new(Receipts::default());
        let both = receipts.expect([test_dot(1), test_dot(2)].into());
        let one = receipts.expect([test_dot(2)].into());
        let [a, b] = [NodeId([2; 32]), NodeId([3; 32])];
        receipts.record(a, [test_dot(2)]);
        receipts.record(b, [test_dot(1), test_dot(2), test_dot(9)]);
        assert_eq!(both.nodes(), [b].into());
        assert_eq!(one.nodes(), [a, b].into());
        drop(both);
        assert_eq!(one.nodes(), [a, b].into());
        drop(one);
        assert!(receipts.lock_waiting().is_empty());
    }
}
