//! Backup and restore: a member creates a backup, and a standalone node creates a new cluster from
//! one.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use peerage_access_proto::AuditStamp;
use peerage_api::cluster_backups::BackupContents;
use peerage_base::age;
use peerage_base::task::spawn_blocking;
use peerage_cluster::roster::{NodeName, datacenter_name};
use peerage_crdt::{Actor, Replica};
use peerage_host::clock::rfc3339;
use peerage_store::{
    RecoveredState, Upload, Write, backup_upload_dir, forget_received, keep_received,
};
use peerage_types::id::DataCenterId;
use tokio::sync::oneshot;

use super::archive::{TransitionState, dated_archive_name};
use super::disk::META_RESTORED;
use super::join::founding_edits;
use super::upload::PendingUpload;
use super::{Node, NodeError};
use crate::backup::{self, Backup, BackupError, Import};
use crate::membership::Membership;
use crate::replica::{WriteFailure, new_incarnation};

/// A cluster that was created from a backup.
pub struct RestoredCluster {
    /// This node's membership in the new cluster.
    pub membership: Arc<Membership>,
    /// Summary of the backup's contents.
    pub backup: BackupContents,
    /// Messages that describe what was not restored.
    pub left_out: Vec<String>,
    /// Path at which the backup file is kept.
    pub kept: PathBuf,
}

impl Node {
    /// Creates a backup of this node's cluster data, including the node's key if `with_identity` is
    /// set. The file is deleted when it is closed.
    pub async fn back_up(&self, actor: &Actor, with_identity: bool) -> Result<File, NodeError> {
        let membership = self.membership().ok_or(NodeError::Standalone)?;
        let key = with_identity.then(|| self.deps.key.clone());
        let created_at = rfc3339(self.now().wall_ms);
        let file = self.deps.store.back_up(self.id(), key, created_at).await?;
        let datacenter = membership.roster().datacenter_name.clone();
        let keys = if with_identity { ", with the keys of this node" } else { "" };
        self.publish_event("backup", format!("{} made a backup of {datacenter}{keys}", actor.who));
        Ok(file)
    }

    /// Creates a backup that is encrypted with `passphrase`, in the age format. It also holds the
    /// secrets and the keys of shared certificates that this node can decrypt, but not the node's
    /// key. The file is deleted when it is closed. The caller must have checked that `actor` may
    /// read all secrets.
    pub async fn back_up_encrypted(
        &self,
        actor: &Actor,
        passphrase: &str,
    ) -> Result<std::fs::File, NodeError> {
        Ok(self.back_up_encrypted_with_report(actor, passphrase).await?.0)
    }

    /// Like [`Self::back_up_encrypted`], and also describes the secrets that the backup lacks.
    pub async fn back_up_encrypted_with_report(
        &self,
        actor: &Actor,
        passphrase: &str,
    ) -> Result<(File, Vec<String>), NodeError> {
        age::check_passphrase(passphrase)?;
        let membership = self.membership().ok_or(NodeError::Standalone)?;
        let key = self.deps.key.clone();
        let passphrase = passphrase.to_owned();
        let (missing_sender, missing_secrets) = oneshot::channel();
        let created_at = rfc3339(self.now().wall_ms);
        let backing_up =
            self.deps.store.back_up_transformed(self.id(), created_at, move |plain, to| {
                backup::encrypt(plain, &key, &passphrase, to)
                    .map(|missing| drop(missing_sender.send(missing)))
            });
        let file = backing_up.await?;

        let who = &actor.who;
        let datacenter = &membership.roster().datacenter_name;
        let message =
            format!("{who} created an encrypted backup of {datacenter}, including its secrets");
        self.publish_event("backup", message);
        Ok((file, missing_secrets.await.unwrap_or_default()))
    }

    /// Stores a chunk of the backup for [`restore`](Self::restore) at byte offset `at`. Returns the
    /// number of bytes received so far.
    ///
    /// # Errors
    /// [`NodeError`], for example if the node is not standalone or earlier chunks are missing.
    pub async fn receive_backup_chunk(&self, at: u64, chunk: Vec<u8>) -> Result<u64, NodeError> {
        let mut transition = self.transition.try_lock().map_err(|_| NodeError::Turning)?;
        let size = at.saturating_add(chunk.len() as u64);
        let upload = self.append_backup_chunk(&mut transition, at, chunk).await?;
        transition.upload = Some(PendingUpload::new(upload));
        Ok(size)
    }

    /// Adds a chunk to the upload, and takes the upload out of `transition`. A chunk at offset 0
    /// starts a new upload.
    async fn append_backup_chunk(
        &self,
        transition: &mut TransitionState,
        at: u64,
        chunk: Vec<u8>,
    ) -> Result<Upload, NodeError> {
        self.check_standalone()?;
        // Fail now if there is no data directory to restore into.
        self.data_dir()?;
        let earlier = transition.upload.take().and_then(PendingUpload::into_upload);
        let upload = match earlier {
            Some(upload) if at > 0 => upload,
            _ => Upload::new()?,
        };
        let size = upload.append(at, &chunk)?;
        if size == at.saturating_add(chunk.len() as u64) {
            return Ok(upload);
        }
        transition.upload = Some(PendingUpload::new(upload));
        Err(NodeError::OtherPart { at, there: size })
    }

