//! What a user asks for when creating, changing or cloning a VM.

use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use peerage_firewall::Switches;
use peerage_inventory::Kind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::container::{ContainerOptions, HostMount};
use super::hardware::devices::{
    CdChange, CdOptions, DiskChange, DiskGrowth, DiskMove, DiskOptions, NicChange, NicOptions,
};
use super::hardware::{Firmware, HardwareSettings, OsType, Smbios};
use super::names::{ImageRef, VmName};
use super::passthrough::{DeviceName, DeviceOptions};
use super::size::ByteSize;
use super::startup::Startup;

/// The usable VLAN IDs of IEEE 802.1Q.
pub const VLAN_TAGS: RangeInclusive<u16> = 1..=4094;

/// The hardware and contents of a new VM. Everything has a default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VmOptions {
    /// Makes it a system container. It then needs an `image` with a root file system, and otherwise
    /// takes only one disk, `nets`, `memory`, `cores`, `cloud_init`, `onboot` and `start`. Its
    /// defaults are 512 MiB of memory and a disk of 8 GiB.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container: Option<ContainerOptions>,
    /// The disk image that the first disk starts from: STORAGE/NAME, or the name of one in the catalog.
    pub image: Option<ImageRef>,
    /// Whether the first disk is an overlay on the image instead of a copy. Both must be on the
    /// same storage.
    pub linked: bool,
    /// The image in the CD drive.
    pub iso: Option<ImageRef>,
    /// The CD with the VirtIO drivers for Windows. It gets a second drive, and the disks and
    /// network cards then default to VirtIO SCSI and VirtIO.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drivers: Option<ImageRef>,
    /// Further CD drives.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cds: Vec<CdOptions>,
    /// The disks. If there are none, the VM gets one with the defaults.
    pub disks: Vec<DiskOptions>,
    /// Whether the VM gets no default disk.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diskless: bool,
    /// Its VMID. The default is the next one of its node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// The network cards. If null, the VM gets one, preferably on a network that gives an address.
    pub nets: Option<Vec<NicOptions>>,
    /// The PCI and USB devices of the host. They need `guest.passthrough` on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<DeviceOptions>,
    /// The memory. The default is 2 GiB, or 4 GiB for Windows.
    pub memory: Option<ByteSize>,
    /// The number of cores, in all sockets together. The default is 1, or 2 for Windows.
    pub cores: Option<u32>,
    /// A CPU model of libvirt, a level such as `x86-64-v3`, `host-model` or `host`. The default is
    /// Westmere.
    pub cpu: Option<String>,
    /// The operating system, which selects the devices.
    pub os: OsType,
    /// The firmware. The default is BIOS, or UEFI with Secure Boot for Windows.
    pub firmware: Option<Firmware>,
    /// The hardware revision. The default is the newest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hardware_revision: Option<u32>,
    /// The other settings of its machine.
    #[serde(skip_serializing_if = "HardwareSettings::is_empty")]
    pub hardware: HardwareSettings,
    /// What cloud-init sets up. A VM from a disk image always gets its host name and DHCP.
    pub cloud_init: CloudInitOptions,
    /// Whether it starts when its host boots.
    pub onboot: bool,
    /// Whether to start it now.
    pub start: bool,
}

impl VmOptions {
    /// Returns the kind of guest that it describes.
    pub fn kind(&self) -> Kind {
        if self.container.is_some() { Kind::Container } else { Kind::Vm }
    }

    /// Returns the images that its drives name, which are all but `image`.
    pub fn drive_images(&self) -> impl Iterator<Item = &ImageRef> {
        let further = self.cds.iter().filter_map(|cd| cd.iso.as_ref());
        let of_disks = self.disks.iter().filter_map(|disk| disk.image.as_ref());
        self.iso.iter().chain(&self.drivers).chain(further).chain(of_disks)
    }
}

/// What cloud-init sets up.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CloudInitOptions {
    /// The host name. The default is the VM's name.
    pub hostname: Option<VmName>,
    /// The user, who may use sudo. The default is that of the image.
    pub user: Option<String>,
    /// The user's public SSH keys. An entry may be a whole authorized_keys file, or a file in the
    /// format of RFC 4716, as PuTTYgen saves it.
    pub ssh_keys: Vec<String>,
    /// The user's password. Only its hash is stored.
    pub password: Option<String>,
    /// The fixed addresses of the first network card, such as `10.0.0.5/24`. The default is DHCP.
    pub addresses: Vec<String>,
    /// The default gateways, at most one for IPv4 and one for IPv6.
    pub gateways: Vec<IpAddr>,
    /// The DNS servers. With a fixed address, the default is that of its subnet, or those of the
    /// VM's host.
    pub dns: Vec<IpAddr>,
    /// The contents of a user-data file, instead of `user`, `ssh_keys` and `password`.
    pub user_data: Option<String>,
    /// Whether `user_data` is for another program than cloud-init, and is passed on unchecked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub raw_user_data: bool,
}

