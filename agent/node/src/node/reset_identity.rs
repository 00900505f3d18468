//! Gives this host a new identity: `peerage reset --identity`.
//!
//! The host's cluster data is archived first, then its key is replaced. A crash in between leaves a
//! standalone node with its old key, and running the command again continues from there. Other
//! nodes identify a host only by its key, so they see a different node afterwards.
//!
//! A new identity does not grant membership. A host that left its cluster or was removed stays
//! standalone until an operator runs `join` or `create`, because the departure overrides any Join
//! Information that is still in its configuration. A rejected clone and a directory prepared for a
//! new host never departed, so they do join with that Join Information.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_host::clock::Clock;
use peerage_store::{ArchivedNodeData, DataDir, Folder, NewKey, StoreError, Write};
use peerage_types::id::NodeId;
use tokio::sync::mpsc;
use tracing::warn;

use super::archive::dated_archive_name;
use super::disk::{META_DATACENTER, META_DUPLICATE_IDENTITY, META_NOTICE, META_PAST};
use super::notice::LEFT_HINT;
use super::{Node, NodeError, Notice};

/// Label in the name of the backup that archives the node's previous data.
const REASON: &str = "reset";

/// The location of a running agent's key, and the channel that signals its replacement.
#[derive(Debug, Clone)]
pub struct KeyLocation {
    /// The data directory, which the agent has locked.
    pub folder: PathBuf,
    /// Signalled after the key is replaced; the agent must then restart.
    pub replaced: mpsc::Sender<()>,
}

/// The result of an identity reset.
#[derive(Debug, Clone)]
pub struct IdentityResetOutcome {
    /// The previous node id, if it could be read.
    pub was: Option<NodeId>,
    /// The id that the host has now.
    pub is: NodeId,
    /// Path of the archived cluster data, if there was any.
    pub backup: Option<PathBuf>,
    /// Path of the archived key, if there was one.
    pub old_key: Option<PathBuf>,
}

impl Node {
    /// Generates a new key and requests an agent restart. If the node was rejected as a duplicate
    /// identity, its remaining data is archived.
    ///
    /// # Errors
    /// [`NodeError`]: a member must leave first. After [`NodeError::Store`] the old key is still in
    /// use, although the data may already be archived; the call can be retried.
    pub async fn reset_identity(&self) -> Result<IdentityResetOutcome, NodeError> {
        let mut transition = self.transition.lock().await;
        if let Some(membership) = self.membership() {
            let name = membership.roster().datacenter_name.clone();
            return Err(NodeError::StillMember { name });
        }
        let key_location = self.deps.key_place.as_ref().ok_or(NodeError::NoKeyPlace)?;
        let notice = self.notice.borrow().clone();
        self.deps.store.commit(standalone_writes(notice)).await?;
        let backup = match self.has_duplicate_identity() || transition.pending_archive.is_some() {
            true => Some(self.archive_cluster_data(&mut transition, REASON).await?),
            false => None,
        };
        let new_key = NewKey::prepare(&key_location.folder)?;
        self.deps.store.rebind(new_key.node_id()).await?;
        // The directory now belongs to the new node, whatever happens next, so no new work may
        // start under the old key.
        self.stopping.cancel();
        // A full queue means that the restart is already requested. If publishing the key fails
        // after this point, the next start completes it.
        let _ = key_location.replaced.try_send(());
        let (key, old_key) = new_key.publish()?;
        warn!(was = %self.id().short(), is = %key.node_id().short(), "this host has a new identity");
        Ok(IdentityResetOutcome { was: Some(self.id()), is: key.node_id(), backup, old_key })
    }
}

/// Gives the host a new identity while its agent is stopped. A member becomes standalone, and the
/// other nodes see it go offline. A data directory that is too damaged to load is archived
/// unchanged.
///
/// # Errors
/// [`StoreError`], for example if an agent is running on the directory. The call can be retried.
pub async fn reset_stopped(data_dir: &Path) -> Result<IdentityResetOutcome, StoreError> {
    let folder = Arc::new(Folder::open(data_dir)?);
    let name = dated_archive_name(REASON, Clock::start().now().wall_ms);
    let opened_dir = match DataDir::open(folder.clone()) {
        Err(error) if error.needs_operator() => {
            warn!("{error}");
            return archive_and_reinitialize(folder, &name).await;
        }
        Ok(opened_dir) if !opened_dir.image.damage.is_none() || opened_dir.is_behind => {
            // Do not close the store: closing writes to the directory, which must be archived
            // unchanged.
            drop(opened_dir);
            return archive_and_reinitialize(folder, &name).await;
        }
        opened => opened?,
    };
    let outcome = async {
        let DataDir { store, image, key, .. } = &opened_dir;
        store.commit(standalone_writes(Notice::read_from_meta(image, META_NOTICE))).await?;
        let backup = match image.changes.is_empty() {
            true => None,
            false => Some(store.archive(&name).await?),
        };
        let new_key = NewKey::prepare(folder.path())?;
        store.rebind(new_key.node_id()).await?;
        let (published, old_key) = new_key.publish()?;
        Ok(IdentityResetOutcome {
            was: Some(key.node_id()),
            is: published.node_id(),
            backup,
            old_key,
        })
    };
    let outcome = outcome.await;
    opened_dir.store.close().await;
    outcome
}

/// Archives the whole data directory and initializes it for a new node.
async fn archive_and_reinitialize(
    folder: Arc<Folder>,
    name: &str,
) -> Result<IdentityResetOutcome, StoreError> {
    let ArchivedNodeData { was, backup, key, image } = DataDir::archive_node(&folder, name)?;
    let opened_dir = DataDir::open(folder)?;
    let notice = image.and_then(|image| Notice::read_from_meta(&image, META_NOTICE));
    let committed = opened_dir.store.commit(standalone_writes(notice)).await;
    opened_dir.store.close().await;
    committed?;
    Ok(IdentityResetOutcome {
        was,
        is: opened_dir.key.node_id(),
        backup: Some(backup),
        old_key: key,
    })
}

/// Returns the writes that make a node standalone at its next start. The notice about its departure
/// is kept, but the `removed` flag is cleared because the new key was never removed.
fn standalone_writes(notice: Option<Notice>) -> Vec<Write> {
    let names = [META_DATACENTER, META_PAST, META_DUPLICATE_IDENTITY];
    let mut writes = Vec::from(names.map(|name| Write::MetaDelete { name }));
    writes.push(match notice {
        Some(notice) => {
            Notice { hint: LEFT_HINT.into(), removed: false, ..notice }.to_store_write(META_NOTICE)
        }
        None => Write::MetaDelete { name: META_NOTICE },
    });
    // Recorded damage belongs to the old node and stays in its backup.
    writes.push(Write::Repaired);
    writes
}
