//! Users of the Data Center.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Gone;
use super::Token;
use crate::{Item, Listed, Method, Operation, Span, Whole};

/// Lists the users that the caller may see, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUsers {}

impl Operation for ListUsers {
    type Answer = Listed<User>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/users";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// Its name; with a suffix where two users were given the same name.
    pub name: String,
    /// Its id, in full.
    pub id: String,
    /// Whether it may sign in, and use its rights.
    pub enabled: bool,
    /// What an administrator noted.
    pub comment: Option<String>,
    /// Its mail address.
    pub mail: Option<String>,
    /// When it expires, as RFC 3339; `None` for never.
    pub expires: Option<String>,
    /// The groups that it was put into.
    pub groups: Vec<String>,
    /// Whether it has a password.
    pub password: bool,
    /// How many recovery codes it has left, where it shows one-time codes beside its password; else
    /// `None`.
    #[serde(default)]
    pub codes: Option<u32>,
}

impl Item for User {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Access).on(Resource::Account(&self.id)))
    }
}

/// Adds a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddUser {
    /// Its name.
    #[schemars(example = &"ada")]
    pub name: String,
    /// Its password; `None` for a user that cannot sign in with one yet.
    pub password: Option<String>,
    /// What to note.
    pub comment: Option<String>,
    /// Its mail address.
    pub mail: Option<String>,
    /// After how long it expires; `None` for never.
    pub expires: Option<Span>,
    /// The groups to put it into.
    pub groups: Vec<String>,
}

impl Operation for AddUser {
    type Answer = Whole<User>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }

    /// Who puts users into groups gives what is granted to these, wherever that is.
    fn parts(&self) -> Vec<Resource<'_>> {
        (!self.groups.is_empty()).then_some(Resource::Root).into_iter().collect()
    }
}

/// Changes a user. What is not given stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetUser {
    /// Which user.
    pub user: String,
    /// Its new name.
    pub name: Option<String>,
    /// What to note; an empty text takes the note away.
    pub comment: Option<String>,
    /// Its mail address; an empty text takes it away.
    pub mail: Option<String>,
    /// After how long it expires, counted from now; a span of zero means never.
    pub expires: Option<Span>,
    /// Whether it may sign in, and use its rights.
    pub enabled: Option<bool>,
    /// The groups to put it into.
    pub join: Vec<String>,
    /// The groups to take it out of.
    pub quit: Vec<String>,
}

impl Operation for SetUser {
    type Answer = Whole<User>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/users/{user}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }

    /// Who puts users into groups gives what is granted to these, wherever that is.
    fn parts(&self) -> Vec<Resource<'_>> {
        let has_groups = !self.join.is_empty() || !self.quit.is_empty();
        has_groups.then_some(Resource::Root).into_iter().collect()
    }
}

/// Removes a user for good, with its tokens and the grants to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveUser {
    /// Which user.
    pub user: String,
}

impl Operation for RemoveUser {
    type Answer = Whole<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/users/{user}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// Gives a user another password. All sessions of the user end; its tokens end only on request.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "SetPassword")]
pub struct ChangePassword {
    /// Which user.
    pub user: String,
    /// The new password.
    pub password: String,
    /// The password that it has now: needed of users who change their own.
    #[serde(default)]
    pub current: Option<String>,
    /// Whether to revoke all tokens of the user in the same commit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoke_tokens: bool,
}

/// Omits the passwords.
impl std::fmt::Debug for ChangePassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ChangePassword({:?}, ..)", self.user)
    }
}

impl Operation for ChangePassword {
    type Answer = Whole<PasswordChanged>;
    const METHOD: Method = SetPassword::METHOD;
    const PATH: &'static str = SetPassword::PATH;
    const VERB: Verb = SetPassword::VERB;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// A user with a new password, and what became of its tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PasswordChanged {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The tokens that still work. Whoever knew the old password may have created some.
    #[serde(default)]
    pub tokens: Vec<Token>,
    /// The tokens that were revoked.
    #[serde(default)]
    pub revoked_tokens: Vec<Token>,
}

/// [`ChangePassword`] that keeps the tokens.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetPassword {
    /// Which user.
    pub user: String,
    /// The new password.
    pub password: String,
    /// The password that it has now: needed of users who change their own.
    #[serde(default)]
    pub current: Option<String>,
}

/// Without the passwords.
impl std::fmt::Debug for SetPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetPassword({:?}, ..)", self.user)
    }
}

impl Operation for SetPassword {
    type Answer = Whole<User>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/password";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// Asks whether a user may do something, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CanUser {
    /// Which user.
    pub user: String,
    /// The right, such as `settings.modify`.
    #[schemars(example = "settings.modify")]
    pub right: String,
    /// The path, such as `/settings/storage/nas1`.
    #[schemars(example = "/settings/storage/nas1")]
    pub path: String,
}

impl Operation for CanUser {
    type Answer = Whole<Verdict>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/users/{user}/can";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// Whether a user may do something.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// Whether it may.
    pub allowed: bool,
    /// What gives it the right, or what is missing or forbids it.
    pub reason: String,
    /// What would help where it may not.
    pub hint: Option<String>,
}
