//! The import of a VM from Proxmox VE, VMware or VirtualBox: what a user asks for, and what the agent
//! asks of a worker.
//!
//! The agent first has the *source* inspected. It checks the identity that the source claims, and
//! chooses the networks. The order then names the source's digest, so that no other can take its place.

pub mod pve_config;

use std::collections::BTreeMap;

use peerage_inventory::Kind;
pub use peerage_inventory::imports::pve_origins::VMID_TAG_PREFIX;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use super::names::ArchiveName;
use super::names::{DeviceName, VmId, VmName};
use super::size::ByteSize;

/// The target of a [`NetworkMapping`] that leaves its cards out.
pub const NO_NETWORK: &str = "none";
/// The description of a VM must be within this many bytes at the start of an upload.
pub const HEAD_BYTES: usize = 2 << 20;

/// How an imported VM differs from its source. Devices have the names that the source gives them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ImportOptions {
    /// Its name. The default is that of the source.
    pub name: Option<VmName>,
    /// The storage of its disks. The default is the one with the most free space.
    pub storage: Option<String>,
    /// The networks of its cards. By default a card gets the network with the name that it had.
    pub nets: Vec<NetworkMapping>,
    /// The device of this node for each one of the former host, such as `hostpci0`.
    pub devices: BTreeMap<String, DeviceName>,
    /// The settings and devices to leave out, such as `args` or `scsi1`.
    pub drop: Vec<String>,
    /// Whether it gets a new UUID.
    pub new_uuid: bool,
    /// Whether it gets new MAC addresses.
    pub new_macs: bool,
    /// The VM to take from an OVA that has several.
    pub member: Option<String>,
}

/// The network for some cards of an imported VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NetworkMapping {
    /// A card such as `net0`, or a former network such as `vmbr0`. Null for all other cards.
    #[serde(default)]
    pub from: Option<String>,
    /// A vnet or a bridge, or `none` to leave the cards out.
    pub to: String,
    /// The VLAN, or 0 for none. By default each card keeps its own.
    #[serde(default)]
    pub tag: Option<u16>,
}

impl ImportOptions {
    /// Returns the most specific mapping for a card. A disconnected card needs one of its own.
    pub fn mapping_of(&self, nic: &SourceNic) -> Option<&NetworkMapping> {
        if nic.disconnected {
            return self.last_mapping_from(Some(&nic.name));
        }
        self.last_mapping_from(Some(&nic.name))
            .or(self.last_mapping_from(Some(&nic.network)))
            .or(self.last_mapping_from(None))
    }

    fn last_mapping_from(&self, from: Option<&String>) -> Option<&NetworkMapping> {
        self.nets.iter().rfind(|net| net.from.as_ref() == from)
    }
}

/// What a source says about its VM, unverified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceVm {
    /// Its name, made into a valid one.
    pub name: String,
    /// Whether it comes from Proxmox VE. Otherwise it is from an OVA.
    pub proxmox: bool,
    /// Whether it is a container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub container: bool,
    /// Its ID in Proxmox VE.
    pub vmid: Option<u32>,
    /// Its SMBIOS UUID.
    pub uuid: Option<VmId>,
    /// Its tags.
    pub tags: Vec<String>,
    /// Its network cards.
    pub nets: Vec<SourceNic>,
    /// The PCI and USB devices of its former host, by their keys.
    pub devices: BTreeMap<String, String>,
    /// The settings that must be dropped, each with the reason.
    pub obstacles: BTreeMap<String, String>,
    /// The names of all VMs in an OVA that has several.
    pub members: Vec<String>,
    /// The SHA-256 of its description, in hex.
    pub digest: String,
}

impl SourceVm {
    /// Returns the kind of guest that it is.
    pub fn kind(&self) -> Kind {
        if self.container { Kind::Container } else { Kind::Vm }
    }
}

/// A network card of a [`SourceVm`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SourceNic {
    /// Its name, such as `net0`.
    pub name: String,
    /// Its former bridge or network.
    pub network: String,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// Its MAC address.
    pub mac: Option<String>,
    /// Whether its link was down.
    pub disconnected: bool,
    /// Whether Proxmox VE's firewall may filter it.
    #[serde(default)]
    pub firewall: bool,
}

/// A vzdump archive or an OVA on a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Archive {
    /// Its file name.
    pub name: ArchiveName,
    /// Whether it is among the storage's backups. peerage deletes only the others.
    pub backup: bool,
    /// The size of its file.
    pub size: ByteSize,
    /// When it was written, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// The name of its guest, if vzdump's log is beside it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest_name: Option<String>,
}

/// The archives of a storage that a user may see.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveScope {
    /// The ID of the storage.
    pub storage: String,
    /// Whether its backups are included.
    pub has_backups: bool,
}

/// Where a worker finds the VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportSource {
    /// In an archive on a storage.
    Stored(ArchiveScope, ArchiveName),
    /// In the agent's frames, which hold an archive with this file name.
    Upload(String),
    /// In the [`LocalVm`] of root's permit with this ID.
    Local(VmId),
}

/// A VM of Proxmox VE whose disks are on this host. Only root can write it, since it names files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalVm {
    /// The name of its configuration file.
    pub file_name: String,
    /// The text of that file.
    pub config: String,
    /// The text of its `.fw` file. It is empty if there is none, and `None` if that is unknown.
    pub firewall: Option<String>,
    /// The path of each volume, by its key in the configuration.
    pub volumes: BTreeMap<String, String>,
}

/// An import whose defaults the agent has chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportOrder {
    /// The source.
    pub source: ImportSource,
    /// The [digest](SourceVm::digest) that it had when it was inspected.
    pub digest: String,
    /// The UUID of the new VM.
    pub id: VmId,
    /// The options, which map each card to a bridge.
    pub options: ImportOptions,
    /// Whether the VM may get the backups that a removed VM with its UUID has left.
    pub may_inherit_backups: bool,
}

/// A request to a worker about an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ImportRequest {
    /// Lists archives.
    List(ArchiveScope),
    /// Stores the agent's frames on a storage. The number is their total size, if that is known.
    Store(String, ArchiveName, Option<u64>),
    /// Deletes an archive that is no backup from a storage.
    Remove(String, ArchiveName),
    /// Describes the VM in a source.
    Inspect(ImportSource, Box<ImportOptions>),
    /// Creates the VM.
    Create(Box<ImportOrder>),
}

impl ImportRequest {
    /// Returns the ID of the storage that it reads or writes first.
    pub fn storage(&self) -> Option<&str> {
        let source = match self {
            Self::List(ArchiveScope { storage, .. })
            | Self::Store(storage, ..)
            | Self::Remove(storage, _) => return Some(storage),
            Self::Inspect(source, _) => source,
            Self::Create(order) => &order.source,
        };
        match source {
            ImportSource::Stored(scope, _) => Some(&scope.storage),
            ImportSource::Upload(_) | ImportSource::Local(_) => None,
        }
    }
}
