//! The state and usage of each storage on each node.

pub mod relocation;

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Listed, Method, Operation, Restricted, deserialize_flag};

/// Lists the storages, with their state on each node that they name. A node that does not respond
/// within two seconds is listed as `unknown`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListStorage {
    /// Whether to take the last probe, which can be five minutes old. Otherwise each node probes again,
    /// and waits up to a second for the result. Set it if you poll.
    #[serde(deserialize_with = "deserialize_flag", skip_serializing_if = "std::ops::Not::not")]
    pub cached: bool,
}

impl Operation for ListStorage {
    type Answer = Listed<StorageStatus>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "storage";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageStatus {
    /// Its name. Its document is `storage/ID`.
    pub id: String,
    /// Its type, such as `nfs`.
    #[serde(rename = "type")]
    pub type_name: String,
    /// Its state on each node that it names.
    pub nodes: Vec<StorageOnNode>,
    /// The path of its document, for the permission check. Empty on a client.
    #[serde(skip)]
    pub path: String,
}

impl Restricted for StorageStatus {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}

/// A storage on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageOnNode {
    /// The node's name.
    pub node: String,
    /// The state.
    pub state: StorageState,
    /// The capacity in bytes, if it is in effect.
    pub total: Option<u64>,
    /// The bytes in use, if it is in effect and its type reports them.
    pub used: Option<u64>,
    /// Why it is not active, and what to do. For an active storage, what it cannot do, or that it
    /// is full, degraded or overcommitted.
    pub reason: Option<String>,
}

/// The state of a storage on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum StorageState {
    /// It is in effect.
    Active,
    /// It is in effect, but has no room for new data.
    Full,
    /// It is in effect, but cannot be written.
    ReadOnly,
    /// The node is setting it up.
    Pending,
    /// It is not in effect.
    Failed,
    /// Its document is disabled.
    Disabled,
    /// The node did not report it.
    #[serde(other)]
    Unknown,
}

impl StorageState {
    /// Returns whether the storage is in effect, so that it can at least be read.
    pub fn is_readable(self) -> bool {
        matches!(self, Self::Active | Self::Full | Self::ReadOnly)
    }

    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Full => "full",
            Self::ReadOnly => "read_only",
            Self::Pending => "pending",
            Self::Failed => "failed",
            Self::Disabled => "disabled",
            Self::Unknown => "unknown",
        }
    }
}

impl StorageOnNode {
    /// Creates a status without usage.
    pub fn new(node: String, state: StorageState, reason: Option<String>) -> Self {
        Self { node, state, total: None, used: None, reason }
    }
}
