//! The recovery kit: a page with the addresses, credentials and keys of the backups.

use std::fmt;

use peerage_access_proto::{Privilege, Resource};
pub use peerage_backups::kit::{CLUSTER_SNAPSHOT_HOST, KitStorage, RecoveryKit};
pub use peerage_backups::schedule::cluster_of_file;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording};

/// Returns the recovery kit, with its secrets. If no backups of the configuration are scheduled, it
/// schedules them with a random passphrase. It needs the role Administrator on `/`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MakeRecoveryKit {
    /// The storage of a new schedule. The default is the only one of the type restic, or else the
    /// only shared one for backups.
    pub storage: Option<String>,
}

impl Operation for MakeRecoveryKit {
    type Answer = JsonResponse<RecoveryKitFile>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup/recovery-kit";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("recovery-kit.create");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// A recovery kit.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryKitFile {
    /// The page, in TOML.
    pub text: String,
    /// Identifies it when you confirm that it is saved.
    pub fingerprint: String,
    /// What the request has set up, and what needs attention.
    pub notes: Vec<String>,
}

/// Omits the secrets.
impl fmt::Debug for RecoveryKitFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryKitFile(..)")
    }
}

/// Records that a recovery kit is saved outside the cluster, and returns the IDs of its storages. It
/// needs the role Administrator on `/`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmRecoveryKit {
    /// The fingerprint that came with the kit.
    pub fingerprint: String,
}

impl Operation for ConfirmRecoveryKit {
    type Answer = JsonResponse<Vec<String>>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "backup/recovery-kit/confirm";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("recovery-kit.confirm");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}
