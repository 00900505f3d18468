//! The names that volumes get in a takeover.
//!
//! A volume has 26 [possible names](Volume::alternatives), which form *series* of two. A restore in
//! place alternates within a series, and a takeover moves the VM to the next. So no later operation
//! brings back a name that the definition on a former host has.

use crate::spec::{VmSpec, Volume};

const NAMES_PER_SERIES: usize = 2;
const LAST_SERIES: usize = 12;

impl Volume {
    /// Returns the names of this volume, from the first of a series on.
    pub fn names_from_series(&self, series: usize) -> impl Iterator<Item = Self> {
        self.alternatives().skip(series * NAMES_PER_SERIES)
    }

    /// Returns this volume under the first name of a series.
    #[must_use]
    pub fn in_name_series(&self, series: usize) -> Self {
        self.names_from_series(series).next().unwrap_or_else(|| self.clone())
    }

    fn name_series(&self) -> usize {
        let name = self.id().name;
        let stem = name.split('.').next().unwrap_or_default();
        match stem.as_bytes() {
            [.., b'0'..=b'9', letter @ b'b'..=b'z'] if stem.contains("disk") => {
                usize::from(letter - b'a') / NAMES_PER_SERIES
            }
            _ => 0,
        }
    }
}

impl VmSpec {
    /// Returns the series in which its new volumes are named.
    pub fn name_series(&self) -> usize {
        self.disks.iter().map(|disk| disk.chain.volume.name_series()).max().unwrap_or(0)
    }

    /// Returns the series after a takeover. It wraps around, but never to the first.
    pub fn next_name_series(&self) -> usize {
        self.name_series() % LAST_SERIES + 1
    }
}
