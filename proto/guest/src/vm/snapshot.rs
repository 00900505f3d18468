//! The snapshots of a guest, for every engine that has them.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::{VmError, VmErrorKind};
use super::names::SnapshotName;

/// Maximum number of snapshots of a VM. Each has a file in its host's state directory.
pub const SNAPSHOTS_MAX: usize = 100;

/// Maximum length of a description, in bytes.
const DESCRIPTION_BYTES_MAX: usize = 1024;

/// A snapshot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GuestSnapshot")]
pub struct Snapshot {
    /// Its name.
    pub name: String,
    /// The snapshot that it descends from.
    pub parent: Option<String>,
    /// Its description.
    pub description: String,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Whether it includes the memory.
    pub memory: bool,
    /// Why peerage cannot roll back to it.
    pub problem: Option<String>,
}

/// The snapshots of a guest, and which kinds can be taken now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotList {
    /// The snapshots.
    pub snapshots: Vec<Snapshot>,
    /// The snapshot that the guest's current state descends from, if the engine knows that.
    pub current: Option<String>,
    /// Why no snapshot can be taken.
    pub unavailable: Option<String>,
    /// Why a snapshot cannot include the memory.
    pub memory_unavailable: Option<String>,
    /// The later snapshots that a rollback would destroy, by the snapshot to which it returns. That
    /// happens on ZFS, and includes the snapshots of other programs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub destroyed_by_rollback: BTreeMap<String, Vec<String>>,
}

/// A change to the snapshots of a guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotChange {
    /// Takes a snapshot.
    Add {
        /// Its name.
        name: SnapshotName,
        /// Its description.
        description: String,
        /// Whether it includes the memory.
        memory: bool,
    },
    /// Discards the current state for that of this snapshot. The guest then runs if the snapshot
    /// includes the memory, or if it ran before.
    Rollback(String),
    /// Like `Rollback`, and allows the storage to destroy these later snapshots.
    DestructiveRollback(String, Vec<String>),
    /// Deletes this snapshot.
    Remove(String),
}

impl SnapshotChange {
    /// Returns whether it discards the current state.
    pub fn is_rollback(&self) -> bool {
        matches!(self, Self::Rollback(_) | Self::DestructiveRollback(..))
    }

    /// Returns the name of the snapshot.
    pub fn name(&self) -> &str {
        match self {
            Self::Add { name, .. } => name.as_str(),
            Self::Rollback(name) | Self::DestructiveRollback(name, _) | Self::Remove(name) => name,
        }
    }
}

impl SnapshotList {
    /// Returns the snapshot with this name.
    pub fn find(&self, name: &str) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.name == name)
    }

    /// Checks a change against the list.
    ///
    /// # Errors
    /// The name is taken or unknown, the description is invalid, or the list has a reason to
    /// refuse the change.
    pub fn check(&self, change: &SnapshotChange) -> Result<(), VmError> {
        match change {
            SnapshotChange::Add { name, description, memory } => {
                self.check_name_is_free(name)?;
                check_description(description)?;
                refuse_if_some(self.unavailable.as_deref())?;
                if *memory {
                    refuse_if_some(self.memory_unavailable.as_deref())?;
                }
            }
            SnapshotChange::Rollback(name) | SnapshotChange::DestructiveRollback(name, _) => {
                let snapshot = self.require(name)?;
                refuse_if_some(snapshot.problem.as_deref())?;
            }
            SnapshotChange::Remove(name) => {
                self.require(name)?;
            }
        }
        Ok(())
    }

    fn check_name_is_free(&self, name: &SnapshotName) -> Result<(), VmError> {
        if self.find(name.as_str()).is_some() {
            let message = format!("the snapshot {name} already exists: choose another name");
            return Err(VmErrorKind::Exists.error(message));
        }
        Ok(())
    }

    /// Returns the snapshot with this name, or an error that quotes the start of the name.
    fn require(&self, name: &str) -> Result<&Snapshot, VmError> {
        if let Some(snapshot) = self.find(name) {
            return Ok(snapshot);
        }
        let name = format!("{name:.80}");
        let message =
            format!("the guest has no snapshot {name:?}: see `peerage guest snapshot list`");
        Err(VmErrorKind::NotFound.error(message))
    }

    /// Returns each snapshot with its depth in the tree. The order is depth-first: a snapshot comes
    /// after its parent, and older siblings come first.
    pub fn tree(&self) -> Vec<(usize, &Snapshot)> {
        let mut unvisited: Vec<&Snapshot> = self.snapshots.iter().collect();
        unvisited.sort_by_key(|snapshot| (snapshot.time_ms, &snapshot.name));

        let mut rows = Vec::new();
        let mut ancestors: Vec<&str> = Vec::new();
        while !unvisited.is_empty() {
            // While `ancestors` is empty, the parent is `None`, and so this finds a root.
            let parent = ancestors.last().copied();
            let child_index = unvisited.iter().position(|child| child.parent.as_deref() == parent);
            if child_index.is_none() && parent.is_some() {
                // This parent has no more children, so go back up one level.
                ancestors.pop();
                continue;
            }

            // A hand-edited configuration can have a cycle or lack a parent, and so leave no root.
            // The oldest remaining snapshot then serves as a root.
            let snapshot = unvisited.remove(child_index.unwrap_or(0));
            rows.push((ancestors.len(), snapshot));
            ancestors.push(&snapshot.name);
        }
        rows
    }
}

fn refuse_if_some(reason: Option<&str>) -> Result<(), VmError> {
    match reason {
        Some(why) => Err(VmErrorKind::Refused.error(why)),
        None => Ok(()),
    }
}

/// Rejects a description that is too long, or has a control character, U+FFFE or U+FFFF.
fn check_description(description: &str) -> Result<(), VmError> {
    let has_forbidden =
        description.contains(|c: char| c.is_control() || "\u{fffe}\u{ffff}".contains(c));
    if description.len() > DESCRIPTION_BYTES_MAX || has_forbidden {
        let message =
            format!("the description must be one line of at most {DESCRIPTION_BYTES_MAX} bytes");
        return Err(VmErrorKind::Invalid.error(message));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tree_has_every_snapshot_once_despite_cycles_and_missing_parents() {
        let links =
            [("a", ""), ("b", "a"), ("c", "a"), ("d", "b"), ("e", "gone"), ("f", "g"), ("g", "f")];
        let snapshots = links.map(|(name, parent)| Snapshot {
            name: name.to_owned(),
            parent: if parent.is_empty() { None } else { Some(parent.to_owned()) },
            ..Snapshot::default()
        });
        let list = SnapshotList { snapshots: snapshots.into(), ..SnapshotList::default() };
        let rows =
            list.tree().into_iter().map(|(depth, snapshot)| format!("{depth}{}", snapshot.name));
        assert_eq!(rows.collect::<String>(), "0a1b2d1c0e0f1g");
    }
}
