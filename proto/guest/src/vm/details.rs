//! What users are shown of VMs, images and their hosts. None of it is secret.

use std::net::IpAddr;

use peerage_firewall::{Rule, Switches};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::container::{ContainerDetails, ContainerOffer};
use super::difference::Difference;
use super::failover::FailoverPolicy;
use super::hardware::item::HardwareItem;
use super::hardware::{CacheMode, Firmware, HardwareSettings, OsType, PciLocation, TpmModel};
use super::names::{DeviceName, ImageName, VmId};
use super::options::VmChanges;
use super::passthrough::DeviceDetails;
use super::size::ByteSize;
use super::startup::Startup;

/// The engine's status of a template in the list of guests.
pub const TEMPLATE_STATUS: &str = "template";

/// The hardware and options with which a VM starts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmDetails {
    /// Its UUID. In the plan of a new VM, this and the MAC addresses are examples.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// Its number in the Proxmox API. Null in a plan, and on a node of 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// What only a system container has. Null for a VM. For a container, the fields about a
    /// machine, such as `cpu`, `firmware` and `boot`, have no meaning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerDetails>,
    /// Its notes, which are its description in libvirt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// Whether it is running or paused.
    pub running: bool,
    /// Its memory.
    pub memory: ByteSize,
    /// The number of its cores, in all sockets together.
    pub cores: u32,
    /// Its CPU model.
    pub cpu: String,
    /// Its machine type, with the version.
    pub machine: String,
    /// Whether it uses KVM. Otherwise it is emulated.
    pub kvm: bool,
    /// Its operating system.
    pub os: OsType,
    /// Its firmware.
    pub firmware: Firmware,
    /// Whether it has a TPM.
    pub tpm: bool,
    /// Its hardware revision.
    #[serde(default)]
    pub hardware_revision: Option<u32>,
    /// The other settings of its machine.
    #[serde(default, deserialize_with = "HardwareSettings::deserialize_known")]
    pub hardware: HardwareSettings,
    /// Where SPICE listens, if root has adopted it with a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spice_port: Option<String>,
    /// Its disks. Removing the VM deletes exactly these.
    pub disks: Vec<DiskDetails>,
    /// Its network cards.
    pub nets: Vec<NicDetails>,
    /// The devices of its host that it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceDetails>,
    /// The image in its CD drive.
    pub iso: Option<String>,
    /// Its CD drives, of which the first has `iso`.
    #[serde(default)]
    pub cds: Vec<CdDetails>,
    /// The devices that it boots from, in order.
    pub boot: Vec<String>,
    /// Whether it starts when its host boots.
    pub onboot: bool,
    /// Its place among the VMs that start at boot, and shut down with the host.
    #[serde(default, skip_serializing_if = "Startup::is_empty")]
    pub startup: Startup,
    /// How it fails over. Null if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverPolicy>,
    /// Its firewall options.
    #[serde(default)]
    pub firewall: Switches,
    /// Whether it and its disks are protected from removal.
    pub protection: bool,
    /// Whether its UEFI variables, TPM state and cloud-init login are also kept beside its disks.
    #[serde(default)]
    pub store_secrets: bool,
    /// Whether it is a template.
    pub template: bool,
    /// What cloud-init sets up.
    pub cloud_init: Option<CloudInitDetails>,
    /// The changes that take effect once it has been stopped and started.
    pub pending: Vec<PendingChange>,
    /// What needs attention, such as emulation, or changes that were made with virsh.
    pub warnings: Vec<String>,
    /// How an adopted VM differs from the fixed hardware of a created one, such as `no-rng`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quirks: Vec<String>,
    /// What an adoption or an import would change. Only its plan has this.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub differences: Vec<Difference>,
    /// The firewall rules that an import brings along.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub imported_rules: Vec<Rule>,
}

impl VmDetails {
    /// Says what a change of the firmware or the TPM deletes, if anything.
    pub fn loss_of_firmware_state(&self, changes: &VmChanges) -> Option<&'static str> {
        let size = changes.hardware.firmware_size;
        let is_other_firmware = changes.firmware.is_some_and(|firmware| firmware != self.firmware)
            || (size.is_some() && size != self.hardware.firmware_size);
        let loses_variables = self.firmware != Firmware::Bios && is_other_firmware;
        let loses_tpm = self.tpm && changes.hardware.tpm == Some(TpmModel::None);
        match (loses_variables, loses_tpm) {
            (true, true) => Some("this deletes the VM's UEFI variables, and its TPM with its keys"),
            (true, false) => Some("this deletes the VM's UEFI variables"),
            (false, true) => Some("this deletes the VM's TPM with its keys"),
            (false, false) => None,
        }
    }

    /// Returns the images in all of its CD drives.
    pub fn cd_images(&self) -> impl Iterator<Item = &str> {
        let further = self.cds.iter().skip(1).filter_map(|cd| cd.iso.as_deref());
        self.iso.as_deref().into_iter().chain(further)
    }
}

/// A CD drive of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CdDetails {
    /// Its name: `cdrom`, `cdrom1` and so on.
    pub name: String,
    /// The image in it.
    pub iso: Option<String>,
    /// Its bus.
    pub bus: String,
    /// Its port on that bus.
    pub port: u8,
}

