//! Grants: who has which role, and where.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Item, Listed, Method, Operation, Span, Whole};

/// Lists the grants that the caller may see: first what holds by default, then the others.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGrants {}

impl Operation for ListGrants {
    type Answer = Listed<Grant>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/grants";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A role, granted to somebody on a path; or forbidden.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// Its id, in full; `default:RANK` of what holds by default.
    pub id: String,
    /// `user:NAME`, `group:NAME`, `token:NAME`, `local:RANK` or `local:RANK@NODE`.
    pub to: String,
    /// The name of the role.
    pub role: String,
    /// The path, with names.
    pub path: String,
    /// Whether it also holds below the path.
    pub propagate: bool,
    /// Whether it takes the role's rights away, whoever grants them.
    pub forbid: bool,
    /// When it ends by itself, as RFC 3339.
    pub until: Option<String>,
    /// Whether it has ended by itself.
    #[serde(default)]
    pub expired: bool,
    /// Until when it counts for nothing, as RFC 3339, while somebody tries how it is without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rests_until: Option<String>,
    /// Why it was made.
    pub reason: Option<String>,
    /// Who made it.
    pub by: Option<String>,
}

impl Item for Grant {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Access).on(Resource::Grant(&self.id)))
    }
}

/// Grants a role, or forbids it. It takes the right `access.modify` on the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddGrant {
    /// To whom: `user:NAME`, `group:NAME`, `token:NAME`, or `local:root|group|others` with an
    /// optional `@NODE`.
    pub to: String,
    /// The role.
    pub role: String,
    /// The path, such as `/` or `/settings/storage`.
    pub path: String,
    /// Whether it also holds below the path.
    #[serde(default = "yes")]
    pub propagate: bool,
    /// After how long it ends by itself; `None` for never.
    #[serde(default)]
    pub until: Option<Span>,
    /// Why it is made.
    #[serde(default)]
    pub reason: Option<String>,
    /// Whether to take the role's rights away, whoever grants them.
    #[serde(default)]
    pub forbid: bool,
}

fn yes() -> bool {
    true
}

impl Operation for AddGrant {
    type Answer = Whole<Grant>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/grants";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Path(&self.path)
    }
}

/// Ends a grant, for good or for a trial.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveGrant {
    /// Its id, or the first eight digits of it; `default:others` and the like for the grants that hold
    /// from the beginning.
    pub id: String,
    /// For how long it counts for nothing, a day at most; then it holds again by itself. `None` ends it for
    /// good.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub try_for: Option<Span>,
}

impl Operation for RemoveGrant {
    type Answer = Whole<Grant>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/grants/{id}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Grant(&self.id)
    }
}
