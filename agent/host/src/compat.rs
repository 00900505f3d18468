//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use peerage_types::links::Link;

use crate::config::{Config, ConfigEntry};
use crate::links::{LinksError, LinksHandle};

#[doc(hidden)]
impl Config {
    #[deprecated = "renamed to `entries`"]
    pub fn shown(&self) -> &[ConfigEntry] {
        self.entries()
    }

    #[deprecated = "renamed to `reload_message`"]
    pub fn told_of(&self, new: &Self) -> String {
        self.reload_message(new)
    }
}

#[doc(hidden)]
impl LinksHandle {
    #[deprecated = "renamed to `set`"]
    pub async fn take(&self, links: Option<Vec<Link>>) -> Result<(), LinksError> {
        self.set(links).await
    }
}
