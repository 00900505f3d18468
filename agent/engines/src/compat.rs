//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::net::IpAddr;
use std::path::PathBuf;

use peerage_model::guests::Source;

use crate::{EngineSite, Neighbours};

#[doc(hidden)]
impl EngineSite {
    #[deprecated = "renamed to `at_configured_path`"]
    pub fn at(source: Source, location: PathBuf) -> Self {
        Self::at_configured_path(source, location)
    }

    #[deprecated = "renamed to `detect`"]
    pub fn usual(source: Source) -> Option<Self> {
        Self::detect(source)
    }
}

#[doc(hidden)]
impl Neighbours {
    #[deprecated = "renamed to `addresses_of`"]
    pub fn behind(&self, macs: &[String]) -> Vec<IpAddr> {
        self.addresses_of(macs)
    }
}