impl CloudInitOptions {
    /// Returns whether it has a user, SSH keys or a password.
    pub fn has_account(&self) -> bool {
        self.user.is_some() || self.password.is_some() || !self.ssh_keys.is_empty()
    }

    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// One of the cloud-init settings, named like its field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CloudInitSetting {
    /// The host name, which returns to the VM's name.
    Hostname,
    /// The user, who returns to that of the image.
    User,
    /// The SSH keys, which are removed from the guest.
    SshKeys,
    /// The password, which is locked in the guest.
    Password,
    /// The fixed addresses and their gateways, which DHCP replaces.
    Addresses,
    /// The default gateways.
    Gateways,
    /// The DNS servers.
    Dns,
    /// The user-data file.
    UserData,
}

/// Omits the secrets.
impl fmt::Debug for CloudInitOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CloudInitOptions").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Changes to a VM. Devices have names such as `disk0`, `net1` and `cdrom`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct VmChanges {
    /// Its name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<VmName>,
    /// Its VMID, which changes only if another guest has it too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// Its notes. An empty text removes them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notes: Option<String>,
    /// Whether to discard the pending changes of the running VM, before the other changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub revert: bool,
    /// Whether added, removed and reconnected disks and network cards wait for the next start. By
    /// default the running VM gets them at once, where its hardware allows that.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_hotplug: bool,
    /// The memory.
    pub memory: Option<ByteSize>,
    /// The number of cores, in all sockets together.
    pub cores: Option<u32>,
    /// A CPU model of libvirt, a level such as `x86-64-v3`, `host-model` or `host`.
    pub cpu: Option<String>,
    /// The firmware. A change resets the UEFI variables, and needs a stopped VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firmware: Option<Firmware>,
    /// The other settings of its machine.
    #[serde(skip_serializing_if = "HardwareSettings::is_empty")]
    pub hardware: HardwareSettings,
    /// Whether it gets the newest hardware revision, before the other changes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub upgrade_hardware: bool,
    /// The disks to add.
    pub add_disks: Vec<DiskOptions>,
    /// The disks whose settings change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_disks: Vec<DiskChange>,
    /// The disks to grow.
    pub grow_disks: Vec<DiskGrowth>,
    /// The disks to move to another storage, one by one, after the other changes. Each old volume
    /// is deleted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub move_disks: Vec<DiskMove>,
    /// The disks to delete. One that the running VM uses is only detached.
    pub remove_disks: Vec<String>,
    /// Whether the volumes of `remove_disks` stay on their storages.
    pub keep_disks: bool,
    /// The disks to detach, which keep their data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub detach_disks: Vec<String>,
    /// The detached disks to attach again.
    pub attach_disks: Vec<String>,
    /// The network cards to add.
    pub add_nets: Vec<NicOptions>,
    /// The network cards to change.
    pub set_nets: Vec<NicChange>,
    /// The network cards to remove.
    pub remove_nets: Vec<String>,
    /// The PCI and USB devices of the host to add, or whose options change. They need
    /// `guest.passthrough` on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_devices: Vec<DeviceOptions>,
    /// The devices of the host to remove.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove_devices: Vec<DeviceName>,
    /// The image to put into the CD drive.
    pub iso: Option<ImageRef>,
    /// Whether to empty the CD drive.
    pub eject: bool,
    /// The CD drives to add.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_cds: Vec<CdOptions>,
    /// The CD drives to change.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub set_cds: Vec<CdChange>,
    /// The CD drives to remove. The first one, `cdrom`, always stays.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove_cds: Vec<String>,
    /// The devices to boot from, in order.
    pub boot: Option<Vec<String>>,
    /// Whether it starts when its host boots.
    pub onboot: Option<bool>,
    /// Its place among the VMs that start at boot, and shut down with the host. It replaces all of
    /// the current one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub startup: Option<Startup>,
    /// Whether it starts on another node when its host fails. It needs `guest.recover` on the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failover: Option<bool>,
    /// The names or IDs of the nodes that try first to take it over, in order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preferred_nodes: Option<Vec<String>>,
    /// Makes it fail over from a replica that is at most this many seconds old.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_replica_age_s: Option<u32>,
    /// The NFS 4 storage for the lease of a VM that fails over from a replica. By default the only one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease_storage: Option<String>,
    /// Whether its firewall is on, which drops all that comes in and that no rule allows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub firewall: Option<bool>,
    /// Whether its source addresses are checked while its firewall is off. Turning that off needs
    /// `dc.modify`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub anti_spoofing: Option<bool>,
    /// Whether it may send from any address, and serve DHCP and router advertisements. Turning that on
    /// needs `dc.modify`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub router: Option<bool>,
    /// Whether it and its disks are protected from removal.
    pub protection: Option<bool>,
    /// Whether its UEFI variables, TPM state and cloud-init login are also kept beside its disks,
    /// so that they can be recovered when its host dies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_secrets: Option<bool>,
    /// Whether it is a template, which cannot start, and can have linked clones.
    pub template: Option<bool>,
    /// Whether to discard changes that were made with virsh, and to turn failover from a replica off
    /// without its lease.
    pub force: bool,
    /// The cloud-init settings to replace. Those that are null or empty stay as they are. They take
    /// effect at the next start, and the guest keeps its SSH host keys.
    #[serde(skip_serializing_if = "CloudInitOptions::is_default")]
    pub cloud_init: CloudInitOptions,
    /// The cloud-init settings to remove, before `cloud_init` is applied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clear_cloud_init: Vec<CloudInitSetting>,
    /// Whether a container may run containers itself. Root must allow that on its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nesting: Option<bool>,
    /// The directories of the host to add to a container, or to replace. Root must list them, and
    /// they need `guest.passthrough` on the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub add_mounts: Vec<HostMount>,
    /// The directories to take from a container, each by its path in the container.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub remove_mounts: Vec<String>,
}

