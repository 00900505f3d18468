//! User groups, and roles, which are sets of privileges.

use peerage_access_proto::{Privilege, Requirement, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Gone;
use crate::{JsonResponse, Listed, Method, Operation, Recording, Restricted};

/// Lists the groups, sorted by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGroups {}

impl Operation for ListGroups {
    type Answer = Listed<Group>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/groups";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// The group's name, with a suffix if two groups have the same name.
    pub name: String,
    /// The full id.
    pub id: String,
    /// An administrator's comment.
    pub comment: Option<String>,
    /// The groups that this group belongs to.
    pub groups: Vec<String>,
    /// The users in the group, including those in nested groups.
    pub users: Vec<String>,
}

impl Restricted for Group {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// Adds a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddGroup {
    /// The group's name.
    #[schemars(example = &"operators")]
    pub name: String,
    /// An optional comment.
    pub comment: Option<String>,
    /// The parent groups to add the new group to.
    pub groups: Vec<String>,
}

impl Operation for AddGroup {
    type Answer = JsonResponse<Group>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/groups";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("group.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Updates a group. Omitted fields are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetGroup {
    /// The group's name or id.
    pub group: String,
    /// The new name.
    pub name: Option<String>,
    /// The new comment; an empty string removes it.
    pub comment: Option<String>,
    /// The parent groups to add this group to.
    pub join: Vec<String>,
    /// The parent groups to remove this group from.
    pub quit: Vec<String>,
}

impl Operation for SetGroup {
    type Answer = JsonResponse<Group>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/groups/{group}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("group.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Permanently removes a group and its grants. Its users are kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveGroup {
    /// The group's name or id.
    pub group: String,
}

impl Operation for RemoveGroup {
    type Answer = JsonResponse<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/groups/{group}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("group.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Lists the roles, the built-in ones first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRoles {}

impl Operation for ListRoles {
    type Answer = Listed<Role>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/roles";
    const PRIVILEGE: Privilege = Privilege::AccessAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }
}

/// A role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Role {
    /// The role's name.
    pub name: String,
    /// The full id; for a built-in role, its name.
    pub id: String,
    /// Whether the role is built in. Built-in roles cannot be changed.
    pub built_in: bool,
    /// A description of the role.
    pub comment: Option<String>,
    /// The role's privileges, such as `settings.modify`.
    pub rights: Vec<String>,
}

impl Restricted for Role {
    fn requirement(&self) -> Option<Requirement<'_>> {
        None
    }
}

/// Example privileges for the OpenAPI schema. This is a constant because a list literal in the
/// `schemars` attribute would need a non-default feature of syn.
const EXAMPLE_RIGHTS: [&str; 1] = ["settings.modify"];

/// Adds a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddRole {
    /// The role's name.
    #[schemars(example = &"storage")]
    pub name: String,
    /// A description of the role.
    pub comment: Option<String>,
    /// The role's privileges, such as `settings.modify`.
    #[schemars(example = EXAMPLE_RIGHTS)]
    pub rights: Vec<String>,
}

impl Operation for AddRole {
    type Answer = JsonResponse<Role>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/roles";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("role.add");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Updates a custom role. Omitted fields are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetRole {
    /// The role's name or id.
    pub role: String,
    /// The new name.
    pub name: Option<String>,
    /// The new description; an empty string removes it.
    pub comment: Option<String>,
    /// The complete new list of privileges.
    pub rights: Option<Vec<String>>,
}

impl Operation for SetRole {
    type Answer = JsonResponse<Role>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/roles/{role}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("role.set");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Removes a custom role and all grants of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRole {
    /// The role's name or id.
    pub role: String,
}

impl Operation for RemoveRole {
    type Answer = JsonResponse<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/roles/{role}";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("role.remove");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}
