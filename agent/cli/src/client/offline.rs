//! The hooks through which commands read a backup without an agent.

use std::path::Path;

use peerage_api::cluster_backups::BackupContents;
use peerage_api::{ApiError, Outline};
use serde_json::Value;

/// Functions that read backup files. The caller supplies them, because the backup format is defined
/// in the agent crate, on which the CLI does not depend.
#[derive(Debug, Clone, Copy)]
pub struct Backups {
    /// Returns a summary of the backup at a path.
    pub look: fn(&Path) -> Result<BackupContents, ApiError>,
    /// Runs an API operation, given by its outline and its JSON fields, against the backup file at
    /// a path.
    pub ask: fn(&Path, Outline, Value) -> Result<Value, ApiError>,
}

/// A function that describes the secrets that a new cluster would not get from the backup at a path.
pub type ListMissingSecrets = fn(&Path) -> Result<Vec<String>, ApiError>;
