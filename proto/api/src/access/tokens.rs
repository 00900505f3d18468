//! API tokens, by which programs ask in the name of a user.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Item, Listed, Method, Operation, Span, Whole};

/// Lists the tokens that the caller may see, without their secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListTokens {}

impl Operation for ListTokens {
    type Answer = Listed<Token>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/tokens";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A token, without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Token {
    /// Its name; with a suffix where two tokens were given the same name.
    pub name: String,
    /// Its id, in full.
    pub id: String,
    /// The name of the user whose rights it has.
    pub user: String,
    /// What it may be used for: `read`, `all`, or `ROLE@PATH`.
    pub scopes: Vec<String>,
    /// When it was made, as RFC 3339.
    pub created: String,
    /// When it expires, as RFC 3339; `None` for never.
    pub expires: Option<String>,
    /// When it was used last, to the hour, as RFC 3339.
    pub used: Option<String>,
}

impl Item for Token {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Access).on(Resource::Token(&self.id)))
    }
}

/// Makes a token. Its text is told only in this answer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateToken {
    /// Its name.
    pub name: String,
    /// Whose rights it gets.
    pub user: String,
    /// What it may be used for: `read` (the default, without secrets), `secrets` (reading settings with their
    /// secrets), `all` that the user may do but to decide who may do what, or `ROLE@PATH`. Several add up.
    #[serde(default)]
    pub scopes: Vec<String>,
    /// After how long it expires; `None` is 90 days, a span of zero means never.
    #[serde(default)]
    pub ttl: Option<Span>,
    /// The password of the user: needed of users who make a token of their own while they are signed in
    /// with it.
    #[serde(default)]
    pub current: Option<String>,
}

/// Without the password.
impl std::fmt::Debug for CreateToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CreateToken({:?}, {:?}, {:?}, ..)", self.name, self.user, self.scopes)
    }
}

impl Operation for CreateToken {
    type Answer = Whole<CreatedToken>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/tokens";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// A new token.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CreatedToken {
    /// The token: what a program sends as `Authorization: Bearer TOKEN`.
    pub token: String,
    /// What is kept of it.
    pub about: Token,
}

/// Without the secret.
impl std::fmt::Debug for CreatedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CreatedToken({:?}, ..)", self.about)
    }
}

/// Ends a token for good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeToken {
    /// Its name, or its id.
    pub token: String,
}

impl Operation for RevokeToken {
    type Answer = Whole<Token>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/tokens/{token}";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Token(&self.token)
    }
}
