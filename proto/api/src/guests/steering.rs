//! Power and tags.

use std::time::Duration;

use peerage_model::access::{Area, Resource, Verb};
use peerage_model::guests::{Action, DEADLINE, Engine, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Method, Operation, Span, WRITING_MAX, Whole};

/// Starts, stops, restarts, kills, pauses or resumes a guest, and waits until that is done. A guest that has not stopped
/// in time is told as a failure; only Docker and Podman kill it then, and the answer says so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerGuest {
    /// Its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// What is to be done.
    pub action: Action,
    /// How long the guest is given, at most one hour. Without it the guest is waited for 60 s, and Docker and Podman
    /// keep to the container's own stop timeout.
    #[serde(default)]
    pub timeout: Option<Span>,
    /// An id of at most 64 letters, digits and hyphens. For one hour, a request with the same id for the same guest is
    /// answered with the result of the first, and does nothing. The agent makes one where there is none.
    #[serde(default)]
    pub operation: Option<String>,
}

impl Operation for PowerGuest {
    type Answer = Whole<Powered>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/power";
    const VERB: Verb = Verb::POWER;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.word(), key: &self.key }
    }

    fn patience(&self) -> Duration {
        self.timeout.map_or(DEADLINE, Span::duration) + WRITING_MAX
    }
}

/// An action that is done.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Powered {
    /// The id of the operation.
    pub operation: String,
    /// The guest, as `NODE/ENGINE:NAME`.
    pub guest: String,
    /// What was asked for.
    pub action: Action,
    /// Whether anything had to be done.
    pub changed: bool,
    /// The state of the guest afterwards.
    pub state: State,
    /// What has become of it.
    pub message: String,
}

/// Gives tags to a guest, and takes others away. They stay with its key, also when a container is made anew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagGuest {
    /// Its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// The tags that it gets.
    #[serde(default)]
    pub add: Vec<String>,
    /// The tags that it loses.
    #[serde(default)]
    pub remove: Vec<String>,
}

impl Operation for TagGuest {
    type Answer = Whole<Tagged>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/tags";
    const VERB: Verb = Verb::modify(Area::Node);

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.word(), key: &self.key }
    }
}

/// Gives tags to a node, and takes others away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagNode {
    /// Which node.
    pub node: String,
    /// The tags that it gets.
    #[serde(default)]
    pub add: Vec<String>,
    /// The tags that it loses.
    #[serde(default)]
    pub remove: Vec<String>,
}

impl Operation for TagNode {
    type Answer = Whole<Tagged>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "members/{node}/tags";
    const VERB: Verb = Verb::modify(Area::Node);

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// The tags of a node or a guest after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tagged {
    /// The node, or the guest as `NODE/ENGINE:KEY`.
    pub name: String,
    /// The tags that were given here.
    pub tags: Vec<String>,
}
