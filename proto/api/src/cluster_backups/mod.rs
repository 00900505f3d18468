//! Backup and restore: saves a node's copy of the cluster state to one file, and creates a new
//! cluster from such a file.
//!
//! A backup can exceed the request size limit, so it is uploaded in parts. The last part is sent
//! with the restore request.

pub mod kit;
pub mod schedule;

use std::time::Duration;

use peerage_access_proto::{
    PASSWORD_CHARS_MIN, PasswordError, Privilege, Resource, check_password,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{JsonResponse, Method, Named, Operation, Raw, Recording, deserialize_flag};
use crate::{ApiError, ErrorCode};

/// Maximum number of backup bytes per request, before Base64 encoding adds a third.
pub const PART_BYTES_MAX: usize = 1024 * 1024;

/// Timeout for writing a backup, or a whole restored cluster, to disk.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

/// Creates a backup of the cluster as this node knows it: the settings with their history, the
/// members and the permissions. The response body is the backup file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MakeBackup {
    /// Whether to include this node's private keys, which restore its identity on a host. Only root
    /// on the local socket may request them.
    #[serde(deserialize_with = "deserialize_flag")]
    pub with_identity: bool,
}

impl Operation for MakeBackup {
    type Answer = Raw;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup";
    // A backup contains everything, including password hashes, so it requires the privilege to
    // manage access.
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("cluster.backup");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        COPY_TIMEOUT
    }
}

/// Creates a backup that also holds the secrets, the TOTP keys and the keys of shared certificates,
/// but not the node's own key. The response body is an age file (<https://c2sp.org/age>), whose
/// plaintext [`Restore`] accepts. Requires every privilege on `/`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MakeEncryptedBackup {
    /// The passphrase: one line of at most 1,024 bytes.
    pub passphrase: String,
}

impl MakeEncryptedBackup {
    /// Creates the request.
    pub fn new(passphrase: String) -> Self {
        Self { passphrase }
    }
}

/// Omits the passphrase.
impl std::fmt::Debug for MakeEncryptedBackup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MakeEncryptedBackup(..)")
    }
}

impl Operation for MakeEncryptedBackup {
    type Answer = Raw;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup/encrypted";
    const PRIVILEGE: Privilege = MakeBackup::PRIVILEGE;
    const TASK: Recording = Recording::As("cluster.backup");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        COPY_TIMEOUT
    }
}

/// Uploads a part of a backup before [`Restore`], which carries the last part. Not needed for a
/// backup of up to 1 MiB.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SendBackup {
    /// The offset of this part, in bytes; 0 starts a new upload.
    pub at: u64,
    /// The part, at most 1 MiB, in Base64.
    pub part: String,
}

impl Operation for SendBackup {
    type Answer = JsonResponse<BackupSent>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "restore/parts";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::Never;

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// The progress of a backup upload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupSent {
    /// The number of bytes received so far.
    pub bytes: u64,
}

/// Creates a new cluster on this node from a backup. The node must be standalone. The settings,
/// users, groups, roles and grants are rewritten atomically; members and invitations are not
/// restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Restore {
    /// The last part of the backup, at most 1 MiB, in Base64.
    pub part: String,
    /// The number of bytes already uploaded with [`SendBackup`].
    #[serde(default)]
    pub at: u64,
    /// The name of the new cluster; `None` keeps the old name.
    #[serde(default)]
    pub name: Option<String>,
    /// The name of this node in it; `None` keeps its name. The node takes over the settings of the
    /// backup's member of that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_name: Option<String>,
}

impl Operation for Restore {
    type Answer = JsonResponse<Restored>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "restore";
    const PRIVILEGE: Privilege = Privilege::DataCenterModify;
    const TASK: Recording = Recording::As("cluster.restore");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn timeout(&self) -> Duration {
        COPY_TIMEOUT
    }
}

/// A cluster created from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Restored {
    /// The new cluster.
    pub datacenter: Named,
    /// This node, which is the new cluster's first member.
    pub node: Named,
    /// A summary of the backup.
    pub backup: BackupContents,
    /// Messages that explain what was not restored and why. Members, invitations and tokens are
    /// never restored and are not listed.
    pub left_out: Vec<String>,
    /// The directory on this host in which the backup is kept. The old history can be read there.
    pub history: String,
}

/// A summary of a backup's contents.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupContents {
    /// The cluster's name.
    pub datacenter: String,
    /// The cluster's id.
    pub datacenter_id: String,
    /// The name of the node that created the backup.
    pub node: String,
    /// The id of the node that created the backup.
    pub node_id: String,
    /// When the backup was created, as RFC 3339; `None` for data that a node archived when it left
    /// or was removed.
    pub made: Option<String>,
    /// Whether the backup contains the private keys of the node that created it.
    pub identity: bool,
    /// The names of the members.
    pub members: Vec<String>,
    /// The ids of the invitations that were not revoked.
    pub invitations: Vec<String>,
    /// The names of the users.
    pub users: Vec<String>,
    /// The names of the groups.
    pub groups: Vec<String>,
    /// The names of the custom roles.
    pub roles: Vec<String>,
    /// The number of grants.
    pub grants: u64,
    /// The names of the API tokens.
    pub tokens: Vec<String>,
    /// The number of settings documents.
    pub documents: u64,
    /// The number of stored changes, including the history and the cluster's internal records.
    pub changes: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
    /// A description of the unreadable part, if the backup is damaged data that a node archived.
    pub damage: Option<String>,
}

/// The result of restoring a node's identity from its backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "BroughtBack")]
pub struct RestoredIdentity {
    /// A summary of the backup.
    pub backup: BackupContents,
    /// The host's previous node id; `None` if it had none.
    pub was: Option<String>,
    /// The directory in which the host's previous data is archived; `None` if it had none.
    pub kept: Option<String>,
}

/// Checks that a passphrase is as hard to guess as a password must be. Forms and prompts insist on
/// that. The API does not, since scripts may have weak ones.
///
/// # Errors
/// It is too short or too predictable.
pub fn check_passphrase_strength(passphrase: &str) -> Result<(), ApiError> {
    match check_password(passphrase, &[]) {
        Ok(()) | Err(PasswordError::Long(_)) => Ok(()),
        Err(_) => {
            let message =
                "the passphrase is easy to guess, and it protects every secret of the cluster";
            Err(ApiError::new(ErrorCode::BadRequest, message).hint(format!(
                "use at least {PASSWORD_CHARS_MIN} characters, such as a few words that do not \
                 belong together"
            )))
        }
    }
}
