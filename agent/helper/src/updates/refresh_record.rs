//! The outcome of the last refresh of the package lists.
//!
//! File times cannot show it: they also advance when only some repositories could be read.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use peerage_base::atomic_file::Replacement;
use serde::{Deserialize, Serialize};

use crate::FILE;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct RefreshRecord {
    /// When the lists were last known to be complete, in milliseconds since 1970.
    pub(super) complete_ms: Option<u64>,
    /// Why the last refresh failed.
    pub(super) error: Option<String>,
}

/// Returns the record's file for the helper with this allowlist. It outlasts a reboot.
pub(crate) fn refresh_record_path(config: &Path, state_dir: &Path) -> PathBuf {
    let is_default = config == Path::new(FILE);
    if is_default { Path::new("/var/lib/peerage-updates") } else { state_dir }.join("refresh.json")
}

impl RefreshRecord {
    pub(super) fn load(file: &Path) -> Self {
        fs::read(file)
            .ok()
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    pub(super) fn save(&self, file: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(file.parent().unwrap_or(file))?;
        Replacement::new(file).mode(0o600).write(&serde_json::to_vec(self)?)
    }

    /// Returns the time of the last complete refresh, given when the lists last changed.
    pub(super) fn refreshed_ms(&self, lists_ms: Option<u64>) -> Option<u64> {
        match self.error {
            Some(_) => self.complete_ms,
            None => lists_ms.map(|time_ms| time_ms.max(self.complete_ms.unwrap_or_default())),
        }
    }
}
