//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use crate::{Backups, Client};

#[doc(hidden)]
impl Client {
    #[deprecated = "renamed to `with_backups`"]
    #[must_use]
    pub fn reading(self, backups: Backups) -> Self {
        self.with_backups(backups)
    }
}
