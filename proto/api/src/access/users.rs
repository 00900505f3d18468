//! Cluster users.

use peerage_access_proto::{Privilege, RealmUserState, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Gone, Token};
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, Span};

/// Lists the users visible to the caller, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUsers {}

impl Operation for ListUsers {
    type Answer = Listed<UserDetails>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/users";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The user's name, with a suffix if two users have the same name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// Whether the user may sign in and use their privileges.
    pub enabled: bool,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The e-mail address.
    pub mail: Option<String>,
    /// When the account expires, as RFC 3339; `None` for never.
    pub expires: Option<String>,
    /// The groups that the user directly belongs to.
    pub groups: Vec<String>,
    /// Whether the user has a password.
    pub password: bool,
    /// The number of unused recovery codes; `None` if TOTP is not enabled.
    #[serde(default)]
    pub codes: Option<u32>,
}

impl Restricted for User {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::AccessAudit.on(Resource::Account(&self.id)))
    }
}

/// Adds a user.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddUser {
    /// The user's name.
    #[schemars(example = &"ada")]
    pub name: String,
    /// The password; with `None`, the user cannot sign in by password yet.
    pub password: Option<String>,
    /// An optional comment.
    pub comment: Option<String>,
    /// The e-mail address.
    pub mail: Option<String>,
    /// Time until the account expires; `None` for never.
    pub expires: Option<Span>,
    /// The groups to add the user to.
    pub groups: Vec<String>,
}

impl Operation for AddUser {
    type Answer = JsonResponse<User>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("user.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }

    /// Group membership confers the group's grants on any path, so changing it requires the
    /// privilege on `/`.
    fn parts(&self) -> Vec<Resource<'_>> {
        (!self.groups.is_empty()).then_some(Resource::Root).into_iter().collect()
    }
}

/// Updates a user. Omitted fields are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetUser {
    /// The user's name or id.
    pub user: String,
    /// The new name.
    pub name: Option<String>,
    /// The new comment; an empty string removes it.
    pub comment: Option<String>,
    /// The new e-mail address; an empty string removes it.
    pub mail: Option<String>,
    /// Time from now until the account expires; zero means never.
    pub expires: Option<Span>,
    /// Whether the user may sign in and use their privileges.
    pub enabled: Option<bool>,
    /// The groups to add the user to.
    pub join: Vec<String>,
    /// The groups to remove the user from.
    pub quit: Vec<String>,
}

impl Operation for SetUser {
    type Answer = JsonResponse<User>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/users/{user}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("user.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }

    /// Group membership confers the group's grants on any path, so changing it requires the
    /// privilege on `/`.
    fn parts(&self) -> Vec<Resource<'_>> {
        let has_groups = !self.join.is_empty() || !self.quit.is_empty();
        has_groups.then_some(Resource::Root).into_iter().collect()
    }
}

/// Permanently removes a user, with their tokens and grants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveUser {
    /// The user's name or id.
    pub user: String,
}

impl Operation for RemoveUser {
    type Answer = JsonResponse<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/users/{user}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("user.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// Changes a user's password and ends all their sessions. Tokens are revoked only on request.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetPassword {
    /// The user's name or id.
    pub user: String,
    /// The new password.
    pub password: String,
    /// The current password. Required when users change their own.
    #[serde(default)]
    pub current: Option<String>,
    /// Whether to revoke all tokens of the user in the same commit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revoke_tokens: bool,
}

/// Omits the passwords.
impl std::fmt::Debug for SetPassword {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "SetPassword({:?}, ..)", self.user)
    }
}

impl Operation for SetPassword {
    type Answer = JsonResponse<PasswordChanged>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/password";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("user.password");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// The result of a password change: the user and the state of their tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PasswordChanged {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The tokens that are still valid. Anyone who knew the old password may have created some of
    /// them.
    #[serde(default)]
    pub tokens: Vec<Token>,
    /// The tokens that were revoked.
    #[serde(default)]
    pub revoked_tokens: Vec<Token>,
}

/// Checks whether a user has a privilege on a path, and explains why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CanUser {
    /// The user's name or id.
    pub user: String,
    /// The privilege, such as `settings.modify`.
    #[schemars(example = "settings.modify")]
    pub right: String,
    /// The path, such as `/settings/storage/nas1`.
    #[schemars(example = "/settings/storage/nas1")]
    pub path: String,
}

impl Operation for CanUser {
    type Answer = JsonResponse<Verdict>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/users/{user}/can";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// The result of a permission check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Verdict {
    /// Whether the user has the privilege.
    pub allowed: bool,
    /// What grants the privilege, or what is missing or denies it.
    pub reason: String,
    /// How to obtain the privilege, if the user lacks it.
    pub hint: Option<String>,
}

/// A user, with the link to a realm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserDetails {
    /// The user.
    #[serde(flatten)]
    pub user: User,
    /// The link; null for a local user.
    #[serde(default)]
    pub realm: Option<UserRealm>,
}

/// A user's link to a realm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserRealm {
    /// The realm.
    pub name: String,
    /// What identifies the user there.
    pub subject: String,
    /// Whether the realm gives the user access.
    pub state: RealmUserState,
    /// When the user's API tokens stop working without another sign-in, as RFC 3339; null if they do not.
    pub tokens_end: Option<String>,
    /// The groups that the realm's rules give the user.
    pub groups: Vec<String>,
}

impl UserDetails {
    /// Returns the user's own groups, and those from the realm.
    pub fn all_groups(&self) -> Vec<&str> {
        let mapped_groups = self.realm.iter().flat_map(|link| &link.groups);
        self.user.groups.iter().chain(mapped_groups).map(String::as_str).collect()
    }
}

impl Restricted for UserDetails {
    fn requirement(&self) -> Option<Requirement<'_>> {
        self.user.requirement()
    }
}

/// Returns a user's ID in the Proxmox API, which has a realm, and no space, colon or slash.
pub fn proxmox_user_id(name: &str) -> String {
    let name = name.replace(|letter: char| letter.is_whitespace() || ":/!=".contains(letter), "_");
    if name.contains('@') { name } else { format!("{name}@pve") }
}
