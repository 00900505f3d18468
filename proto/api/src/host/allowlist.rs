//! Whether the nodes' privileged helpers would carry out a setting.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Listed, Method, Operation, Restricted, deserialize_flag};

/// Asks each online node whether the allowlist of its helper permits a document, before it is
/// written. A node that does not respond within two seconds is left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckAllowlist {
    /// The document, such as `storage/nas1`.
    pub path: String,
    /// The type of a storage.
    #[serde(default)]
    pub storage_type: Option<String>,
    /// The directory of a storage, or the file of a template.
    #[serde(default)]
    pub place: Option<String>,
    /// The names of the commands of a hook or template, separated by commas.
    #[serde(default)]
    pub commands: Option<String>,
    /// Whether the file of a template has secrets.
    #[serde(default, deserialize_with = "deserialize_flag")]
    pub secrets: bool,
}

impl Operation for CheckAllowlist {
    type Answer = Listed<AllowlistVerdict>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "allowlist/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }
}

/// What the helper of one node would do with a document.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowlistVerdict {
    /// The node's name.
    pub node: String,
    /// The node's ID.
    pub id: String,
    /// Why the helper would refuse it, and how root allows it. Null if it is allowed.
    pub refusal: Option<String>,
}

impl Restricted for AllowlistVerdict {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}
