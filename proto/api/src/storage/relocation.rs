//! The operations that give a storage a new path, and make its VMs follow.

use std::time::Duration;

use peerage_access_proto::{Privilege, Resource};
use peerage_guest::vm::{RelocationStep, VmId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::guests::vms::{VmTask, vm_resource};
use crate::{JsonResponse, Method, Operation, Recording, Span, Wait};

/// Gives a storage a new directory, to which its files have been copied or moved. Its VMs must be
/// stopped, and the caller needs `guest.modify` on each. With the current directory, it updates the
/// VMs that still use another.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MoveStorage {
    /// The storage's document, such as `storage/nas1`.
    pub path: String,
    /// The new value of its field `path`.
    pub directory: String,
    /// How many nodes must have the setting before the task goes on.
    #[serde(default)]
    pub wait: Wait,
    /// How long to wait for those nodes; `None` is ten seconds.
    #[serde(default)]
    pub timeout: Option<Span>,
}

impl Operation for MoveStorage {
    type Answer = JsonResponse<StorageMove>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "move/{*path}";
    const PRIVILEGE: Privilege = Privilege::SettingsModify;
    // A forwarded call could not ask the nodes of the VMs.
    const IS_FORWARDABLE: bool = false;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        Resource::Setting(&self.path)
    }

    fn timeout(&self) -> Duration {
        // Each VM is checked before the job starts.
        Duration::from_secs(300)
    }
}

/// A move that has passed its first checks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StorageMove {
    /// The ID of its task, whose result is that of a write to the settings. Null if there is nothing
    /// to change.
    pub task: Option<String>,
    /// The VMs that follow the storage, as `NODE/NAME`.
    pub vms: Vec<String>,
}

/// Carries out one step of a storage's move for one VM. It also needs `settings.modify` on the
/// storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RelocateVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// The ID of the storage.
    pub storage: String,
    /// The storage's new directory. For `switch`, the settings must have it.
    pub directory: String,
    /// The step. `check` starts no task.
    #[serde(default)]
    pub step: RelocationStep,
}

impl Operation for RelocateVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/relocate";
    const PRIVILEGE: Privilege = Privilege::GuestModify;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(90)
    }
}
