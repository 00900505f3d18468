//! Frees space by dropping a document's superseded changes and values. [`crate::quota`] decides
//! when.

use std::collections::BTreeMap;

use super::{Document, is_terminal};
use crate::register::TrackedChange;
use crate::{Change, Dot, Field, SignedChange, Stamp};

/// History that can be evicted to free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evictable {
    /// A fully superseded change.
    Whole(Stamp),
    /// The superseded values of a partly superseded change.
    Part(Stamp),
}

impl Evictable {
    pub(super) fn from_tracked_change(tracked: &TrackedChange) -> Option<Self> {
        let stamp = tracked.change.stamp();
        if tracked.is_superseded() {
            return Some(Self::Whole(stamp));
        }
        tracked.can_be_abridged().then_some(Self::Part(stamp))
    }
}

impl Document {
    /// Returns all history that can be evicted.
    pub(crate) fn evictable_history(&self) -> Vec<Evictable> {
        self.history.values().filter_map(Evictable::from_tracked_change).collect()
    }

    /// Evicts superseded changes, oldest first, always keeping the newest `keep`. A change is
    /// evicted if `can_evict` allows it, and it is older than `before_ms` or the document's
    /// changes exceed `bytes_max`. Returns the evicted changes.
    pub(crate) fn prune_history(
        &mut self,
        keep: usize,
        before_ms: u64,
        bytes_max: usize,
        can_evict: impl Fn(&Dot) -> bool,
    ) -> Vec<SignedChange> {
        let mut excess = self.superseded.len().saturating_sub(keep);
        let mut size = self.sizes.total();
        let mut evicted = Vec::new();
        for stamp in self.superseded.keys() {
            let Some(tracked) = self.history.get(stamp) else { continue };
            let is_within_limits = stamp.at.wall_ms() >= before_ms && size <= bytes_max;
            if excess == 0 || is_within_limits {
                break;
            }
            if can_evict(&tracked.change.dot) {
                excess -= 1;
                size -= tracked.sizes().total();
                evicted.push(tracked.change.clone());
            }
        }
        // The loop above only selects. Evict now, and report only what was evicted.
        evicted.retain(|change| self.evict_change(change.stamp(), change.dot));
        evicted
    }

    /// Evicts a fully superseded change. Returns `false` if there is no such change.
    pub(crate) fn evict_change(&mut self, stamp: Stamp, dot: Dot) -> bool {
        let Some(tracked) = self.history.get(&stamp) else { return false };
        if tracked.change.dot != dot || !tracked.is_superseded() {
            return false;
        }
        self.sizes -= tracked.sizes();
        self.history.remove(&stamp);
        self.superseded.remove(&stamp);
        true
    }

    /// Drops the superseded values from a partly superseded change. Returns the abridged change if
    /// any value was dropped.
    pub(crate) fn drop_superseded_values(
        &mut self,
        stamp: Stamp,
        dot: Dot,
    ) -> Option<SignedChange> {
        let tracked = self.history.get(&stamp)?;
        if tracked.change.dot != dot || !tracked.can_be_abridged() {
            return None;
        }
        let superseded = tracked.change.set.keys().filter(|field| !self.has_sibling(field, &dot));
        let abridged = tracked.change.without_values(&superseded.cloned().collect());
        self.update_history_entry(stamp, |tracked| tracked.replace_with_abridged(abridged.clone()));
        for field in abridged.touched_fields() {
            if let Some(register) = self.fields.get_mut(field) {
                register.replace_with_abridged(&abridged);
            }
        }
        if abridged.remove {
            self.removals.replace_with_abridged(&abridged);
            self.tombstones.replace_with_abridged(&abridged);
        }
        Some(abridged)
    }

    /// Returns how many live bytes `change` would free, assuming that it supersedes all changes to
    /// the fields that it touches.
    pub(crate) fn bytes_freed_by(&self, change: &Change) -> usize {
        let only_unset = change.unset.iter().filter(|field| !change.set.contains_key(*field));
        let mut overwritten: BTreeMap<Stamp, Vec<&Field>> = BTreeMap::new();
        for field in change.set.keys().chain(only_unset) {
            if !is_terminal(&change.path, field) {
                for sibling in self.siblings(field.as_str()) {
                    overwritten.entry(sibling.stamp()).or_default().push(field);
                }
            }
        }
        overwritten
            .iter()
            .filter_map(|(stamp, fields)| {
                Some(self.history.get(stamp)?.bytes_freed_by_overwriting(fields))
            })
            .sum()
    }
}
