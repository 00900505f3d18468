//! Commands, files and passwords in a VM, through its QEMU guest agent.

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::guest_agent::{FileTransfer, GuestAgentError, uses_guest_agent};
use peerage_inventory::Engine;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::snapshots::AcceptedJob;
use crate::duplex::Duplex;
use crate::{JsonResponse, Method, Operation, Recording};

/// Runs a command in a VM, or copies a file, with the messages of a console. It also needs
/// `guest.audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OpenGuestAgent {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
}

impl Operation for OpenGuestAgent {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/agent";
    const PRIVILEGE: Privilege = Privilege::GuestAgent;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}

/// Sets the password of an account in a running VM, through its guest agent. It also needs
/// `guest.audit`. The task has ended when the response arrives.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetGuestPassword {
    /// The name or ID of its node.
    pub node: String,
    /// Its engine.
    pub engine: Engine,
    /// Its key.
    pub key: String,
    /// The account in the VM.
    pub user: String,
    /// The new password, which is not stored.
    pub password: String,
}

impl Operation for SetGuestPassword {
    type Answer = JsonResponse<AcceptedJob>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "guests/{node}/{engine}/{key}/password";
    const PRIVILEGE: Privilege = Privilege::GuestAgent;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
    }
}
