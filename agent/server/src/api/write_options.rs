//! The options of a write to the settings.

use super::Sight;

/// How much of the document a write reverts. A revert may restore values that validation would
/// reject in a new write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Returns {
    /// Not a revert.
    No,
    /// One field is reverted, so an otherwise immutable field may change.
    OneField,
    /// The whole document is reverted, and may predate its section's schema.
    Whole,
}

/// The caller of a write, and how the write is validated.
#[derive(Clone, Copy)]
pub(super) struct WriteOptions<'a> {
    pub(super) sight: &'a Sight,
    /// How much of the document the write reverts.
    pub(super) returns: Returns,
    /// Whether all values are secrets.
    pub(super) all_secret: bool,
}

impl<'a> WriteOptions<'a> {
    /// Returns the options of an ordinary write.
    pub(super) fn new(sight: &'a Sight) -> Self {
        Self { sight, returns: Returns::No, all_secret: false }
    }

    /// Returns the options of a write that restores whole documents from history.
    pub(super) fn revert(sight: &'a Sight) -> Self {
        Self { returns: Returns::Whole, ..Self::new(sight) }
    }
}
