//! Restores a node's identity from its backup: `peerage restore --identity`.
//!
//! The backup becomes the data directory. To the other members this looks like a disk rollback: the
//! node writes under a new incarnation and syncs everything it missed from them, including its own
//! changes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_host::clock::{Clock, rfc3339};
use peerage_store::{self as store, ArchivedNodeData, DataDir, Folder};
use peerage_types::id::NodeId;

use super::NodeError;
use super::disk::{META_DATACENTER, META_RESTORED};
use crate::backup::Backup;

/// The host's previous identity and data, which a restore from a backup has replaced.
#[derive(Debug)]
pub struct IdentityRestore {
    /// The previous node id, if there was one.
    pub was: Option<NodeId>,
    /// Path of the archived previous data, if there was any.
    pub kept: Option<PathBuf>,
}

/// Replaces the data directory of a stopped agent with the backup, and archives the previous
/// contents. `who` is the user who requested it.
///
/// # Errors
/// [`NodeError`] if the backup has no identity, an agent is running on the directory, or the
/// directory belongs to a different node that is a member. Nothing has changed in that case, unless
/// the disk failed. The call can be retried.
pub fn restore_identity_offline(
    data_dir: &Path,
    backup: &Backup,
    who: &str,
) -> Result<IdentityRestore, NodeError> {
    let node = backup.file.key.as_ref().ok_or(NodeError::NoIdentity)?.node_id();
    let folder = Arc::new(Folder::open(data_dir)?);
    if let Ok(there) = store::Backup::read(data_dir)
        && there.format() != 0
        && there.node != Some(node)
        && there.image.meta.contains_key(META_DATACENTER)
    {
        let name = Backup::of(there, data_dir).map(|there| there.roster.datacenter_name.clone());
        return Err(NodeError::StillMember { name: name.unwrap_or_default() });
    }
    let made = backup.file.made.as_ref().map(|made| format!(" of {made}")).unwrap_or_default();
    let name = backup.roster.name_of(&node);
    let message = format!("{who} restored this host as {name} from its backup{made}");
    let beside = BTreeMap::from([(META_RESTORED.to_owned(), message.into_bytes())]);
    let at = rfc3339(Clock::start().now().wall_ms).replace(':', "");
    let aside = DataDir::restore_identity(&folder, &format!("before-{at}"), &backup.file, &beside)?;
    let (was, kept) = aside.map(|ArchivedNodeData { was, backup, .. }| (was, backup)).unzip();
    Ok(IdentityRestore { was: was.flatten(), kept })
}
