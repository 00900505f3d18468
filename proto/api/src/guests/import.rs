//! The API operations that import a VM of Proxmox VE, VMware or VirtualBox.

use peerage_access_proto::{Privilege, Resource};
pub use peerage_guest::vm::Difference;
use peerage_guest::vm::VmId;
pub use peerage_guest::vm::import::{
    ArchiveName, HEAD_BYTES, ImportOptions, LocalVm, NO_NETWORK, NetworkMapping, VMID_TAG_PREFIX,
    pve_config,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::images::StorageId;
use super::vms::VmTask;
use crate::duplex::Duplex;
use crate::{JsonResponse, Method, Operation, Recording, deserialize_parsed};

/// Maximum number of VMs in one [`RecordPveVms`].
pub const RECORDED_VMS_MAX: usize = 100;

/// Creates a stopped copy of a VM of Proxmox VE, VMware or VirtualBox. The source is not changed. It
/// also needs `settings.use` on the storages and networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ImportVm {
    /// The name or ID of the new VM's node. The default is one that has the source, this one first.
    #[serde(default)]
    pub node: Option<String>,
    /// Where the VM is.
    pub source: VmSource,
    /// How the copy differs from it.
    #[serde(default)]
    pub options: ImportOptions,
    /// Whether the caller accepts the plan's differences. Otherwise one that needs consent is an error.
    #[serde(default)]
    pub consent: bool,
    /// Whether to return the plan, and change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Where a VM is imported from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum VmSource {
    /// An archive on a storage.
    Archive {
        /// The ID of the storage.
        storage: StorageId,
        /// The file name of the archive.
        name: ArchiveName,
    },
    /// The files that root has named to `peerage guest import` on the node, by the ID of that permit.
    Permit(VmId),
}

impl Operation for ImportVm {
    type Answer = JsonResponse<VmTask>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/import";
    const PRIVILEGE: Privilege = Privilege::GuestCreate;
    const TASK: Recording = Recording::ByHandler;

    fn resource(&self) -> Resource<'_> {
        match &self.node {
            Some(node) => Resource::Node(node),
            None => Resource::Anywhere,
        }
    }

    fn is_dry_run(&self) -> bool {
        self.dry_run
    }
}

/// Like [`ImportVm`], for an archive that the client sends, and that is not stored.
///
/// The client sends the data at once, and then `eof`. After [`HEAD_BYTES`] of it, the node sends a
/// [`VmTask`] as JSON in data messages, and then `opened`, or `exit` for a dry run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadVm {
    /// The name or ID of the new VM's node. The default is this one.
    #[serde(default)]
    pub node: Option<String>,
    /// The name of the file, which may have the VMID.
    #[serde(default)]
    pub file_name: String,
    /// Its size in bytes, if that is known.
    #[serde(default, deserialize_with = "deserialize_parsed")]
    pub size: Option<u64>,
    /// The [`ImportOptions`], as JSON.
    #[serde(default)]
    pub options: Option<String>,
    /// Whether the caller accepts the plan's differences.
    #[serde(default, deserialize_with = "deserialize_parsed")]
    pub consent: Option<bool>,
    /// Whether to send the plan, and change nothing.
    #[serde(default, deserialize_with = "deserialize_parsed")]
    pub dry_run: Option<bool>,
}

impl Operation for UploadVm {
    type Answer = Duplex;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "vms/upload";
    const PRIVILEGE: Privilege = Privilege::GuestCreate;

    fn resource(&self) -> Resource<'_> {
        match &self.node {
            Some(node) => Resource::Node(node),
            None => Resource::Anywhere,
        }
    }
}

/// Records which VM of Proxmox VE has which VMID, so that only its copy gets its permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RecordPveVms {
    /// At most 100 VMs.
    pub vms: Vec<PveVm>,
}

/// The identity of a Proxmox VE VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PveVm {
    /// The name or ID of its node. Null if that is not a member.
    #[serde(default)]
    pub node: Option<String>,
    /// The name or ID of the pool that its copy joins. It is read only if there is no node, since a
    /// guest of a member can be in a pool itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Its VMID.
    pub vmid: u32,
    /// Its SMBIOS UUID.
    #[serde(default)]
    pub uuid: Option<VmId>,
    /// Its MAC addresses.
    #[serde(default)]
    pub macs: Vec<String>,
}

impl Operation for RecordPveVms {
    type Answer = JsonResponse<()>;
    const METHOD: Method = Method::Post;
    const PATH: &'static str = "vms/origins";
    const PRIVILEGE: Privilege = Privilege::AccessModify;
    const TASK: Recording = Recording::As("guest.record-origins");

    fn resource(&self) -> Resource<'_> {
        Resource::Root
    }
}
