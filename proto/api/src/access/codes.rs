//! The one-time codes that users show beside their passwords.

use peerage_model::access::{Resource, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Method, Operation, Whole};

/// Has a user show a one-time code beside its password, from an app. Without `key` it answers with a new
/// key for the app, and changes nothing. With that key and a code that the app shows, the codes are in
/// force.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetCodes {
    /// Which user.
    pub user: String,
    /// The key that the app has.
    pub key: Option<String>,
    /// What the app shows now. Users who end their own codes show one, too, or a recovery code.
    pub code: Option<String>,
    /// The password of the user: needed of users who change their own codes.
    pub current: Option<String>,
    /// Whether the password is to be enough from now on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub off: bool,
}

/// Without the secrets.
impl std::fmt::Debug for SetCodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetCodes({:?}, off: {}, ..)", self.user, self.off)
    }
}

impl Operation for SetCodes {
    type Answer = Whole<CodesOfUser>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/totp";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// What a user needs for its codes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CodesOfUser {
    /// Its name.
    pub name: String,
    /// Whether it has to show a code.
    pub in_force: bool,
    /// A new key for its app, which is not in force yet.
    pub key: Option<String>,
    /// The same for a QR code, as `otpauth://...`.
    pub url: Option<String>,
    /// The recovery codes, each good once in place of a code. They are told this one time.
    pub recovery: Vec<String>,
}

/// Without the secrets.
impl std::fmt::Debug for CodesOfUser {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CodesOfUser({:?}, in force: {}, ..)", self.name, self.in_force)
    }
}
