//! Handlers that back up a running node and create a new cluster from a backup.

mod kit;
mod schedule;

use std::fs::File;

use data_encoding::BASE64;
use peerage_access_proto::{Caller, Privilege, Rank, is_allowed_everywhere};
use peerage_api::cluster_backups::{
    BackupSent, MakeBackup, MakeEncryptedBackup, PART_BYTES_MAX, Restore, Restored, SendBackup,
};
use peerage_api::{ApiError, ApiResult, ErrorCode, Named};
use peerage_node::node::NodeError;

use super::agent::run_to_completion;
use super::failure::{bad_request, failed_error, node_error, refused_error, require_membership};
use super::{Agent, FileDownload, Serve};
use crate::api::cluster::status::named_cluster;

/// Privileges that a backup needs on `/` in addition to the operation's own, because it contains
/// all settings and secrets.
const REQUIRED_PRIVILEGES: [Privilege; 2] = [Privilege::SettingsAudit, Privilege::SecretsAudit];

impl Serve<MakeBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: MakeBackup) -> ApiResult<FileDownload> {
        self.require_everywhere(caller, &REQUIRED_PRIVILEGES)?;
        let policy = self.sign_in.rights().policy();
        let is_root = match caller {
            Caller::Process(process) => {
                process.session.is_none() && policy.host.rank(process) == Rank::Root
            }
            _ => false,
        };
        if request.with_identity && !is_root {
            let message = "only root on this host can export the node's private keys";
            return Err(ApiError::new(ErrorCode::Forbidden, message)
                .hint("on the host: `sudo peerage backup FILE --with-identity`"));
        }
        self.send_backup("peerage", self.node.back_up(&caller.actor(), request.with_identity)).await
    }
}

impl Serve<MakeEncryptedBackup> for Agent {
    async fn serve(
        &self,
        caller: &Caller,
        request: MakeEncryptedBackup,
    ) -> ApiResult<FileDownload> {
        // The file holds what no single privilege reveals, such as the users' TOTP keys.
        self.require_everywhere(caller, Privilege::BASE)?;
        let actor = caller.actor();
        let backup = self.node.back_up_encrypted(&actor, &request.passphrase);
        self.send_backup("peerage.age", backup).await
    }
}

impl Agent {
    pub(in crate::api) fn require_everywhere(
        &self,
        caller: &Caller,
        privileges: &[Privilege],
    ) -> ApiResult<()> {
        let policy = self.sign_in.rights().policy();
        let mut missing = privileges
            .iter()
            .filter(|privilege| !is_allowed_everywhere(&policy, caller, **privilege));
        let Some(missing) = missing.next() else { return Ok(()) };
        let message =
            format!("a backup contains everything, and you lack the privilege {missing} on /");
        Err(ApiError::new(ErrorCode::Forbidden, message)
            .hint("an administrator can make the backup"))
    }

    /// Runs `backup` within the limit on concurrent backups, and returns its file as a download.
    async fn send_backup(
        &self,
        extension: &str,
        backup: impl Future<Output = Result<File, NodeError>>,
    ) -> ApiResult<FileDownload> {
        require_membership(&self.node)?;
        let permit = self.backup_permits.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(ErrorCode::Busy, "this node has reached its limit of concurrent backups")
                .hint("try again when they are done")
        })?;
        let file = backup.await.map_err(node_error)?;
        let metadata = file.metadata();
        let metadata = metadata.map_err(failed_error)?;
        // The file name goes into an HTTP header, so it must be ASCII.
        let mut name = self.node.name();
        name.retain(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        Ok(FileDownload {
            name: format!("{name}.{extension}"),
            bytes: metadata.len(),
            file,
            turn: permit,
        })
    }
}

impl Serve<SendBackup> for Agent {
    async fn serve(&self, _: &Caller, request: SendBackup) -> ApiResult<BackupSent> {
        let node = self.node.clone();
        let part = decode_backup_part(&request.part)?;
        let taking =
            async move { node.receive_backup_chunk(request.at, part).await.map_err(restore_error) };
        Ok(BackupSent { bytes: run_to_completion(taking).await? })
    }
}

impl Serve<Restore> for Agent {
    async fn serve(&self, caller: &Caller, request: Restore) -> ApiResult<Restored> {
        let Restore { part, at, name, node_name } = request;
        let node = self.node.clone();
        let actor = caller.actor();
        let part = decode_backup_part(&part)?;
        run_to_completion(async move {
            let restored =
                node.restore(name.as_deref(), node_name.as_deref(), at, part, actor).await;
            let restored = restored.map_err(restore_error)?;
            let membership = restored.membership;
            Ok(Restored {
                datacenter: named_cluster(&membership),
                node: Named { name: node.name(), id: node.id().to_string() },
                backup: restored.backup,
                left_out: restored.left_out,
                history: restored.kept.display().to_string(),
            })
        })
        .await
    }
}

/// Converts a failed restore to an API error.
fn restore_error(error: NodeError) -> ApiError {
    match error {
        NodeError::AlreadyMember { .. } => refused_error(error).hint(
            "to restore settings into the existing cluster, run `peerage settings list PREFIX \
                 --in FILE --json > x`, then `peerage settings apply --file x`",
        ),
        error => node_error(error),
    }
}

/// Decodes one Base64 part of an uploaded backup.
fn decode_backup_part(part: &str) -> ApiResult<Vec<u8>> {
    let bytes = BASE64.decode(part.as_bytes());
    let bytes =
        bytes.map_err(|error| bad_request(format!("the part is not in Base64: {error}")))?;
    if bytes.len() > PART_BYTES_MAX {
        let message = format!("each uploaded part can be at most {PART_BYTES_MAX} bytes");
        return Err(bad_request(message).hint("upload the earlier parts to `restore/parts` first"));
    }
    Ok(bytes)
}
