//! Grants (permissions): which principal has which role on which path.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted, Span, default_true};

/// Lists the grants visible to the caller, default grants first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGrants {}

impl Operation for ListGrants {
    type Answer = Listed<CheckedGrant>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/grants";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A role granted or denied to a principal on a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Grant {
    /// The full id. For a default grant: `default:root`, `default:group` or `default:others`.
    pub id: String,
    /// Who the role is granted to: `user:NAME`, `group:NAME`, `token:NAME`, or
    /// `local:root|group|others` with an optional `@NODE`.
    pub to: String,
    /// The name of the role.
    pub role: String,
    /// The path, with names instead of ids.
    pub path: String,
    /// Whether the grant also applies below the path.
    pub propagate: bool,
    /// Whether the grant denies the role's privileges, overriding all other grants.
    pub forbid: bool,
    /// When the grant expires, as RFC 3339.
    pub until: Option<String>,
    /// Whether the grant has expired.
    #[serde(default)]
    pub expired: bool,
    /// If the grant was removed for a trial period, when it takes effect again, as RFC 3339.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rests_until: Option<String>,
    /// The reason for the grant.
    pub reason: Option<String>,
    /// Who created the grant.
    pub by: Option<String>,
}

impl Restricted for Grant {
    fn requirement(&self) -> Option<Requirement<'_>> {
        Some(Privilege::AccessAudit.on(Resource::Grant(&self.id)))
    }
}

/// A role granted or denied to a principal on a path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CheckedGrant {
    /// The grant.
    #[serde(flatten)]
    pub grant: Grant,
    /// Why its path matches nothing, and which path may have been meant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

impl Restricted for CheckedGrant {
    fn requirement(&self) -> Option<Requirement<'_>> {
        self.grant.requirement()
    }
}

/// Grants or denies a role. Requires the privilege `access.modify` on the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddGrant {
    /// The principal: `user:NAME`, `group:NAME`, `token:NAME`, or `local:root|group|others` with an
    /// optional `@NODE`.
    pub to: String,
    /// The role.
    pub role: String,
    /// The path, such as `/` or `/settings/storage`.
    pub path: String,
    /// Whether the grant also applies below the path.
    #[serde(default = "default_true")]
    pub propagate: bool,
    /// Time until the grant expires; `None` for never.
    #[serde(default)]
    pub until: Option<Span>,
    /// The reason for the grant.
    #[serde(default)]
    pub reason: Option<String>,
    /// Whether to deny the role's privileges, overriding all other grants.
    #[serde(default)]
    pub forbid: bool,
}

impl Operation for AddGrant {
    type Answer = JsonResponse<CheckedGrant>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/grants";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("grant.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Path(&self.path)
    }
}

/// Removes a grant, permanently or for a trial period.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveGrant {
    /// The grant's id or its first eight digits; `default:others` and the like for default grants.
    pub id: String,
    /// How long to suspend the grant, at most one day; it is then restored automatically. `None`
    /// removes it permanently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub try_for: Option<Span>,
}

impl Operation for RemoveGrant {
    type Answer = JsonResponse<Grant>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/grants/{id}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("grant.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Grant(&self.id)
    }
}
