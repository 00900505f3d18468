//! Operations that change guests and nodes: power actions and tags.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_inventory::{Action, DEADLINE, DEADLINE_MAX, Engine, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, Span, WRITE_TIMEOUT, WithVmWarnings};

/// Starts, stops, restarts, kills, pauses or resumes a guest, and waits for completion. A guest
/// that does not stop in time is reported as a failure. Only Docker and Podman kill it in that
/// case, which the response reports. A restart shuts down and starts a VM that has pending changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PowerGuest {
    /// The node that runs the guest.
    pub node: String,
    /// The engine that runs the guest, such as Docker or libvirt.
    pub engine: Engine,
    /// The guest's key: the name of a container or the id of a VM.
    pub key: String,
    /// The action to perform.
    pub action: Action,
    /// The timeout, at most one hour. By default the agent waits 60 s, and Docker and Podman use
    /// the container's own stop timeout.
    #[serde(default)]
    pub timeout: Option<Span>,
    /// An idempotency key of at most 64 letters, digits and hyphens. For one hour, a request with
    /// the same key for the same guest returns the first result and does nothing. The agent
    /// generates one if it is omitted.
    #[serde(default)]
    pub operation: Option<String>,
}

impl Operation for PowerGuest {
    type Answer = JsonResponse<Powered>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/power";
    const PRIVILEGE: Privilege = Privilege::GuestPower;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }

    fn timeout(&self) -> Duration {
        match self.engine {
            // The guest may have a timeout of its own, and HA acts with a delay.
            Engine::Pve | Engine::Docker | Engine::Podman => {
                self.timeout.map_or(DEADLINE_MAX, Span::duration) + 2 * WRITE_TIMEOUT
            }
            // With pending changes, a start follows the shutdown.
            Engine::Libvirt if self.action == Action::Restart => {
                self.timeout.map_or(DEADLINE, Span::duration) + DEADLINE + 2 * WRITE_TIMEOUT
            }
            _ => self.timeout.map_or(DEADLINE, Span::duration) + WRITE_TIMEOUT,
        }
    }
}

/// Starts a power action in the background, and returns its task. The task's result is the response
/// of `power`, which waits instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StartPowerTask {
    /// The node that runs the guest.
    pub node: String,
    /// The engine that runs the guest, such as Docker or libvirt.
    pub engine: Engine,
    /// The guest's key: the name of a container or the id of a VM.
    pub key: String,
    /// The action to perform.
    pub action: Action,
    /// The timeout, at most one hour. By default the agent waits 60 s, and Docker and Podman use
    /// the container's own stop timeout.
    #[serde(default)]
    pub timeout: Option<Span>,
    /// An idempotency key of at most 64 letters, digits and hyphens. For one hour, a request with
    /// the same key for the same guest does nothing, and returns the first task or, if the agent
    /// has restarted since, a task that fails. The agent generates one if it is omitted.
    #[serde(default)]
    pub operation: Option<String>,
}

impl Operation for StartPowerTask {
    type Answer = JsonResponse<PowerTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/power-task";
    const PRIVILEGE: Privilege = Privilege::GuestPower;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

impl From<PowerGuest> for StartPowerTask {
    fn from(request: PowerGuest) -> Self {
        let PowerGuest { node, engine, key, action, timeout, operation } = request;
        Self { node, engine, key, action, timeout, operation }
    }
}

impl From<StartPowerTask> for PowerGuest {
    fn from(request: StartPowerTask) -> Self {
        let StartPowerTask { node, engine, key, action, timeout, operation } = request;
        Self { node, engine, key, action, timeout, operation }
    }
}

/// A power action that runs in the background.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PowerTask {
    /// The ID of its task.
    pub task: String,
    /// The id of the operation.
    pub operation: String,
}

/// The result of a power action.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Powered {
    /// The id of the operation.
    pub operation: String,
    /// The guest, as `NODE/ENGINE:NAME`.
    pub guest: String,
    /// The requested action.
    pub action: Action,
    /// Whether the action changed the guest's state. False if the guest was already in the target
    /// state.
    pub changed: bool,
    /// The state of the guest afterwards.
    pub state: State,
    /// A description of the outcome.
    pub message: String,
}

/// Adds and removes tags on a guest. Tags are bound to the guest's key, so they survive when a
/// container is recreated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagGuest {
    /// The node that runs the guest.
    pub node: String,
    /// The engine that runs the guest, such as Docker or libvirt.
    pub engine: Engine,
    /// The guest's key: the name of a container or the id of a VM.
    pub key: String,
    /// The tags to add.
    #[serde(default)]
    pub add: Vec<String>,
    /// The tags to remove.
    #[serde(default)]
    pub remove: Vec<String>,
}

impl Operation for TagGuest {
    type Answer = JsonResponse<WithVmWarnings<Tagged>>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/tags";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("guest.tag");

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// Adds and removes tags on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagNode {
    /// The node to tag.
    pub node: String,
    /// The tags to add.
    #[serde(default)]
    pub add: Vec<String>,
    /// The tags to remove.
    #[serde(default)]
    pub remove: Vec<String>,
}

impl Operation for TagNode {
    type Answer = JsonResponse<WithVmWarnings<Tagged>>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "members/{node}/tags";
    const PRIVILEGE: Privilege = Privilege::NodeModify;
    const TASK: Recording = Recording::As("node.tag");

    fn resource(&self) -> Resource<'_> {
        Resource::Node(&self.node)
    }
}

/// The tags of a node or a guest after a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Tagged {
    /// The node, or the guest as `NODE/ENGINE:KEY`.
    pub name: String,
    /// The tags assigned in peerage.
    pub tags: Vec<String>,
}
