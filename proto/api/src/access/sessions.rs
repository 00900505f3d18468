//! The caller's identity, privileges and sessions.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, TaskSpec};

/// Returns the caller's identity and privileges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetSelf {}

impl Operation for GetSelf {
    type Answer = JsonResponse<CallerInfo>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "self";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Own
    }
}

/// The caller's identity and privileges.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Myself")]
pub struct CallerInfo {
    /// The caller's name.
    pub name: String,
    /// How the caller authenticated: `socket`, `session` (a sign-in link), `session NODE`,
    /// `token ID` or `node ID`.
    pub via: String,
    /// Whether the caller is a cluster user rather than a local user of a host.
    pub user: bool,
    /// The number of unused recovery codes; `None` if TOTP is not enabled.
    #[serde(default)]
    pub codes: Option<u32>,
    /// The caller's privileges.
    pub rights: Vec<HeldPrivilege>,
}

/// A privilege that the caller holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Held")]
pub struct HeldPrivilege {
    /// The privilege, such as `settings.modify`.
    pub right: String,
    /// Whether the privilege applies to all paths rather than only some.
    pub everywhere: bool,
    /// What grants the privilege.
    pub reason: String,
}

/// Creates a single-use sign-in link for the caller, valid for five minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MakeLink {}

impl Operation for MakeLink {
    type Answer = JsonResponse<LinkMade>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ui";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("sign-in.link");

    fn resource(&self) -> Resource<'_> {
        Resource::Own
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        Some(TaskSpec { subject: Some("access"), is_rate_limited: true, ..Self::TASK.spec()? })
    }
}

/// A sign-in link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkMade {
    /// The URL to open in a browser.
    pub url: String,
    /// The same link at the other addresses of the node.
    #[serde(default)]
    pub others: Vec<String>,
    /// When the link expires, as RFC 3339.
    pub expires: String,
}

/// Omits the URLs, which contain the sign-in secret.
impl std::fmt::Debug for LinkMade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LinkMade(.., {})", self.expires)
    }
}

/// Lists the sessions of the caller or of another user. Each node reports the sessions used on it
/// since its agent started. Nodes that do not respond within two seconds are omitted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListSessions {
    /// The user's name or id; `None` for the caller.
    pub user: Option<String>,
}

impl Operation for ListSessions {
    type Answer = Listed<Session>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/sessions";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        self.user.as_deref().map_or(Resource::Own, Resource::Account)
    }
}

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The full id.
    pub id: String,
    /// The name of the session's user.
    pub name: String,
    /// Whether this is the session that made the request.
    pub current: bool,
    /// When the user signed in, as RFC 3339.
    pub begun: String,
    /// When the session was last used, as RFC 3339.
    pub used: String,
    /// When the session expires regardless of use, as RFC 3339.
    pub ends: String,
    /// The client address of the last use.
    pub address: Option<String>,
    /// The browser's user agent.
    pub browser: Option<String>,
    /// The name of the node on which the session was last used.
    pub node: String,
}

impl Restricted for Session {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// Revokes a session on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndSession {
    /// The session's id, as shown in the session list.
    pub id: String,
    /// The session's user; `None` for the caller.
    #[serde(default)]
    pub user: Option<String>,
}

impl Operation for EndSession {
    type Answer = JsonResponse<Session>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/sessions/{id}";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("session.end");

    fn resource(&self) -> Resource<'_> {
        self.user.as_deref().map_or(Resource::Own, Resource::Account)
    }
}

/// Ends all sessions of a user, on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignOut {
    /// The user's name or id.
    pub user: String,
}

impl Operation for SignOut {
    type Answer = JsonResponse<SignedOut>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/sign-out";
    const PRIVILEGE: Privilege = Privilege::AccessKeys;
    const TASK: Recording = Recording::As("user.sign-out");

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// A user who has been signed out on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignedOut {
    /// The user's name.
    pub name: String,
}
