//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::net::IpAddr;
use std::path::PathBuf;

use peerage_model::guests::Source;

use crate::{EngineSite, Neighbours};

#[doc(hidden)]
impl EngineSite {
    #[deprecated = "renamed to `configured`"]
    pub fn at(source: Source, place: PathBuf) -> Self {
        Self::configured(source, place)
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
