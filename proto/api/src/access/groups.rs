//! Groups of users, and roles, which are sets of rights.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Gone;
use crate::{Item, Listed, Method, Operation, Whole};

/// Lists the groups, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListGroups {}

impl Operation for ListGroups {
    type Answer = Listed<Group>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "access/groups";
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }
}

/// A group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Group {
    /// Its name; with a suffix where two groups were given the same name.
    pub name: String,
    /// Its id, in full.
    pub id: String,
    /// What an administrator noted.
    pub comment: Option<String>,
    /// The groups that it is in.
    pub groups: Vec<String>,
    /// The users in it, also through other groups.
    pub users: Vec<String>,
}

impl Item for Group {
    fn right(&self) -> Option<Right<'_>> {
        None
    }
}

/// Adds a group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddGroup {
    /// Its name.
    #[schemars(example = &"operators")]
    pub name: String,
    /// What to note.
    pub comment: Option<String>,
    /// The groups to put it into.
    pub groups: Vec<String>,
}

impl Operation for AddGroup {
    type Answer = Whole<Group>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/groups";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Changes a group. What is not given stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetGroup {
    /// Which group.
    pub group: String,
    /// Its new name.
    pub name: Option<String>,
    /// What to note; an empty text takes the note away.
    pub comment: Option<String>,
    /// The groups to put it into.
    pub join: Vec<String>,
    /// The groups to take it out of.
    pub quit: Vec<String>,
}

impl Operation for SetGroup {
    type Answer = Whole<Group>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/groups/{group}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Removes a group for good, with the grants to it. Its users stay.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveGroup {
    /// Which group.
    pub group: String,
}

impl Operation for RemoveGroup {
    type Answer = Whole<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/groups/{group}";
    const VERB: Verb = Verb::modify(Area::Access);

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
    const VERB: Verb = Verb::audit(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Access
    }
}

/// A role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Its id, in full; of a built-in role its name.
    pub id: String,
    /// Whether every Data Center has it. It cannot be changed then.
    pub built_in: bool,
    /// What it is for.
    pub comment: Option<String>,
    /// Its rights, such as `settings.modify`.
    pub rights: Vec<String>,
}

impl Item for Role {
    fn right(&self) -> Option<Right<'_>> {
        None
    }
}

/// An example of a role's rights. In the attribute itself, a list would need more of syn than it has by
/// default.
const SOME_RIGHTS: [&str; 1] = ["settings.modify"];

/// Adds a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AddRole {
    /// Its name.
    #[schemars(example = &"storage")]
    pub name: String,
    /// What it is for.
    pub comment: Option<String>,
    /// Its rights, such as `settings.modify`.
    #[schemars(example = SOME_RIGHTS)]
    pub rights: Vec<String>,
}

impl Operation for AddRole {
    type Answer = Whole<Role>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "access/roles";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Changes a role that is not built in. What is not given stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct SetRole {
    /// Which role.
    pub role: String,
    /// Its new name.
    pub name: Option<String>,
    /// What it is for; an empty text takes that away.
    pub comment: Option<String>,
    /// All its rights from now on.
    pub rights: Option<Vec<String>>,
}

impl Operation for SetRole {
    type Answer = Whole<Role>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "access/roles/{role}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}

/// Removes a role that is not built in, with the grants of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveRole {
    /// Which role.
    pub role: String,
}

impl Operation for RemoveRole {
    type Answer = Whole<Gone>;
    const METHOD: Method = Method::Delete;
    const PATH: &'static str = "access/roles/{role}";
    const VERB: Verb = Verb::modify(Area::Access);

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}
