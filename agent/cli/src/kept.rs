//! How commands read a backup without an agent.

use std::path::Path;

use peerage_api::backup::BackupContents;
use peerage_api::{ApiError, Outline};
use serde_json::Value;

/// How backups are read. A command knows only the answers; what a backup is made of is the agent's.
#[derive(Debug, Clone, Copy)]
pub struct Backups {
    /// Tells what the backup at a path holds.
    pub look: fn(&Path) -> Result<BackupContents, ApiError>,
    /// Asks it for an operation with these fields, as an agent is asked.
    pub ask: fn(&Path, Outline, Value) -> Result<Value, ApiError>,
}
