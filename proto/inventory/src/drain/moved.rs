//! The guests that a drain has migrated away.
//!
//! Each guest is recorded in a field of `@maintenance/NODE`, so that the resume can bring it back.

use peerage_crdt::{Edit, Path, Replica};
use peerage_types::id::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::guest::GuestKey;
use crate::labels::{Maintenance, guest_hash, set_field_edit};

/// A guest that a drain has migrated, or was about to. Older versions do not mistake this record
/// for the record of a stopped guest, because its fields differ.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedGuest {
    /// The guest's key.
    pub moved: GuestKey,
    /// The guest's name.
    pub name: String,
    /// The node that it was sent to.
    pub to: NodeId,
}

impl MovedGuest {
    /// Returns the moved guests of a node's current maintenance.
    pub fn all(replica: &Replica, node: &NodeId) -> Vec<Self> {
        let path = Maintenance::record_path_for_node(node);
        let Some(document) = replica.document(&path) else { return Vec::new() };
        // The document's other fields have different shapes, and fail to deserialize.
        document.fields().filter_map(|(_, value, _)| Self::deserialize(value).ok()).collect()
    }

    /// Returns the edit that records this guest. The edit is written before the migration begins.
    pub fn edit(&self, node: &NodeId) -> (Path, Edit) {
        let field = format!("moved-{:016x}", guest_hash(self.moved.engine, &self.moved.key));
        (Maintenance::record_path_for_node(node), set_field_edit(&field, json!(self)))
    }
}
