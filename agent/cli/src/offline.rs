//! The hooks through which commands read a backup without an agent.

use std::path::Path;

use peerage_api::backup::BackupContents;
use peerage_api::{ApiError, Outline};
use serde_json::Value;

/// Functions that read backups. They are injected, because the backup format belongs to the agent
/// and the CLI knows only API responses.
#[derive(Debug, Clone, Copy)]
pub struct Backups {
    /// Returns a summary of the backup at a path.
    pub look: fn(&Path) -> Result<BackupContents, ApiError>,
    /// Runs an API operation with these fields against the backup at a path.
    pub ask: fn(&Path, Outline, Value) -> Result<Value, ApiError>,
}
