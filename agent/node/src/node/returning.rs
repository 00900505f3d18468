//! A host that becomes the node again that made a backup: `peerage restore --identity`.
//!
//! The backup becomes the data folder. To the other members the node is then one whose disk was rolled
//! back: it writes under a new incarnation, and gets from them what it missed, its own changes too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_host::clock::{Clock, rfc3339};
use peerage_store::{self as store, Folder, Home, SetAside};
use peerage_types::id::NodeId;

use super::NodeError;
use super::disk::{META_DATACENTER, META_RESTORED};
use crate::backup::Backup;

/// What a host had that is a node of a backup now.
#[derive(Debug)]
pub struct Returned {
    /// The node that it was, where it was one.
    pub was: Option<NodeId>,
    /// Where the data are kept that it had, if there were any.
    pub kept: Option<PathBuf>,
}

/// Makes the data folder of an agent that does not run that of the node whose backup this is. `who` asked
/// for it. What lay there is kept.
///
/// # Errors
/// [`NodeError`]: the backup has no identity, an agent runs on the folder, or the folder is that of another
/// node that is a member. Nothing has changed then, except where the disk failed; it can be tried again.
pub fn return_stopped(data_dir: &Path, backup: &Backup, who: &str) -> Result<Returned, NodeError> {
    let node = backup.file.key.as_ref().ok_or(NodeError::NoIdentity)?.node_id();
    let folder = Arc::new(Folder::open(data_dir)?);
    if let Ok(there) = store::Backup::read(data_dir)
        && there.node != Some(node)
        && there.image.meta.contains_key(META_DATACENTER)
    {
        let name = Backup::of(there, data_dir).map(|there| there.roster.datacenter_name.clone());
        return Err(NodeError::StillMember { name: name.unwrap_or_default() });
    }
    let made = backup.file.made.as_ref().map(|made| format!(" of {made}")).unwrap_or_default();
    let name = backup.roster.name_of(&node);
    let told = format!("{who} made this host {name} again, out of its backup{made}");
    let beside = BTreeMap::from([(META_RESTORED.to_owned(), told.into_bytes())]);
    let at = rfc3339(Clock::start().now().wall_ms).replace(':', "");
    let aside = Home::bring_back(&folder, &format!("before-{at}"), &backup.file, &beside)?;
    let (was, kept) = aside.map(|SetAside { was, backup, .. }| (was, backup)).unzip();
    Ok(Returned { was: was.flatten(), kept })
}
