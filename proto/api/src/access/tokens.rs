//! API tokens, with which programs act on behalf of a user.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, Span};

/// Lists the tokens that the caller may see, without their secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTokens {}

impl Operation for ListTokens {
    type Answer = Listed<Token>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/tokens";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Token {
    /// The token's name, with a suffix if two tokens have the same name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// The name of the user whose privileges the token has.
    pub user: String,
    /// The token's scopes: `read`, `all`, or `ROLE@PATH`.
    pub scopes: Vec<String>,
    /// When the token was created, as RFC 3339.
    pub created: String,
    /// When the token expires, as RFC 3339; `None` for never.
    pub expires: Option<String>,
    /// When the token was last used, accurate to the hour, as RFC 3339.
    pub used: Option<String>,
}

impl Restricted for Token {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::AccessAudit.on(Resource::Token(&self.id)))
    }
}

/// Creates a token. Its secret is returned only in this response.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// The token's name.
    pub name: String,
    /// The user whose privileges the token gets.
    pub user: String,
    /// The token's scopes, which are additive: `read` (the default; no secrets), `secrets` (read
    /// settings including secrets), `all` (everything the user may do except managing access), or
    /// `ROLE@PATH`.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// Time until the token expires; `None` is 90 days, and zero means never.
    #[serde(default)]
    pub ttl: Option<Span>,
    /// The user's password. Required when users who signed in with a password create a token for
    /// themselves.
    #[serde(default)]
    pub current: Option<String>,
}

/// Omits the password.
impl std::fmt::Debug for CreateToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CreateToken({:?}, {:?}, {:?}, ..)", self.name, self.user, self.scopes)
    }
}

impl Operation for CreateToken {
    type Answer = JsonResponse<CreatedToken>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/tokens";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("token.create");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// A new token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    /// The secret, which a program sends as `Authorization: Bearer TOKEN`.
    pub token: String,
    /// The same as `USER@REALM!NAME=SECRET`, for the clients of the Proxmox API. Empty from 0.4.
    #[serde(default)]
    pub proxmox: String,
    /// The token's stored metadata.
    pub about: Token,
}

/// Omits the secret.
impl std::fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CreatedToken({:?}, ..)", self.about)
    }
}

/// Permanently revokes a token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeToken {
    /// The token's name or id.
    pub token: String,
}

impl Operation for RevokeToken {
    type Answer = JsonResponse<Token>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/tokens/{token}";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("token.revoke");

    fn resource(&self) -> Resource<'_> {
        Resource::Token(&self.token)
    }
}
