//! Engine actions: operations that take only a running guest, and that its engine carries out in
//! one call, such as a reset.
//!
//! Each is described here once. Its route, handler, task, command and entry in the power menu
//! follow from that description. Unlike a [power action](super::Action), it leaves the guest's state
//! as it is, so only the engine's response shows that it has happened.

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::{GuestOperation, GuestOutcome, GuestRef};
use peerage_inventory::{Engine, GuestKey, Kind};
use peerage_settings::Help;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Guest;
use super::snapshots::AcceptedJob;
use crate::{JsonResponse, Method, Operation, Recording};

/// The description of an engine action.
#[derive(Debug)]
pub struct ActionSpec {
    /// The last segment of its route, its command below `peerage guest`, and the verb of its task.
    pub name: &'static str,
    /// What it requires on the guest.
    pub privilege: Privilege,
    /// Builds the request to the engine.
    pub operation: fn(GuestRef) -> GuestOperation,
    /// What the engine responds when it has done it.
    pub outcome: GuestOutcome,
    /// Returns whether the guests of an engine and a kind have it.
    pub is_offered: fn(Engine, Kind) -> bool,
    /// Whether the guest boots again, and so forgets a request to shut down.
    pub reboots: bool,

    /// The first line of the command's help.
    pub summary: &'static str,
    /// The rest of that help.
    pub details: &'static str,
    /// The text of its entry in the power menu.
    pub label: Help,
    /// What its confirmation says, with the placeholders `{guest}` and `{node}`.
    pub consequence: Help,

    /// The last line of its task.
    pub success: &'static str,
    /// Why its task cannot be cancelled, and what to do instead.
    pub cancel_remedy: &'static str,
    /// The error for a guest that lacks it.
    pub refusal: &'static str,
    /// Returns what to do instead, given that guest's name.
    pub alternative: fn(&str) -> String,
    /// Why a filter skips such a guest.
    pub skip_reason: &'static str,
}

/// The request of an engine action.
pub trait EngineAction: Operation<Answer = JsonResponse<AcceptedJob>> + Sync {
    /// Its description.
    const SPEC: &'static ActionSpec;

    /// Returns the request for a guest of the node with this name or ID.
    fn new(node: String, guest: GuestKey) -> Self;

    /// Returns the name or ID of the node.
    fn node(&self) -> &str;

    /// Returns the guest.
    fn guest(&self) -> GuestKey;

    /// Returns the request for a listed guest.
    fn for_guest(guest: &Guest) -> Self {
        Self::new(guest.node_id.clone(), GuestKey { engine: guest.engine, key: guest.key.clone() })
    }
}

/// Defines the request type of an engine action. Its doc comment goes into the OpenAPI document.
macro_rules! engine_action {
    ($(#[$doc:meta])* $request:ident { name: $name:literal, $($fields:tt)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
        #[serde(deny_unknown_fields)]
        pub struct $request {
            /// The node that runs the VM.
            pub node: String,
            /// The engine that runs the VM.
            pub engine: Engine,
            /// The VM's key, which is its id.
            pub key: String,
        }

        impl EngineAction for $request {
            const SPEC: &'static ActionSpec = &ActionSpec { name: $name, $($fields)* };

            fn new(node: String, GuestKey { engine, key }: GuestKey) -> Self {
                Self { node, engine, key }
            }

            fn node(&self) -> &str {
                &self.node
            }

            fn guest(&self) -> GuestKey {
                GuestKey { engine: self.engine, key: self.key.clone() }
            }
        }

        impl Operation for $request {
            type Answer = JsonResponse<AcceptedJob>;
            const METHOD: Method = Method::Post;
            const PATH: &'static str = concat!("guests/{node}/{engine}/{key}/", $name);
            const PRIVILEGE: Privilege = Self::SPEC.privilege;
            const TASK: Recording = Recording::ByHandler;

            fn resource(&self) -> Resource<'_> {
                Resource::Guest { node: &self.node, engine: self.engine.as_str(), key: &self.key }
            }
        }
    };
}

/// Calls a macro with the names of all request types in this module, in the order in which they are
/// shown to people.
#[macro_export]
macro_rules! engine_actions {
    ($each:ident) => {
        $each! { ResetGuest }
    };
}

macro_rules! specs {
    ($($request:ident),*) => { &[$($request::SPEC),*] };
}

/// The descriptions of all engine actions.
pub const ENGINE_ACTIONS: &[&ActionSpec] = engine_actions!(specs);

engine_action! {
    /// Resets a running VM of libvirt or Proxmox VE, like the reset button of a computer. Unsaved data
    /// is lost, and pending changes stay pending.
    ResetGuest {
        name: "reset",
        privilege: Privilege::GuestPower,
        operation: GuestOperation::Reset,
        outcome: GuestOutcome::Reset,
        is_offered: |engine, kind| {
            matches!(engine, Engine::Libvirt | Engine::Pve) && kind == Kind::Vm
        },
        reboots: true,

        summary: "Reset running VMs without a shutdown; unwritten data is lost",
        details: "This is the reset button of a computer, for a VM that hangs. Pending changes \
                  stay pending.",
        label: Help { english: "Reset", chinese: "重設" },
        consequence: Help {
            english: "{guest} on {node} boots again at once, and loses what it has not saved.",
            chinese: "{node} 上的 {guest} 會立即重新開機，尚未儲存的資料將會遺失。",
        },

        success: "it was reset",
        cancel_remedy: "a reset cannot be withdrawn: wait for the task to end",
        refusal: "only VMs of libvirt and Proxmox VE can be reset",
        alternative: |name| format!("run `peerage guest kill {name}`, and start it again"),
        skip_reason: "it is not a VM of libvirt or Proxmox VE",
    }
}
