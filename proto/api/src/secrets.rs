//! Secrets that somebody has to set anew.

use peerage_model::access::{Area, Resource, Right, Verb};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Item, Listed, Method, Operation};

/// Lists the secrets that nodes know which are gone, until somebody sets new ones. Change such a password
/// where it is used first, then here.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListExposed {}

impl Operation for ListExposed {
    type Answer = Listed<ExposedSecret>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "secrets";
    const VERB: Verb = Verb::audit(Area::Settings);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// What the path of a secret begins with that is no setting, but the key for the codes of the user whose
/// name follows.
pub const OF_USERS: &str = "access/users/";

/// A secret that is to be set anew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExposedSecret {
    /// The document; `access/users/NAME` for the key of a user's codes.
    pub path: String,
    /// The field.
    pub field: String,
    /// The names of the nodes that are gone and could read it. Where there are none, no member can open it
    /// any more.
    pub known_to: Vec<String>,
}

impl Item for ExposedSecret {
    fn right(&self) -> Option<Right<'_>> {
        Some(Verb::audit(Area::Settings).on(Resource::Setting(&self.path)))
    }
}
