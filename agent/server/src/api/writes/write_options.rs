//! The options of a write to the settings.

use crate::api::VisibilityFilter;

/// How much of the document a write reverts. A revert may restore values that validation would
/// reject in a new write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevertScope {
    /// Not a revert.
    None,
    /// One field is reverted, so an otherwise immutable field may change.
    OneField,
    /// The whole document is restored to an earlier state. That state can predate the current
    /// schema, so schema violations are tolerated.
    Whole,
}

/// The caller of a write, and how the write is validated.
#[derive(Clone, Copy)]
pub(crate) struct WriteOptions<'a> {
    pub(crate) visibility: &'a VisibilityFilter,
    /// How much of the document the write reverts.
    pub(crate) revert: RevertScope,
    /// Whether all values are secrets.
    pub(crate) all_secret: bool,
    /// Whether the result is only shown, and not stored.
    pub(crate) dry_run: bool,
}

impl<'a> WriteOptions<'a> {
    /// Returns the options of an ordinary write.
    pub(crate) fn new(visibility: &'a VisibilityFilter) -> Self {
        Self { visibility, revert: RevertScope::None, all_secret: false, dry_run: false }
    }

    /// Returns the options of a write that restores whole documents from history.
    pub(crate) fn for_revert(visibility: &'a VisibilityFilter) -> Self {
        Self { revert: RevertScope::Whole, ..Self::new(visibility) }
    }
}
