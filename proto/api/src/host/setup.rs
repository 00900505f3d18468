//! The operation with which `peerage setup` registers its host's storage and NAT network.

use peerage_access_proto::{Privilege, Resource};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, TaskSpec};

/// Adds this node to the storage `local` and to the NAT network, and creates them if they are
/// missing. A node that is not a member yet does so once it is one. This changes only settings: the
/// host applies them as far as root allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RegisterHost {
    /// Whether to register the storage.
    pub storage: bool,
    /// Whether the host's VMs use the NAT network. `false` only forgets an earlier choice, and null
    /// keeps it without registering anything.
    pub nat: Option<bool>,
    /// Whether to only return what would be done.
    pub dry_run: bool,
}

impl Operation for RegisterHost {
    type Answer = JsonResponse<HostRegistration>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "host-registration";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    const IS_FORWARDABLE: bool = false;
    const TASK: Recording = Recording::As("node.setup");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }

    fn task(&self) -> Option<TaskSpec<'_>> {
        if self.dry_run { None } else { Self::TASK.spec() }
    }
}

/// What a registration has done, or would do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostRegistration {
    /// The storage, if it was requested.
    pub storage: Option<RegisteredPart>,
    /// The NAT network, if it was requested.
    pub nat: Option<RegisteredPart>,
    /// Whether an earlier request has chosen the NAT network for this host.
    pub had_nat: bool,
}

/// The registration of a storage or a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RegisteredPart {
    /// The ID of the storage or the vnet.
    pub name: String,
    /// What is done.
    pub action: RegistrationAction,
    /// The storage's directory, or the vnet's subnet. Null if it has none yet.
    pub location: Option<String>,
    /// The paths of its documents. Empty while the node is not a member.
    pub paths: Vec<String>,
}

/// What a registration does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RegistrationAction {
    /// Creates the settings.
    Create,
    /// Adds the node to the settings that another host has registered.
    AddNode,
    /// Nothing, because the node is registered.
    Keep,
    /// Nothing, because a user's storage of that name serves the node's VMs.
    UseExisting,
    /// Saves the request until the node is a member.
    Defer,
    /// Nothing, because the request is already saved until the node is a member.
    Deferred,
}

impl RegistrationAction {
    /// Returns whether the action changes anything.
    pub fn is_change(self) -> bool {
        matches!(self, Self::Create | Self::AddNode | Self::Defer)
    }
}
