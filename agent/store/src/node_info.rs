//! The file `node.about`, which records the node that the data directory belongs to.
//!
//! The journal holds the same information. If the key or the journal is lost, this file still
//! identifies the node, and its commit count reveals a truncated journal.

use std::path::Path;

use peerage_base::atomic_file::Replacement;
use peerage_types::id::{DataCenterId, NodeId};

use super::StoreError;
use super::files;
use super::header::FORMAT;

/// The file name in the data directory.
pub(super) const NAME: &str = "node.about";

/// The temporary file name used for atomic replacement.
pub(super) const TEMP_NAME: &str = "node.about.new";

/// A node's name and cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Label {
    /// The node's display name.
    pub name: String,
    /// A number that increases with each start of the agent.
    pub boot: u64,
    /// The id and name of the node's cluster.
    pub datacenter: Option<(DataCenterId, String)>,
}

impl Label {
    /// Returns whether `other` has the same node name and cluster. The `boot` field is ignored.
    pub fn has_same_names(&self, other: &Self) -> bool {
        self.name == other.name && self.datacenter == other.datacenter
    }
}

/// The contents of `node.about`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeInfoFile {
    /// The node.
    pub node: NodeId,
    /// The journal's commit count when this file was written. A journal with fewer commits has been
    /// truncated.
    pub commit: u64,
    /// The node's name and cluster.
    pub label: Label,
}

impl NodeInfoFile {
    /// Reads the file from the data directory. A missing or damaged file is not an error.
    pub(super) fn read(folder: &Path) -> Result<NodeInfoState, StoreError> {
        let path = folder.join(NAME);
        let bytes = files::read_small_file(&path).map_err(StoreError::at("read", &path))?;
        Ok(match bytes {
            None => NodeInfoState::Missing,
            Some(bytes) => {
                Self::parse(&bytes).map_or(NodeInfoState::Damaged, NodeInfoState::Intact)
            }
        })
    }

    /// Replaces the file atomically.
    pub(super) fn write(&self, folder: &Path) -> Result<(), StoreError> {
        let path = folder.join(NAME);
        Replacement::new(&path)
            .temp_path(folder.join(TEMP_NAME))
            .write(self.to_text().as_bytes())
            .map_err(StoreError::at("write", &path))
    }

    fn to_text(&self) -> String {
        let Label { name, boot, datacenter } = &self.label;
        let mut text = format!("peerage data folder, format {FORMAT}\nnode {}\n", self.node);
        text += &format!("name {name}\nboot {boot}\ncommit {}\n", self.commit);
        if let Some((id, name)) = datacenter {
            text += &format!("datacenter {id} {name}\n");
        }
        files::with_checksum(NAME, &text)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = files::verify_checksum(NAME, bytes)?;
        let field =
            |word: &str| text.lines().find_map(|line| line.strip_prefix(word)?.strip_prefix(' '));
        let datacenter = match field("datacenter") {
            None => None,
            Some(id_and_name) => {
                let (id, name) = id_and_name.split_once(' ')?;
                Some((id.parse().ok()?, name.to_owned()))
            }
        };
        Some(Self {
            node: field("node")?.parse().ok()?,
            commit: field("commit")?.parse().ok()?,
            label: Label {
                name: field("name")?.to_owned(),
                boot: field("boot")?.parse().ok()?,
                datacenter,
            },
        })
    }
}

/// The result of reading `node.about`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NodeInfoState {
    Missing,
    Damaged,
    Intact(NodeInfoFile),
}

impl NodeInfoState {
    pub(super) fn node_id(&self) -> Option<NodeId> {
        match self {
            Self::Intact(file) => Some(file.node),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_info_round_trips() {
        let dir = tempfile::tempdir().unwrap();
        for datacenter in [None, Some((DataCenterId([3; 16]), "North of 5".to_owned()))] {
            let label = Label { name: "pve-1".into(), boot: 1_700_000_000, datacenter };
            let about = NodeInfoFile { node: NodeId([9; 32]), commit: 41, label };
            about.write(dir.path()).unwrap();
            assert_eq!(NodeInfoFile::read(dir.path()).unwrap(), NodeInfoState::Intact(about));
        }
        std::fs::write(dir.path().join(NAME), "half").unwrap();
        assert_eq!(NodeInfoFile::read(dir.path()).unwrap(), NodeInfoState::Damaged);
    }
}
