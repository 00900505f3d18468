//! Restores a node's identity from its backup: `peerage restore --identity`.
//!
//! The backup becomes the data directory. To the other members this looks like a disk rollback: the
//! node writes under a new incarnation and syncs everything it missed from them, including its own
//! changes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_host::clock::Clock;
use peerage_store::{self as store, DataDir, Folder};
use peerage_types::id::NodeId;

use super::NodeError;
use super::archive::dated_archive_name;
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
    check_not_another_member(data_dir, node)?;

    // The next start publishes this message as an event.
    let made = backup.file.made.as_ref().map(|made| format!(" of {made}")).unwrap_or_default();
    let name = backup.roster.name_of(&node);
    let message = format!("{who} restored this host as {name} from its backup{made}");
    let extra_meta = BTreeMap::from([(META_RESTORED.to_owned(), message.into_bytes())]);

    let archive_name = dated_archive_name("before", Clock::start().now().wall_ms);
    Ok(match DataDir::restore_identity(&folder, &archive_name, &backup.file, &extra_meta)? {
        Some(archived) => IdentityRestore { was: archived.was, kept: Some(archived.backup) },
        None => IdentityRestore { was: None, kept: None },
    })
}

/// Fails if the data directory belongs to a cluster member other than `node`. A directory that is
/// unreadable or has format 0 may be replaced.
fn check_not_another_member(data_dir: &Path, node: NodeId) -> Result<(), NodeError> {
    // A data directory can be read like a backup.
    let Ok(current) = store::Backup::read(data_dir) else { return Ok(()) };
    let is_member = current.image.meta.contains_key(META_DATACENTER);
    if current.format() == 0 || current.node == Some(node) || !is_member {
        return Ok(());
    }
    let name = Backup::of(current, data_dir).map(|current| current.roster.datacenter_name.clone());
    Err(NodeError::StillMember { name: name.unwrap_or_default() })
}