/// A disk of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DiskDetails {
    /// Its name, such as `disk0`.
    pub name: String,
    /// The ID of its storage. Null for an adopted disk outside all storages.
    pub storage: Option<String>,
    /// Its file or device on the host.
    pub path: String,
    /// The size that the guest sees.
    pub size: ByteSize,
    /// The file that a linked clone depends on.
    pub base: Option<String>,
    /// Whether the VM starts without it. Its data is kept until it is removed again.
    pub detached: bool,
    /// Its bus.
    #[serde(default)]
    pub bus: Option<String>,
    /// Its port, unless the bus is VirtIO.
    #[serde(default)]
    pub port: Option<u8>,
    /// Its PCI address, if the bus is VirtIO.
    #[serde(default)]
    pub address: Option<PciLocation>,
    /// Its serial number, if it has one of its own.
    #[serde(default)]
    pub serial: Option<String>,
    /// How the host caches it.
    #[serde(default)]
    pub cache: Option<CacheMode>,
    /// Whether the guest can free its space.
    #[serde(default)]
    pub discard: Option<bool>,
    /// Whether the guest sees it as an SSD.
    #[serde(default)]
    pub ssd: Option<bool>,
    /// Whether backups include it.
    #[serde(default)]
    pub backup: Option<bool>,
}

/// A network card of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NicDetails {
    /// Its name, such as `net0`.
    pub name: String,
    /// Its vnet or bridge.
    pub network: String,
    /// Whether `network` is one of libvirt's own, as in an adopted VM.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub libvirt_network: bool,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// Its MAC address.
    pub mac: String,
    /// The MTU that the card advertises to the guest.
    pub mtu: Option<u32>,
    /// Its model.
    #[serde(default)]
    pub model: Option<String>,
    /// The number of its queues.
    #[serde(default)]
    pub queues: Option<u8>,
    /// Its PCI address.
    #[serde(default)]
    pub address: Option<PciLocation>,
}

/// The cloud-init settings of a VM, without their secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CloudInitDetails {
    /// The host name.
    pub hostname: String,
    /// The user.
    pub user: Option<String>,
    /// The number of SSH keys.
    pub ssh_keys: usize,
    /// Whether a password is set.
    pub has_password: bool,
    /// Whether the user has supplied a user-data file.
    pub has_user_data: bool,
    /// The fixed addresses. Empty for DHCP.
    pub addresses: Vec<String>,
    /// The default gateways.
    #[serde(default)]
    pub gateways: Vec<IpAddr>,
    /// The DNS servers.
    #[serde(default)]
    pub dns: Vec<IpAddr>,
    /// The public SSH keys, as lines of authorized_keys.
    #[serde(default)]
    pub public_keys: Vec<String>,
}

/// A difference between a running VM and its next start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PendingChange {
    /// `memory`, `cores`, `cpu`, `boot`, `cdrom`, `cloud-init`, or a device such as `disk1`.
    #[schemars(with = "String")]
    pub item: HardwareItem,
    /// The value in effect. Null if the device will be added.
    pub current: Option<String>,
    /// The value after the next start. Null if the device will be removed.
    pub next: Option<String>,
}

/// The result of a job on a VM. It is small, because the task log stores it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmResult {
    /// The VM's UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// Whether it is running.
    pub running: bool,
    /// The items whose change takes effect once it has been stopped and started.
    pub pending: Vec<String>,
}

impl From<VmDetails> for VmResult {
    fn from(vm: VmDetails) -> Self {
        let pending = vm.pending.into_iter().map(|change| change.item.to_string()).collect();
        Self { id: vm.id, name: vm.name, running: vm.running, pending }
    }
}

/// What a host offers to new VMs, as far as root allows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VmHost {
    /// Whether it has KVM.
    pub kvm: bool,
    /// The memory that is available now.
    pub free_memory: ByteSize,
    /// The most memory of one VM.
    pub max_memory: ByteSize,
    /// The most cores of one VM.
    pub max_cores: u32,
    /// The CPU models that it can run.
    pub cpus: Vec<String>,
    /// The machine types that it has.
    #[serde(default)]
    pub machines: Vec<String>,
    /// The storages that can hold disks.
    pub storages: Vec<String>,
    /// The vnets and bridges.
    pub networks: Vec<String>,
    /// The devices that root has named for this kind of guest, if the caller may give them to one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceName>,
    /// What root allows containers. Null unless the request was about containers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerOffer>,
}

/// An ISO, a disk image or a container's image on a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Image {
    /// Its file name.
    pub name: ImageName,
    /// Its format. Null if it cannot be used.
    pub format: Option<ImageFormat>,
    /// Why it cannot be used.
    pub problem: Option<String>,
    /// The size of its file.
    pub size: ByteSize,
    /// The size that a guest sees.
    pub virtual_size: ByteSize,
    /// When it was written, in milliseconds since the Unix epoch.
    pub modified_ms: u64,
    /// Its SHA-256 in hex, if peerage has added it and it has not changed since.
    pub sha256: Option<String>,
    /// The checksum that the file was verified against when it was added, before it was unpacked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_checksum: Option<super::Checksum>,
    /// How many VMs depend on it, on any node.
    pub used_by: usize,
}

/// The format of an image or a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ImageFormat {
    /// A CD or DVD.
    Iso,
    /// QEMU's format.
    Qcow2,
    /// The bytes of a disk.
    Raw,
    /// The root file system of a container, as a tarball or a SquashFS.
    Rootfs,
}

impl ImageFormat {
    /// Returns the lowercase name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Iso => "iso",
            Self::Qcow2 => "qcow2",
            Self::Raw => "raw",
            Self::Rootfs => "rootfs",
        }
    }
}
