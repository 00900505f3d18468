//! The API operations that create, change, clone and remove the VMs that peerage manages.

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::{
    ByteSize, Capabilities, CdChange, CdDetails, CdOptions, CloneOptions, CloudInitDetails,
    CloudInitOptions, CloudInitSetting, DiskChange, DiskDetails, DiskGrowth, DiskMove, DiskOptions,
    Firmware, HardwareItem, ImageRef, NicChange, NicDetails, NicOptions, OsType, PendingChange,
    Startup, StorageUse, TEMPLATE_STATUS, VmChanges, VmDetails, VmHost, VmId, VmName, VmOptions,
    VmResult, VmStorage, container, fields, hardware, ssh_keys,
};
use peerage_inventory::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{JsonResponse, Method, Operation, Recording, deserialize_flag};

/// Shows what a node offers to VMs. It lists only the storages and networks that are active there,
/// and that the caller may use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetVmHost {
    /// The name or ID of the node.
    pub node: String,
    /// Whether to show what it offers to containers instead.
    #[serde(default, deserialize_with = "deserialize_flag")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub container: bool,
}

impl GetVmHost {
    /// Asks what `node` offers to a kind of guest.
    pub fn new(node: String, kind: Kind) -> Self {
        Self { node, container: kind == Kind::Container }
    }

    /// Returns the kind of guest that the request is about.
    pub fn kind(&self) -> Kind {
        if self.container { Kind::Container } else { Kind::Vm }
    }
}

impl Operation for GetVmHost {
    type Answer = JsonResponse<VmHost>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "hosts/{node}/vm-host";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// Shows the hardware of a VM, and its pending changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
}

impl Operation for GetVm {
    type Answer = JsonResponse<VmDetails>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vms/{node}/{uuid}";
    const PRIVILEGE: Privilege = Privilege::GuestAudit;
    const IS_AGGREGATED: bool = true;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }
}

/// Creates a VM. It needs `guest.create` on the node or the pool, and `settings.use` on each
/// storage and network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateVm {
    /// The name or ID of its node. The default is the one with the most free memory that has its
    /// storages and networks.
    #[serde(default)]
    pub node: Option<String>,
    /// Its name.
    pub name: VmName,
    /// Its hardware and contents.
    #[serde(default)]
    pub options: VmOptions,
    /// The name or ID of the pool that it joins; an empty string for none. A caller who may create
    /// VMs in only one pool, and not on the node, need not name it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Its tags. They need the privileges that tagging it would.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for CreateVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms";
    const PRIVILEGE: Privilege = Privilege::GuestCreate;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        // The handler checks the node or the pool.
        Resource::Anywhere
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// Changes a VM. It also needs `settings.use` on each storage and network that the change uses,
/// and `guest.console` to change cloud-init's user, SSH keys, password or user-data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangeVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// The changes.
    pub changes: VmChanges,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for ChangeVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Patch;
    const PATH: &'static str = "vms/{node}/{uuid}";
    const PRIVILEGE: Privilege = Privilege::GuestModify;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// Clones a VM or a template. It also needs what creating the clone would, on the node of the source
/// and on that of the clone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloneVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// The name of the clone.
    pub name: VmName,
    /// How the clone differs.
    #[serde(default)]
    pub options: CloneOptions,
    /// The name or ID of the pool that the clone joins; an empty string for none. For a caller who may
    /// not create VMs on the node, the default is the pool of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Its tags. They need the privileges that tagging it would.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for CloneVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/clone";
    const PRIVILEGE: Privilege = Privilege::GuestClone;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// Deletes a stopped VM with its disks, permissions and tags.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveVm {
    /// The name or ID of its node.
    pub node: String,
    /// Its UUID.
    pub uuid: VmId,
    /// Its name, as a confirmation.
    pub name: String,
    /// Whether its disks stay on their storages.
    #[serde(default)]
    pub keep_disks: bool,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for RemoveVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/{node}/{uuid}/remove";
    const PRIVILEGE: Privilege = Privilege::GuestModify;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        vm_resource(&self.node, &self.uuid)
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// Takes over a libvirt VM of this node. The helper refuses unless root has just run `peerage guest
/// adopt` for it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdoptVm {
    /// Its UUID.
    pub uuid: VmId,
    /// Whether to give an adopted VM back to libvirt instead. This also needs `guest.modify`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// Whether to only check it, and return the plan.
    #[serde(default)]
    pub dry_run: bool,
}

impl Operation for AdoptVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/adopt";
    const PRIVILEGE: Privilege = Privilege::GuestCreate;
    const TASK: Recording = Recording::ByHandler;
    const IS_FORWARDABLE: bool = false;

    fn resource(&self) -> Resource<'_> {
        Resource::ThisNode
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// An operation on a VM that has passed its checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmTask {
    /// The name of the VM's node.
    pub node: String,
    /// The ID of the task, whose result has the VM's UUID. Null for a dry run.
    pub task: Option<String>,
    /// The VM as it will be, or as it is before its removal. For a new VM, the UUID, the paths and the
    /// generated MAC addresses are only examples.
    pub plan: VmDetails,
    /// What peerage has chosen, and why.
    pub notes: Vec<String>,
}

/// Returns the resource of a VM.
pub fn vm_resource<'a>(node: &'a str, uuid: &'a VmId) -> Resource<'a> {
    Resource::Guest { node, engine: uuid.engine().as_str(), key: uuid.as_str() }
}
