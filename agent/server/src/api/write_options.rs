//! The options of a write to the settings.

use super::Sight;

/// Whether a document becomes again what it was. Then it may also be what no new write may make it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Returns {
    /// It does not.
    No,
    /// One of its fields does, so a field may change that stays as it is otherwise.
    OneField,
    /// All of it does, and it may be older than its section.
    Whole,
}

/// Who asks for a write, and how it is validated.
#[derive(Clone, Copy)]
pub(super) struct WriteOptions<'a> {
    pub(super) sight: &'a Sight,
    /// Whether the document becomes again what it was.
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