impl VmChanges {
    /// Returns the images that it puts into CD drives, or copies to new disks.
    pub fn drive_images(&self) -> impl Iterator<Item = &ImageRef> {
        let drives = self.add_cds.iter().chain(self.set_cds.iter().map(|change| &change.to));
        let of_disks = self.add_disks.iter().filter_map(|disk| disk.image.as_ref());
        self.iso.iter().chain(drives.filter_map(|cd| cd.iso.as_ref())).chain(of_disks)
    }

    /// Returns whether it needs a node and a helper with the feature `ha`.
    pub fn changes_failover(&self) -> bool {
        self.failover.is_some()
            || self.preferred_nodes.is_some()
            || self.max_replica_age_s.is_some()
            || self.lease_storage.is_some()
    }

    /// Returns whether it needs a node with the feature `fw`.
    pub fn changes_firewall(&self) -> bool {
        self.firewall.or(self.anti_spoofing).or(self.router).is_some()
    }

    /// Returns a guest's firewall options after the change.
    pub fn applied_to(&self, current: Switches) -> Switches {
        Switches {
            enabled: self.firewall.unwrap_or(current.enabled),
            anti_spoofing: self.anti_spoofing.unwrap_or(current.anti_spoofing),
            router: self.router.unwrap_or(current.router),
        }
    }

    /// Returns whether it has an option that only a container takes.
    pub fn has_container_options(&self) -> bool {
        self.nesting.is_some() || !self.add_mounts.is_empty() || !self.remove_mounts.is_empty()
    }

    /// Returns whether it sets or clears any cloud-init setting.
    pub fn changes_cloud_init(&self) -> bool {
        !self.cloud_init.is_default() || !self.clear_cloud_init.is_empty()
    }

    /// Returns whether it changes who can log in to the guest, or what runs there as root.
    pub fn changes_login(&self) -> bool {
        use CloudInitSetting::{Password, SshKeys, User, UserData};
        let mut cleared = self.clear_cloud_init.iter();
        self.cloud_init.has_account()
            || self.cloud_init.user_data.is_some()
            || self.hardware.smbios.as_ref().is_some_and(Smbios::selects_datasource)
            || cleared.any(|setting| matches!(setting, User | SshKeys | Password | UserData))
    }
}

/// How a clone differs from its source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CloneOptions {
    /// The name or ID of the node that gets the clone. The default is that of the source. The clone
    /// is made beside its source, and then migrated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// Its VMID. The default is the next one of the source's node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vmid: Option<u32>,
    /// Whether its disks are overlays instead of copies. By default they are if the source is a
    /// template, its storages allow it, and `storage` is null.
    pub linked: Option<bool>,
    /// The storage of a full clone. By default each disk stays on its storage.
    pub storage: Option<String>,
    /// What replaces the source's cloud-init settings. Its host name and fixed addresses are never
    /// inherited, and a gateway is if it fits the clone's address.
    pub cloud_init: CloudInitOptions,
    /// Whether to start it now.
    pub start: bool,
}
