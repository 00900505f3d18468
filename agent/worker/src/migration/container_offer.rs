//! The first message of a container's migration.

use peerage_guest::vm::MigrationId;
use peerage_vm::container::{ContainerSpec, SavedSnapshot};
use serde::{Deserialize, Serialize};

/// The source's description of a container. The target trusts none of it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct ContainerOffer {
    /// The ID of the migration.
    pub(super) id: MigrationId,
    /// The format of the specs.
    pub(super) format: u32,
    pub(super) spec: ContainerSpec,
    /// The files of each follow in this order, before the container's own.
    pub(super) snapshots: Vec<SavedSnapshot>,
    pub(super) current_snapshot: Option<String>,
    /// The storage that the user has chosen.
    pub(super) storage: Option<String>,
    /// The space that the container's own files take.
    pub(super) used_bytes: u64,
    pub(super) is_running: bool,
    /// Whether the source can send the container's own files as changes to a replica.
    #[serde(default)]
    pub(super) has_replica: bool,
}
