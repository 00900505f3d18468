//! The API operations that list and download the files inside a backup.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::files::{FileEntry, FileKind, FileListing, GuestPath, escape_name};
use peerage_guest::vm::{BackupName, VmId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::duplex::Duplex;
use crate::{JsonResponse, Method, Operation};

/// How long a node may take to open a backup. That boots an appliance, perhaps in emulation, or
/// reads a container's whole archive.
pub const OPEN_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Lists a folder inside a backup. It also needs `settings.use` on the storage, and `guest.modify`
/// on the guest or else `guest.create`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListBackupFiles {
    /// The name or ID of a node that has the backup.
    pub node: String,
    /// The ID of the backup's storage.
    pub storage: String,
    /// The UUID of its guest.
    pub uuid: VmId,
    /// Its name.
    pub backup: BackupName,
    /// The path in the guest, with the escapes of a listing. The default is `/`.
    #[serde(default)]
    pub path: GuestPath,
    /// The field `next` of the listing to continue.
    #[serde(default)]
    pub after: Option<String>,
}

impl ListBackupFiles {
    /// Returns the request that downloads the same path.
    pub fn into_download(self) -> DownloadBackupFile {
        let Self { node, storage, uuid, backup, path, .. } = self;
        DownloadBackupFile { node, storage, uuid, backup, path }
    }
}

impl Operation for ListBackupFiles {
    type Answer = JsonResponse<FileListing>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-backups/{node}/{storage}/{uuid}/{backup}/files";
    const PRIVILEGE: Privilege = Privilege::GuestBackup;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }

    fn timeout(&self) -> Duration {
        OPEN_TIMEOUT + crate::WRITE_TIMEOUT
    }
}

/// Downloads a file, or a folder as a tar archive, with the privileges of [`ListBackupFiles`].
///
/// The node sends the message `file`, and then the data, which the client acknowledges as the
/// receiver of an upload does. Only the message `exit` says that the data was complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DownloadBackupFile {
    /// The name or ID of a node that has the backup.
    pub node: String,
    /// The ID of the backup's storage.
    pub storage: String,
    /// The UUID of its guest.
    pub uuid: VmId,
    /// Its name.
    pub backup: BackupName,
    /// The path in the guest.
    pub path: GuestPath,
}

impl Operation for DownloadBackupFile {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vm-backups/{node}/{storage}/{uuid}/{backup}/download";
    const PRIVILEGE: Privilege = Privilege::GuestBackup;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}
