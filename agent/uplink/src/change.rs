//! A move of the host's configuration between a card and a bridge, in either direction.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::UplinkError;
use crate::command::Step;
use crate::files::{self, FileChange, PRIVATE};
use crate::snapshot::Snapshot;

/// The [`Change`] that made the bridge. Later releases must be able to read it.
pub(crate) const RECORD: &str = "/var/lib/peerage-uplink/bridge.json";

/// Copies of the files as they were before the bridge, and as setup wrote them.
pub(crate) const ORIGINAL_DIR: &str = "/var/lib/peerage-uplink/original";
pub(crate) const WRITTEN_DIR: &str = "/var/lib/peerage-uplink/written";

/// An interface that can hold the host's addresses, and the commands that make it do so.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Side {
    pub(crate) interface: String,
    /// Runs after the files for this side are written.
    pub(crate) start: Vec<Step>,
    /// Runs before they are replaced. It must cope with a start that got only part of the way.
    pub(crate) stop: Vec<Step>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) manager: String,
    pub(crate) card: String,
    pub(crate) files: Vec<FileChange>,
    pub(crate) old: Side,
    pub(crate) new: Side,
    /// Derives the manager's own files from `files`. It works before the manager has started.
    pub(crate) generate: Option<Step>,
    /// Whether the manager derives autoconfigured IPv6 addresses from the name of the interface.
    pub(crate) is_slaac_by_name: bool,
}

impl Change {
    pub(crate) fn reversed(&self) -> Self {
        Self {
            files: self.files.iter().rev().map(FileChange::reversed).collect(),
            old: self.new.clone(),
            new: self.old.clone(),
            ..self.clone()
        }
    }

    pub(crate) fn configuration_files(&self) -> impl Iterator<Item = &FileChange> {
        self.files.iter().filter(|file| !file.is_state)
    }

    /// Returns the record of this change and the copies of its files. They are written and rolled
    /// back with the configuration, so they exist exactly as long as the bridge does.
    pub(crate) fn record_files(&self) -> Result<Vec<FileChange>, UplinkError> {
        let mut contents = vec![(PathBuf::from(RECORD), Some(files::to_json(RECORD, self)?))];
        for file in self.configuration_files() {
            contents.push((copy_path(ORIGINAL_DIR, &file.path), file.before.clone()));
            contents.push((copy_path(WRITTEN_DIR, &file.path), file.after.clone()));
        }
        contents
            .into_iter()
            .map(|(path, text)| Ok(FileChange::new(path, text, PRIVATE)?.into_state()))
            .collect()
    }
}

pub(crate) fn copy_path(dir: &str, path: &Path) -> PathBuf {
    Path::new(dir).join(path.strip_prefix("/").unwrap_or(path))
}

/// A change, with what must be observed after it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Transaction {
    pub(crate) change: Change,
    /// The state that a rollback restores.
    pub(crate) before: Snapshot,
    pub(crate) expected: Snapshot,
    /// The gateways and members that answered before.
    pub(crate) peers: BTreeSet<IpAddr>,
}

pub(crate) fn join(items: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(", ")
}
