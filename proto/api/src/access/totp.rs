//! TOTP two-factor authentication.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, TaskSpec};

/// Enables or disables TOTP for a user. Without `key`, returns a new key for the authenticator app
/// and changes nothing. With that key and a current code from the app, enables TOTP.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[schemars(rename = "SetCodes")]
pub struct SetTotp {
    /// The user's name or id.
    pub user: String,
    /// The key stored in the authenticator app.
    pub key: Option<String>,
    /// The current TOTP code. Users who disable their own TOTP must also give one, or a recovery
    /// code.
    pub code: Option<String>,
    /// The user's password. Required when users change their own TOTP settings.
    pub current: Option<String>,
    /// Whether to disable TOTP, so that the password alone is enough. If someone else does that, the
    /// user's sessions end.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub off: bool,
}

/// Omits the secrets.
impl std::fmt::Debug for SetTotp {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetCodes({:?}, off: {}, ..)", self.user, self.off)
    }
}

impl Operation for SetTotp {
    type Answer = JsonResponse<TotpStatus>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/totp";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("user.totp");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        if self.off {
            return Some(TaskSpec::new("user.remove-totp"));
        }
        // Without a key, the request only proposes one, and changes nothing.
        Self::TASK.spec().filter(|_| self.key.is_some())
    }
}

/// A user's TOTP status and enrollment data.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CodesOfUser")]
pub struct TotpStatus {
    /// The user's name.
    pub name: String,
    /// Whether TOTP is enabled.
    pub in_force: bool,
    /// A new key for the authenticator app, not yet active.
    pub key: Option<String>,
    /// The new key as an `otpauth://...` URL, for a QR code.
    pub url: Option<String>,
    /// Single-use recovery codes that replace a TOTP code. They are returned only once.
    pub recovery: Vec<String>,
}

/// Omits the secrets.
impl std::fmt::Debug for TotpStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CodesOfUser({:?}, in force: {}, ..)", self.name, self.in_force)
    }
}
