//! The storages and bridges that a VM depends on, and the steps by which it follows a storage to a
//! new path.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::vm::details::VmDetails;
use crate::vm::names::{ImageRef, VmId};
use crate::vm::size::ByteSize;

/// What a VM of libvirt needs to run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmUsage {
    /// Its UUID. Null in the one entry that stands for all VMs that the caller may not see.
    pub id: Option<VmId>,
    /// Its name.
    pub name: String,
    /// Its disks and its CD.
    pub volumes: Vec<VolumeUsage>,
    /// The bridges of its network cards.
    pub bridges: Vec<BridgeUsage>,
    /// Whether this is only a replica of a VM of another node.
    #[serde(default)]
    pub is_replica: bool,
}

/// A disk or a CD of a VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VolumeUsage {
    /// The ID of its storage. Null if the VM's definition has only a path.
    pub storage: Option<String>,
    /// Its file or device, if that is known.
    pub path: Option<String>,
    /// The size that the guest sees, if it is a disk of a VM that peerage manages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size: Option<ByteSize>,
    /// Whether it is a CD.
    pub is_cd: bool,
    /// Whether the VM expects another directory or mount point than its storage has.
    pub is_outdated: bool,
}

/// The bridge of a network card.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BridgeUsage {
    /// The name of the bridge.
    pub name: String,
    /// Whether the card has a VLAN tag.
    pub is_tagged: bool,
    /// Whether the host is known to lack the bridge.
    pub is_missing: bool,
}

/// How far a VM follows its storage to a new path. Each step includes the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RelocationStep {
    /// Checks that the VM is stopped, and that its files are at the new path.
    #[default]
    Check,
    /// Compares those files with the originals, which can take long.
    Compare,
    /// Makes the VM use those files.
    Switch,
}

impl From<VmDetails> for VmUsage {
    fn from(vm: VmDetails) -> Self {
        let images: Vec<ImageRef> = vm.cd_images().filter_map(|iso| iso.parse().ok()).collect();
        let mut usage = Self { id: Some(vm.id), name: vm.name, ..Self::default() };
        for disk in vm.disks {
            usage.volumes.push(VolumeUsage {
                storage: disk.storage,
                path: Some(disk.path),
                size: Some(disk.size),
                ..Default::default()
            });
        }
        for image in images {
            let storage = Some(image.storage().to_owned());
            usage.volumes.push(VolumeUsage { storage, is_cd: true, ..Default::default() });
        }
        for nic in vm.nets {
            let is_tagged = nic.tag.is_some();
            usage.bridges.push(BridgeUsage { name: nic.network, is_tagged, is_missing: false });
        }
        usage
    }
}