    /// Creates a new cluster with the settings, users, groups, roles and grants of a backup.
    /// `chunk` is the last piece of the uploaded backup and starts at byte offset `at`. `name` is
    /// that of the cluster, and `node_name` that of this node in it.
    ///
    /// # Errors
    /// [`NodeError`]; the node remains standalone.
    pub async fn restore(
        &self,
        name: Option<&str>,
        node_name: Option<&str>,
        at: u64,
        chunk: Vec<u8>,
        actor: Actor,
    ) -> Result<RestoredCluster, NodeError> {
        let mut transition = self.transition.lock().await;
        let upload = self.append_backup_chunk(&mut transition, at, chunk).await?;
        let folder = self.data_dir()?;
        let own_name = match node_name {
            Some(name) => name.parse()?,
            None => self.own_name()?,
        };
        let founding =
            self.found_from_upload(&mut transition, upload, &folder, name, own_name, &actor);
        let (backup, import) = founding.await.inspect_err(|_| forget_received(&folder))?;

        // The cluster exists now, so failing to keep the backup file is not fatal.
        let archive_name = dated_archive_name("restored", self.now().wall_ms);
        let kept = keep_received(&folder, &archive_name).unwrap_or_else(|error| {
            tracing::warn!(%error, "the restored backup is kept only until the next start");
            backup_upload_dir(&folder)
        });
        let mut left_out = import.left_out;
        left_out.extend(import.rejected.iter().map(|(path, error)| {
            format!("{error}; to read it: peerage settings get {path} --in {}", kept.display())
        }));

        let membership = self.membership().ok_or(NodeError::Standalone)?;
        let new = &membership.roster().datacenter_name;
        let old = &backup.datacenter;
        let created_at =
            backup.made.as_ref().map(|created_at| format!(" of {created_at}")).unwrap_or_default();
        let message = format!("{} created {new} from a backup{created_at} of {old}", actor.who);
        self.publish_event("restored", message);
        Ok(RestoredCluster { membership, backup, left_out, kept })
    }

    /// Founds a cluster with the contents of the uploaded backup, and makes this node its member.
    async fn found_from_upload(
        &self,
        transition: &mut TransitionState,
        upload: Upload,
        folder: &Path,
        name: Option<&str>,
        own_name: NodeName,
        actor: &Actor,
    ) -> Result<(BackupContents, Import), NodeError> {
        let name = name.map(datacenter_name).transpose()?;
        self.finish_pending_archive(transition).await?;

        let me = self.id();
        let now = self.now();
        let addresses = self.addresses();
        let stamp = AuditStamp { by: me, actor: actor.clone(), at_ms: now.wall_ms };
        let datacenter = DataCenterId::founded(&me, now.wall_ms);
        let mut replica = Replica::new(datacenter, self.deps.key.clone(), self.limits.clone());
        let folder = folder.to_owned();
        let importing = spawn_blocking(move || {
            let file = upload.read().map_err(BackupError::from)?;
            // The two paths only name the backup in error messages.
            let backup = Backup::of(file, Path::new("the uploaded file"))?;
            let backup = backup.require_undamaged(Path::new("that was sent"))?;
            upload.save_stripped(&folder)?;

            let name = name.unwrap_or_else(|| backup.roster.datacenter_name.clone());
            let edits = founding_edits(&name, me, &own_name, &addresses, now.wall_ms);
            let (_, mut outputs) =
                replica.write_all(edits, stamp.actor.clone(), new_incarnation(), now)?;
            let mut import =
                backup.import(&mut replica, own_name.as_str(), &stamp, new_incarnation, now)?;
            outputs.extend(std::mem::take(&mut import.outputs));
            Ok::<_, NodeError>((replica, outputs, backup.contents(), import))
        });
        let (replica, outputs, contents, import) =
            importing.await.map_err(|_| WriteFailure::Stopping)??;
        self.become_member(replica, &outputs).await?;
        Ok((contents, import))
    }

    /// Emits a one-time event if this node's identity was restored from a backup while the agent
    /// was stopped.
    pub(super) async fn report_identity_restore(&self, image: &RecoveredState) {
        let Some(message) = image.meta.get(META_RESTORED) else { return };
        self.publish_event("restored", String::from_utf8_lossy(message).into_owned());
        let clear_flag = Write::MetaDelete { name: META_RESTORED };
        if let Err(error) = self.deps.store.commit(vec![clear_flag]).await {
            tracing::warn!(%error, "the identity restore will be reported again at the next start");
        }
    }

    fn data_dir(&self) -> Result<PathBuf, NodeError> {
        let place = self.deps.key_place.as_ref().ok_or(NodeError::NoKeyPlace)?;
        Ok(place.folder.clone())
    }
}
