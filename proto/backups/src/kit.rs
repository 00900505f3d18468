//! The recovery kit: the page with which a user reaches the backups after the loss of all hosts.
//!
//! The cluster stores only which repositories a saved kit opens.

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use serde::{Deserialize, Serialize};

const PATH: &str = "@backup/kit";
const FIELD: &str = "saved";

/// The kit that a user has saved last.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedKit {
    /// The IDs of the storages in it.
    pub storages: Vec<String>,
}

impl SavedKit {
    /// Returns whether a user has saved a kit that opens this storage as it is now.
    pub fn opens(replica: &Replica, storage: &str) -> bool {
        let document = replica.document(&system_record::path(PATH));
        let saved = document.and_then(|document| system_record::read::<Self>(document, FIELD));
        saved.is_some_and(|saved| saved.storages.iter().any(|id| id == storage))
    }

    /// Returns the edit that stores it.
    pub fn edit(&self) -> (Path, Edit) {
        system_record::set(system_record::path(PATH), FIELD, self)
    }
}
