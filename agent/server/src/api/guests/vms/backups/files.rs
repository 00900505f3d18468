//! Handlers that list and download the files inside a backup, on the node that has the backup.

use bytes::Bytes;
use peerage_access_proto::{Caller, Privilege, Resource};
use peerage_api::duplex::{Control, Message};
use peerage_api::guests::backups::files::{DownloadBackupFile, FileListing, ListBackupFiles};
use peerage_api::guests::backups::{BackupRef, VmBackup};
use peerage_api::guests::vms::vm_resource;
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_console::{MessageSocket, Traffic};
use peerage_vms::BackupFileData;
use peerage_vms::images::ImageSource;

use crate::api::guests::images::send::send_chunks;
use crate::api::{Agent, DuplexClient, DuplexReply, Serve, Target, authorize_operation};

/// A file, or the tar archive of a folder, that is being read from a backup.
pub struct BackupDownload {
    /// The size of a file. An archive has none.
    pub size: Option<u64>,
    source: Source,
}

enum Source {
    ThisNode(BackupFileData),
    OtherNode(Box<MessageSocket>),
}

impl BackupDownload {
    /// Returns the next data, or `None` once the download is known to be complete.
    ///
    /// # Errors
    /// The backup cannot be read, or its node is lost.
    pub async fn read(&mut self) -> ApiResult<Option<Bytes>> {
        match &mut self.source {
            Source::ThisNode(data) => data.next_chunk().await,
            Source::OtherNode(socket) => {
                socket.receive_chunk().await.map_err(|_| connection_lost_error())?
            }
        }
    }
}

impl ImageSource for BackupDownload {
    async fn next_chunk(&mut self) -> ApiResult<Option<Bytes>> {
        self.read().await
    }
}

impl Serve<ListBackupFiles> for Agent {
    async fn serve(&self, caller: &Caller, request: ListBackupFiles) -> ApiResult<FileListing> {
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = ListBackupFiles { node: other.id.to_string(), ..request };
            return self.ask(caller, other, &request).await;
        }
        let ListBackupFiles { storage, uuid, backup, path, after, .. } = request;
        let backup = self.find_readable_backup(caller, BackupRef { storage, uuid, backup }).await?;
        self.vms.list_backup_files(backup.id, path, after).await
    }
}

impl Serve<DownloadBackupFile> for Agent {
    async fn serve(&self, caller: &Caller, request: DownloadBackupFile) -> ApiResult<DuplexReply> {
        let forwarded_to = match self.resolve_target(&request.node)? {
            Target::Here => None,
            Target::There(other) => Some((other.id, other.name)),
        };
        let agent = self.clone();
        let caller = caller.clone();
        Ok(DuplexReply {
            forwarded_to,
            traffic: Traffic::Bulk,
            run: Box::new(|client| Box::pin(run_download(agent, caller, request, client))),
        })
    }
}

async fn run_download(
    agent: Agent,
    caller: Caller,
    request: DownloadBackupFile,
    client: DuplexClient,
) -> Option<Control> {
    let DuplexClient { socket, interrupted, .. } = client;
    let opening = async {
        let download = agent.download_backup_file(&caller, request).await?;
        socket.send(Control::File { size: download.size }).await;
        Ok(download)
    };
    let end = tokio::select! {
        end = send_chunks(&socket, opening) => end,
        error = interrupted => Err(error),
    };
    Some(match end {
        Ok(()) => Control::Exit { code: Some(0) },
        Err(error) => Control::Error(error),
    })
}

impl Agent {
    /// Authorizes a download, and starts it on the node that the request names.
    ///
    /// # Errors
    /// The caller may not read the backup, it cannot be opened, or it does not have the path.
    pub async fn download_backup_file(
        &self,
        caller: &Caller,
        request: DownloadBackupFile,
    ) -> ApiResult<BackupDownload> {
        authorize_operation(&self.sign_in.rights().policy(), caller, &request)?;
        if let Target::There(other) = self.resolve_target(&request.node)? {
            let request = DownloadBackupFile { node: other.id.to_string(), ..request };
            let socket = self.open_duplex(caller, other, &request, Traffic::Bulk).await?;
            let Message::Control(Control::File { size }) = receive(&socket).await? else {
                return Err(connection_lost_error());
            };
            return Ok(BackupDownload { size, source: Source::OtherNode(Box::new(socket)) });
        }
        let DownloadBackupFile { storage, uuid, backup, path, .. } = request;
        let backup = self.find_readable_backup(caller, BackupRef { storage, uuid, backup }).await?;
        let (size, data) =
            self.vms.download_backup_file(&backup, path, &self.caller_label(caller)).await?;
        Ok(BackupDownload { size, source: Source::ThisNode(data) })
    }

    /// Returns a backup if the caller could also obtain its files by restoring it. `guest.backup`
    /// alone discloses no data.
    async fn find_readable_backup(&self, caller: &Caller, id: BackupRef) -> ApiResult<VmBackup> {
        let backup = self.find_backup(caller, None, id).await?;
        let visibility = self.visibility_filter(caller);
        let may_restore = visibility.may_use_backup(&backup, Privilege::GuestModify)
            || visibility.is_allowed(Privilege::GuestCreate.on(Resource::Anywhere));
        // A restored copy keeps the deny rules of its original, so its console would stay closed.
        let guest = vm_resource(&backup.origin.node_id, &backup.id.uuid);
        if !may_restore || visibility.is_denied(Privilege::GuestConsole.on(guest)) {
            let message = "reading the files of a backup needs guest.modify on its guest or \
                           guest.create, and no rule may deny you the guest's console";
            return Err(ApiError::new(ErrorCode::Forbidden, message));
        }
        Ok(backup)
    }
}

/// Receives a message. An error from the other node becomes `Err`.
async fn receive(socket: &MessageSocket) -> ApiResult<Message> {
    match socket.receive().await.map_err(|_| connection_lost_error())? {
        Message::Control(Control::Error(error)) => Err(error),
        message => Ok(message),
    }
}

fn connection_lost_error() -> ApiError {
    ApiError::new(
        ErrorCode::NodeUnreachable,
        "the connection to the node that has the backup was lost",
    )
}
