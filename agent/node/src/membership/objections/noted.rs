//! The table of recorded rejections, one per node.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_types::id::NodeId;
use tokio::time::Instant;

/// Maximum number of recorded rejections. More would add no information.
const OBJECTIONS_MAX: usize = 16;

/// How long a rejection must persist to be reported. By then an admission has propagated.
const COUNTS_AFTER: Duration = Duration::from_secs(10);

/// Why a node rejects this node's membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Grounds {
    /// This node's admission chain includes a node that had left or was removed before the
    /// rejecting node learned of the admission.
    AdmittedBy(NodeId),
    /// Each side removed the other before learning of its own removal.
    PutOutBoth {
        /// The node on which this node's removal was requested.
        by: NodeId,
    },
}

/// The rejections of this node's membership, by rejecting node.
#[derive(Debug, Default)]
pub(super) struct Noted(Mutex<BTreeMap<NodeId, Objection>>);

#[derive(Debug, Clone, Copy)]
struct Objection {
    grounds: Grounds,
    since: Instant,
    last: Instant,
    is_told: bool,
}

impl Objection {
    fn counts(&self) -> bool {
        self.last - self.since >= COUNTS_AFTER
    }
}

impl Noted {
    /// Records a rejection. Returns whether a new entry was added.
    pub(super) fn note(&self, by: NodeId, grounds: Grounds) -> bool {
        let now = Instant::now();
        let mut objections = self.lock();
        if let Some(objection) = objections.get_mut(&by) {
            (objection.grounds, objection.last) = (grounds, now);
            return false;
        }
        let has_room = objections.len() < OBJECTIONS_MAX;
        if has_room {
            let objection = Objection { grounds, since: now, last: now, is_told: false };
            objections.insert(by, objection);
        }
        has_room
    }

    /// Returns the nodes with reported rejections, grouped by reason.
    pub(super) fn standing(&self) -> BTreeMap<Grounds, Vec<NodeId>> {
        let mut standing: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (by, objection) in self.lock().iter().filter(|(_, objection)| objection.is_told) {
            standing.entry(objection.grounds).or_default().push(*by);
        }
        standing
    }

    /// Returns the nodes with a reported mutual removal.
    pub(super) fn put_out(&self) -> Vec<NodeId> {
        let objections = self.lock();
        let of_both = |o: &&Objection| o.is_told && matches!(o.grounds, Grounds::PutOutBoth { .. });
        objections.iter().filter(|(_, o)| of_both(o)).map(|(by, _)| *by).collect()
    }

    pub(super) fn is_known(&self, by: &NodeId) -> bool {
        self.lock().contains_key(by)
    }

    /// Returns the reason for a node's rejection.
    pub(super) fn grounds(&self, by: &NodeId) -> Option<Grounds> {
        self.lock().get(by).map(|objection| objection.grounds)
    }

    /// Returns the reason for a node's rejection, if it has been reported.
    pub(super) fn told(&self, by: &NodeId) -> Option<Grounds> {
        let objection = self.lock().get(by).copied();
        objection.filter(|objection| objection.is_told).map(|objection| objection.grounds)
    }

    pub(super) fn forget(&self, by: &NodeId) {
        self.lock().remove(by);
    }

    /// Marks a persistent, unreported rejection as reported and returns its reason.
    pub(super) fn news(&self, by: &NodeId) -> Option<Grounds> {
        let mut objections = self.lock();
        let objection = objections.get_mut(by).filter(|o| o.counts() && !o.is_told)?;
        objection.is_told = true;
        Some(objection.grounds)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, Objection>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const ADMITTED: Grounds = Grounds::AdmittedBy(NodeId([9; 32]));

    fn node(n: u8) -> NodeId {
        NodeId([n; 32])
    }

    /// An admission and the removal of its writer propagate independently, so one rejection may be
    /// transient.
    #[tokio::test(start_paused = true)]
    async fn what_is_said_once_does_not_count_and_what_stands_is_told_once() {
        let noted = Noted::default();
        assert!(noted.note(node(1), ADMITTED));
        sleep(COUNTS_AFTER).await;
        assert_eq!(noted.news(&node(1)), None);
        assert!(!noted.note(node(1), ADMITTED), "it is known already");
        assert!(noted.standing().is_empty());
        assert_eq!(noted.news(&node(1)), Some(ADMITTED));
        assert_eq!(noted.news(&node(1)), None);
        assert_eq!(noted.standing(), [(ADMITTED, vec![node(1)])].into());
    }

    #[test]
    fn however_many_object_only_so_many_are_kept() {
        let noted = Noted::default();
        let kept = (0..u8::MAX).filter(|n| noted.note(node(*n), ADMITTED)).count();
        assert_eq!((kept, noted.lock().len()), (OBJECTIONS_MAX, OBJECTIONS_MAX));
    }
}
