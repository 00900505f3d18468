//! Storage accounting by category: live, tombstone and history.

/// The storage category of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// The change provides a field's current value, or a conflicting one.
    Live,
    /// The change only deletes a field or the document.
    Tombstone,
    /// The change is fully superseded.
    History,
}

/// Encoded sizes of changes in bytes, by category.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sizes {
    /// Changes with a current or conflicting value.
    pub live: usize,
    /// Tombstones: changes that only delete a field or a document.
    pub markers: usize,
    /// Fully superseded changes, plus the superseded values that could be dropped from other
    /// changes.
    pub history: usize,
}

impl std::ops::AddAssign for Sizes {
    fn add_assign(&mut self, other: Self) {
        self.live += other.live;
        self.markers += other.markers;
        self.history += other.history;
    }
}

impl std::ops::SubAssign for Sizes {
    fn sub_assign(&mut self, other: Self) {
        self.live -= other.live;
        self.markers -= other.markers;
        self.history -= other.history;
    }
}

impl Sizes {
    /// Returns the sum of all categories.
    pub fn total(&self) -> usize {
        self.live + self.markers + self.history
    }

    pub(super) fn category_mut(&mut self, role: Role) -> &mut usize {
        match role {
            Role::Live => &mut self.live,
            Role::Tombstone => &mut self.markers,
            Role::History => &mut self.history,
        }
    }
}
