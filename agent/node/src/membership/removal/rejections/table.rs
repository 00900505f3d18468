//! The table of recorded rejections, one per node.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_types::id::NodeId;
use tokio::time::Instant;

/// Maximum number of recorded rejections. More would add no information.
const REJECTIONS_MAX: usize = 16;

/// How long a rejection must persist before it is reported. The delay gives a recent admission time
/// to reach the rejecting node.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// Why a node rejects this node's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MembershipRejectionReason {
    /// This node was admitted, directly or indirectly, by the given node. That node had left or was
    /// removed before the rejecting node learned of the admission.
    AdmittedBy(NodeId),
    /// Each side removed the other before learning of its own removal.
    MutualRemoval {
        /// The node on which this node's removal was requested.
        by: NodeId,
    },
}

/// The rejections of this node's membership, by rejecting node.
#[derive(Debug, Default)]
pub(super) struct RejectionTable(Mutex<BTreeMap<NodeId, RejectionEntry>>);

#[derive(Debug, Clone, Copy)]
struct RejectionEntry {
    reason: MembershipRejectionReason,
    first_seen: Instant,
    last_seen: Instant,
    is_reported: bool,
}

impl RejectionEntry {
    fn is_persistent(&self) -> bool {
        self.last_seen - self.first_seen >= REPORT_AFTER
    }
}

impl RejectionTable {
    /// Records a rejection. Returns whether a new entry was added.
    pub(super) fn record_rejection(&self, by: NodeId, reason: MembershipRejectionReason) -> bool {
        let now = Instant::now();
        let mut entries = self.lock();
        if let Some(entry) = entries.get_mut(&by) {
            entry.reason = reason;
            entry.last_seen = now;
            return false;
        }
        let has_capacity = entries.len() < REJECTIONS_MAX;
        if has_capacity {
            let entry =
                RejectionEntry { reason, first_seen: now, last_seen: now, is_reported: false };
            entries.insert(by, entry);
        }
        has_capacity
    }

    pub(super) fn reported_rejections(&self) -> BTreeMap<MembershipRejectionReason, Vec<NodeId>> {
        let mut by_reason: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (by, entry) in self.lock().iter().filter(|(_, entry)| entry.is_reported) {
            by_reason.entry(entry.reason).or_default().push(*by);
        }
        by_reason
    }

    /// Returns the nodes that were removed here and are reported to have removed this node in turn.
    pub(super) fn mutually_removed_nodes(&self) -> Vec<NodeId> {
        let entries = self.lock();
        let mutual = entries.iter().filter(|(_, entry)| {
            entry.is_reported
                && matches!(entry.reason, MembershipRejectionReason::MutualRemoval { .. })
        });
        mutual.map(|(by, _)| *by).collect()
    }

    pub(super) fn contains(&self, by: &NodeId) -> bool {
        self.lock().contains_key(by)
    }

    pub(super) fn reason(&self, by: &NodeId) -> Option<MembershipRejectionReason> {
        self.lock().get(by).map(|entry| entry.reason)
    }

    /// Returns the reason for a node's rejection, if it has been reported.
    pub(super) fn reported_reason(&self, by: &NodeId) -> Option<MembershipRejectionReason> {
        let entry = self.lock().get(by).copied();
        entry.filter(|entry| entry.is_reported).map(|entry| entry.reason)
    }

    pub(super) fn remove(&self, by: &NodeId) {
        self.lock().remove(by);
    }

    /// Marks a persistent, unreported rejection as reported and returns its reason.
    pub(super) fn mark_reported_if_persistent(
        &self,
        by: &NodeId,
    ) -> Option<MembershipRejectionReason> {
        let mut entries = self.lock();
        let entry =
            entries.get_mut(by).filter(|entry| entry.is_persistent() && !entry.is_reported)?;
        entry.is_reported = true;
        Some(entry.reason)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, RejectionEntry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const ADMITTED: MembershipRejectionReason =
        MembershipRejectionReason::AdmittedBy(NodeId([9; 32]));

    fn test_node_id(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    /// A single rejection can be transient, because the admission of a node and the removal of the
    /// member that admitted it propagate independently.
    #[tokio::test(start_paused = true)]
    async fn only_persistent_rejections_are_reported_once() {
        let table = RejectionTable::default();
        assert!(table.record_rejection(test_node_id(1), ADMITTED));
        sleep(REPORT_AFTER).await;
        assert_eq!(table.mark_reported_if_persistent(&test_node_id(1)), None);
        assert!(!table.record_rejection(test_node_id(1), ADMITTED), "it is known already");
        assert!(table.reported_rejections().is_empty());
        assert_eq!(table.mark_reported_if_persistent(&test_node_id(1)), Some(ADMITTED));
        assert_eq!(table.mark_reported_if_persistent(&test_node_id(1)), None);
        assert_eq!(table.reported_rejections(), [(ADMITTED, vec![test_node_id(1)])].into());
    }

    #[test]
    fn table_size_is_bounded() {
        let table = RejectionTable::default();
        let kept =
            (0..u8::MAX).filter(|n| table.record_rejection(test_node_id(*n), ADMITTED)).count();
        assert_eq!((kept, table.lock().len()), (REJECTIONS_MAX, REJECTIONS_MAX));
    }
}
