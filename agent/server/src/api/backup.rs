//! Handlers that back up a running node and create a new cluster from a backup.

use data_encoding::BASE64;
use peerage_api::backup::{BackupSent, MakeBackup, PART_BYTES_MAX, Restore, Restored, SendBackup};
use peerage_api::{ApiError, ErrorCode, Named};
use peerage_model::access::{Area, Caller, Rank, Verb, holds_everywhere};
use peerage_node::node::NodeError;

use super::agent::to_the_end;
use super::failure::{member, not_turned};
use super::{Agent, Answer, FileSent, Serve};

/// Privileges that a backup needs on `/` in addition to the operation's own, because it contains
/// all settings and secrets.
const SHOWN: [Verb; 2] = [Verb::audit(Area::Settings), Verb::audit(Area::Secrets)];

impl Serve<MakeBackup> for Agent {
    async fn serve(&self, caller: &Caller, request: MakeBackup) -> Answer<FileSent> {
        let policy = self.sign_in.rights().policy();
        if let Some(missing) =
            SHOWN.into_iter().find(|verb| !holds_everywhere(&policy, caller, *verb))
        {
            let message =
                format!("a backup contains everything, and you lack the privilege {missing} on /");
            return Err(ApiError::new(ErrorCode::Forbidden, message)
                .hint("an administrator can make the backup"));
        }
        let is_root = match caller {
            Caller::Process(process) => {
                process.session.is_none() && policy.host.rank(process) == Rank::Root
            }
            _ => false,
        };
        if request.with_identity && !is_root {
            let message = "only root of this host gets the private keys of its node";
            return Err(ApiError::new(ErrorCode::Forbidden, message)
                .hint("on the host: `sudo peerage backup FILE --with-identity`"));
        }
        member(&self.node)?;
        let turn = self.backing_up.clone().try_acquire_owned().map_err(|_| {
            ApiError::new(ErrorCode::Busy, "this node is sending as many backups as it may")
                .hint("try again when they are done")
        })?;
        let file = self.node.back_up(&caller.actor(), request.with_identity).await;
        let file = file.map_err(not_turned)?;
        let metadata = file.metadata();
        let metadata =
            metadata.map_err(|error| ApiError::new(ErrorCode::Failed, error.to_string()))?;
        // The file name goes into an HTTP header, so it must be ASCII.
        let is_plain = |c: &char| c.is_ascii_alphanumeric() || "-_.".contains(*c);
        let name: String = self.node.name().chars().filter(is_plain).collect();
        Ok(FileSent { name: format!("{name}.peerage"), bytes: metadata.len(), file, turn })
    }
}

impl Serve<SendBackup> for Agent {
    async fn serve(&self, _: &Caller, request: SendBackup) -> Answer<BackupSent> {
        let (node, part) = (self.node.clone(), decoded(&request.part)?);
        let taking = async move { node.take_part(request.at, part).await.map_err(not_restored) };
        Ok(BackupSent { bytes: to_the_end(taking).await? })
    }
}

impl Serve<Restore> for Agent {
    async fn serve(&self, caller: &Caller, request: Restore) -> Answer<Restored> {
        let Restore { part, at, name } = request;
        let (node, actor, part) = (self.node.clone(), caller.actor(), decoded(&part)?);
        to_the_end(async move {
            let restored = node.restore(name.as_deref(), at, part, actor).await;
            let restored = restored.map_err(not_restored)?;
            let membership = restored.membership;
            Ok(Restored {
                datacenter: Named {
                    name: membership.roster().datacenter_name.clone(),
                    id: membership.datacenter.to_string(),
                },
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
fn not_restored(error: NodeError) -> ApiError {
    match error {
        NodeError::AlreadyMember { .. } => {
            ApiError::new(ErrorCode::Refused, error.to_string()).hint(
                "to bring settings back into its Data Center: `peerage settings list PREFIX --in FILE \
                 --json > x`, then `peerage settings apply --file x`",
            )
        }
        error => not_turned(error),
    }
}

/// Decodes one Base64 part of an uploaded backup.
fn decoded(part: &str) -> Answer<Vec<u8>> {
    let wrong = |message: String| ApiError::new(ErrorCode::BadRequest, message);
    let bytes = BASE64.decode(part.as_bytes());
    let bytes = bytes.map_err(|error| wrong(format!("the part is not in Base64: {error}")))?;
    if bytes.len() > PART_BYTES_MAX {
        return Err(wrong(format!("a part has at most {PART_BYTES_MAX} bytes"))
            .hint("send the beginning ahead by `restore/parts`"));
    }
    Ok(bytes)
}
