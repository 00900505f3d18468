//! The caller itself: who it is and what it may do, and the sessions in which it is signed in.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Item, Listed, Method, Operation, Whole};

/// Asks who the caller is, and what it may do.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetSelf {}

impl Operation for GetSelf {
    type Answer = Whole<Myself>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "self";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Own
    }
}

/// Who the caller is, and what it may do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Myself {
    /// Its name.
    pub name: String,
    /// How it came in: `socket`, `session` of a sign-in link, `session NODE`, `token ID` or `node ID`.
    pub via: String,
    /// Whether it is a user of the Data Center, and not of a host.
    pub user: bool,
    /// How many recovery codes it has left, where it shows one-time codes beside its password; else
    /// `None`.
    #[serde(default)]
    pub codes: Option<u32>,
    /// What it may do.
    pub rights: Vec<Held>,
}

/// A right that somebody has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Held {
    /// The right, such as `settings.modify`.
    pub right: String,
    /// Whether it holds on all paths; else it holds on some.
    pub everywhere: bool,
    /// What gives it.
    pub reason: String,
}

/// Makes a sign-in link for the caller, which is good once, for five minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MakeLink {}

impl Operation for MakeLink {
    type Answer = Whole<LinkMade>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "ui";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Own
    }
}

/// A sign-in link.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkMade {
    /// Where to open it in a browser.
    pub url: String,
    /// The same link at the other addresses of the node.
    #[serde(default)]
    pub others: Vec<String>,
    /// Until when it is good, as RFC 3339.
    pub expires: String,
}

/// Without the secret.
impl std::fmt::Debug for LinkMade {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LinkMade(.., {})", self.expires)
    }
}

/// Lists the sessions that the nodes have seen since their agents started: the caller's own, or those
/// of a user. A node that does not answer within two seconds is left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListSessions {
    /// Which user; `None` for the caller.
    pub user: Option<String>,
}

impl Operation for ListSessions {
    type Answer = Listed<Session>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/sessions";
    const VERB: Verb = Verb::audit(Area::Access);
    const ASKS_OTHERS: bool = true;

    fn resource(&self) -> Resource<'_> {
        self.user.as_deref().map_or(Resource::Own, Resource::Account)
    }
}

/// A session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// Its id, in full.
    pub id: String,
    /// Whose session it is.
    pub name: String,
    /// Whether it is the one that asks.
    pub current: bool,
    /// When somebody signed in, as RFC 3339.
    pub begun: String,
    /// When it was used last, as RFC 3339.
    pub used: String,
    /// When it ends in any case, as RFC 3339.
    pub ends: String,
    /// The address from which it was used last.
    pub address: Option<String>,
    /// What the browser calls itself.
    pub browser: Option<String>,
    /// The name of the node on which it was used last.
    pub node: String,
}

impl Item for Session {
    fn right(&self) -> Option<Right<'_>> {
        None
    }
}

/// Ends a session before its time, on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndSession {
    /// Its id, as the list tells it.
    pub id: String,
    /// Whose session it is; `None` for the caller's.
    #[serde(default)]
    pub user: Option<String>,
}

impl Operation for EndSession {
    type Answer = Whole<Session>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/sessions/{id}";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        self.user.as_deref().map_or(Resource::Own, Resource::Account)
    }
}

/// Ends all sessions of a user, on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignOut {
    /// Which user.
    pub user: String,
}

impl Operation for SignOut {
    type Answer = Whole<SignedOut>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/users/{user}/sign-out";
    const VERB: Verb = Verb::KEYS;

    fn resource(&self) -> Resource<'_> {
        Resource::Account(&self.user)
    }
}

/// A user that is signed out everywhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SignedOut {
    /// Its name.
    pub name: String,
}
