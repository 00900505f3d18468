//! Exposed secrets, which must be rotated.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Listed, Method, Operation, Restricted};

/// Lists the secrets that former members could read and that have not been replaced yet. Change
/// such a password in the external service first, then in the settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListExposed {}

impl Operation for ListExposed {
    type Answer = Listed<ExposedSecret>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "secrets";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Path prefix of a secret that is a user's TOTP key rather than a setting. The user's name
/// follows.
pub const USER_PATH_PREFIX: &str = "access/users/";

/// Path of the secret that is the passphrase of scheduled backups.
pub const BACKUP_SCHEDULE_PATH: &str = "@backup/schedule";

/// A secret that must be replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExposedSecret {
    /// The document; `access/users/NAME` for a user's TOTP key.
    pub path: String,
    /// The field.
    pub field: String,
    /// The names of the former members that could read the secret. If empty, the secret is listed
    /// because no current member can decrypt it.
    pub known_to: Vec<String>,
}

impl Restricted for ExposedSecret {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::SettingsAudit.on(Resource::Setting(&self.path)))
    }
}
