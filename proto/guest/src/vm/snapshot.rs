//! The snapshots of a guest, for every engine that has them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::error::{VmError, VmErrorKind};
use super::names::SnapshotName;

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
    /// Deletes this snapshot.
    Remove(String),
}

impl SnapshotChange {
    /// Returns the name of the snapshot.
    pub fn name(&self) -> &str {
        match self {
            Self::Add { name, .. } => name.as_str(),
            Self::Rollback(name) | Self::Remove(name) => name,
        }
    }
}

impl SnapshotList {
    /// Returns the snapshot with this name.
    pub fn find(&self, name: &str) -> Option<&Snapshot> {
        self.snapshots.iter().find(|it| it.name == name)
    }

    /// Checks a change against the list.
    ///
    /// # Errors
    /// Why it is not possible.
    pub fn check(&self, change: &SnapshotChange) -> Result<(), VmError> {
        let name = format!("{:.80}", change.name());
        let obstacle = match (change, self.find(change.name())) {
            (SnapshotChange::Add { .. }, Some(_)) => {
                return Err(VmErrorKind::Exists
                    .error(format!("the snapshot {name} already exists: choose another name")));
            }
            (SnapshotChange::Add { description, memory, .. }, None) => {
                let is_special = |it: char| it.is_control() || "\u{fffe}\u{ffff}".contains(it);
                if description.len() > DESCRIPTION_BYTES_MAX || description.contains(is_special) {
                    return Err(VmErrorKind::Invalid.error(format!(
                        "the description must be one line of at most {DESCRIPTION_BYTES_MAX} bytes"
                    )));
                }
                self.unavailable.as_ref().or(self.memory_unavailable.as_ref().filter(|_| *memory))
            }
            (_, None) => {
                return Err(VmErrorKind::NotFound.error(format!(
                    "the guest has no snapshot {name:?}: see `peerage guest snapshot list`"
                )));
            }
            (SnapshotChange::Rollback(_), Some(snapshot)) => snapshot.problem.as_ref(),
            (SnapshotChange::Remove(_), Some(_)) => None,
        };
        obstacle.map_or(Ok(()), |why| Err(VmErrorKind::Refused.error(why)))
    }

    /// Returns each snapshot with its depth in the tree: after its parent, and older siblings first.
    pub fn tree(&self) -> Vec<(usize, &Snapshot)> {
        let mut rest = Vec::from_iter(&self.snapshots);
        rest.sort_by_key(|it| (it.time_ms, &it.name));
        let mut rows = Vec::new();
        let mut path = Vec::<&String>::new();
        while !rest.is_empty() {
            let next = match path.last() {
                Some(parent) => rest.iter().position(|it| it.parent.as_ref() == Some(parent)),
                // A hand-edited configuration can have a cycle, or lack a parent.
                None => rest.iter().position(|it| it.parent.is_none()).or(Some(0)),
            };
            match next.map(|at| rest.remove(at)) {
                Some(snapshot) => {
                    rows.push((path.len(), snapshot));
                    path.push(&snapshot.name);
                }
                None => _ = path.pop(),
            }
        }
        rows
    }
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
            parent: Some(parent.to_owned()).filter(|it| !it.is_empty()),
            ..Snapshot::default()
        });
        let list = SnapshotList { snapshots: snapshots.into(), ..SnapshotList::default() };
        let rows = list.tree().into_iter().map(|(depth, it)| format!("{depth}{}", it.name));
        assert_eq!(String::from_iter(rows), "0a1b2d1c0e0f1g");
    }
}
