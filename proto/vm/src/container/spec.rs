//! The spec of a container. Its JSON is a stored format, in records and in backups.

use peerage_firewall::Switches;
use peerage_guest::vm::container::{ContainerDetails, HostMount};
use peerage_guest::vm::hardware::HardwareSettings;
use peerage_guest::vm::passthrough::{DeviceDetails, DeviceKind, DeviceName};
use peerage_guest::vm::{
    ByteSize, DiskDetails, Firmware, NicDetails, OsType, SnapshotName, Startup, VmDetails, VmId,
};
use serde::{Deserialize, Serialize};

use crate::cloud_init::CloudInit;
use crate::format::{CONTAINER_FORMAT, FIREWALL_FORMAT, OWNERS_FORMAT, Stored};
use crate::spec::StorageDir;

/// The name of a container's only disk.
pub(super) const DISK_NAME: &str = "disk0";

/// All that peerage knows of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerSpec {
    /// Its UUID.
    pub id: VmId,
    /// Its name.
    pub name: String,
    /// Its notes.
    pub notes: Option<String>,
    /// The image that it was created from.
    pub image: Option<String>,
    /// The limit of its memory.
    pub memory: ByteSize,
    /// The number of cores that it runs on.
    pub cores: u32,
    /// Its root file system.
    pub root: RootDisk,
    /// Its network cards, by their index.
    pub cards: Vec<Card>,
    /// Whether it may run containers itself.
    pub nesting: bool,
    /// The directories of the host that it sees.
    pub mounts: Vec<HostMount>,
    /// The character devices of the host that it has.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<CharDevice>,
    /// Whether its files have owners beyond the 65,536 IDs of a range of its own. It then shares the
    /// engine's whole range.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_high_ids: bool,
    /// Its host name, root's login, and the addresses of its first card.
    pub settings: CloudInit,
    /// Whether it starts when its host boots.
    pub onboot: bool,
    /// Its place among the containers that start at boot.
    pub startup: Startup,
    /// Its firewall options.
    #[serde(default, skip_serializing_if = "Switches::is_default")]
    pub firewall: Switches,
    /// Whether it is protected from removal.
    pub protection: bool,
    /// Whether it is a template.
    pub template: bool,
}

/// The root file system of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootDisk {
    /// The ID of its storage.
    pub storage: String,
    /// The engine's storage pool on that storage.
    pub location: Location,
    /// Its size, which not every storage enforces.
    pub size: ByteSize,
}

/// Where a storage pool of the engine keeps its volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Location {
    /// In directories below [`Location::SUBDIRECTORY`].
    Directory(StorageDir),
    /// The same with subvolumes.
    Btrfs(StorageDir),
    /// In the child dataset of that name, below this one.
    Zfs(String),
    /// In logical volumes.
    Lvm {
        /// The volume group.
        group: String,
        /// The thin pool.
        pool: Option<String>,
    },
}

/// A network card of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    /// The number in its name, such as `net0`.
    pub index: u8,
    /// Its name inside the container, such as `eth0`.
    pub interface: String,
    /// Its bridge.
    pub network: String,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// Its MAC address.
    pub mac: String,
}

/// A character device of the host. Only the host's allowlist has its path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CharDevice {
    /// The name that root has given it.
    pub name: DeviceName,
    /// The group of the container that may use it besides root.
    pub gid: u16,
}

/// A snapshot of a container's root file system, with the spec of that time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSnapshot {
    /// Its name, which it also has in the engine.
    pub name: SnapshotName,
    /// The snapshot that it descends from.
    pub parent: Option<String>,
    /// Its description.
    pub description: String,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The container at that time.
    pub spec: ContainerSpec,
}

impl Location {
    /// The name of the directory or dataset that the engine has to itself.
    pub const SUBDIRECTORY: &str = "peerage-containers";

    /// The mount point of the Btrfs image file in a storage's directory.
    pub const IMAGE_MOUNT: &str = "peerage-btrfs";

    /// Returns the location in the image file of a storage.
    pub fn in_image(storage: &StorageDir) -> Self {
        let root = storage.file(Self::IMAGE_MOUNT).path();
        Self::Btrfs(StorageDir { mount_point: Some(root.clone()), root, ..storage.clone() })
    }

    /// Returns the directory of the image file, if the volumes are in one.
    pub fn image_dir(&self) -> Option<StorageDir> {
        let Self::Btrfs(dir) = self else { return None };
        let root = dir.root.strip_suffix(Self::IMAGE_MOUNT)?.strip_suffix('/')?;
        Some(StorageDir { storage: dir.storage.clone(), root: root.to_owned(), mount_point: None })
    }

    /// Returns the storage's directory, if the volumes are in one.
    pub fn dir(&self) -> Option<&StorageDir> {
        match self {
            Self::Directory(dir) | Self::Btrfs(dir) => Some(dir),
            Self::Zfs(_) | Self::Lvm { .. } => None,
        }
    }

    /// Returns the directory, the dataset or the volume group of the pool.
    pub fn source(&self) -> String {
        match self {
            Self::Directory(StorageDir { root: parent, .. })
            | Self::Btrfs(StorageDir { root: parent, .. })
            | Self::Zfs(parent) => format!("{parent}/{}", Self::SUBDIRECTORY),
            Self::Lvm { group, .. } => group.clone(),
        }
    }

    /// Returns whether a copy or a snapshot shares the data, and so takes no time.
    pub fn is_copy_on_write(&self) -> bool {
        !matches!(self, Self::Directory(_) | Self::Lvm { pool: None, .. })
    }
}

impl Card {
    /// Returns its name, such as `net0`.
    pub fn name(&self) -> String {
        format!("net{}", self.index)
    }
}

impl ContainerSpec {
    /// Returns the name of its instance in the engine.
    pub fn instance_name(&self) -> String {
        format!("{}{}", peerage_guest::vm::container::INSTANCE_PREFIX, self.id)
    }

    /// Returns it without what depends on the host, or can clash with another container: its cards,
    /// its directories, its devices and its nesting.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self {
            cards: Vec::new(),
            mounts: Vec::new(),
            devices: Vec::new(),
            nesting: false,
            ..self.clone()
        }
    }

    /// Returns whether it has a range of IDs to itself. Containers share the files of a host's
    /// directory only if they share their range.
    pub fn has_own_ids(&self) -> bool {
        self.mounts.is_empty() && !self.has_high_ids
    }

    /// Returns the paths at which it has directories of the host.
    pub fn mount_paths(&self) -> Vec<String> {
        self.mounts.iter().map(|mount| mount.path.clone()).collect()
    }

    /// Describes it as a stopped container. The caller adds what only its host knows.
    pub fn to_details(&self) -> VmDetails {
        VmDetails {
            id: self.id.clone(),
            name: self.name.clone(),
            container: Some(ContainerDetails {
                image: self.image.clone(),
                nesting: self.nesting,
                mounts: self.mounts.clone(),
                ..ContainerDetails::default()
            }),
            notes: self.notes.clone(),
            running: false,
            memory: self.memory,
            cores: self.cores,
            cpu: "host".to_owned(),
            machine: "container".to_owned(),
            kvm: false,
            os: OsType::Linux,
            firmware: Firmware::Bios,
            tpm: false,
            hardware_revision: None,
            hardware: HardwareSettings::default(),
            spice_port: None,
            disks: vec![self.disk_details()],
            nets: self.cards.iter().map(card_details).collect(),
            devices: self.devices.iter().map(device_details).collect(),
            iso: None,
            cds: Vec::new(),
            boot: Vec::new(),
            onboot: self.onboot,
            startup: self.startup,
            failover: None,
            firewall: self.firewall,
            protection: self.protection,
            store_secrets: false,
            template: self.template,
            cloud_init: Some(self.settings.to_details()),
            pending: Vec::new(),
            warnings: Vec::new(),
            quirks: Vec::new(),
            differences: Vec::new(),
            imported_rules: Vec::new(),
            vmid: None,
        }
    }

    fn disk_details(&self) -> DiskDetails {
        DiskDetails {
            name: DISK_NAME.to_owned(),
            storage: Some(self.root.storage.clone()),
            path: self.root.location.source(),
            size: self.root.size,
            base: None,
            detached: false,
            bus: None,
            port: None,
            address: None,
            serial: None,
            cache: None,
            discard: None,
            ssd: None,
            backup: None,
        }
    }
}

fn device_details(device: &CharDevice) -> DeviceDetails {
    DeviceDetails {
        name: device.name.clone(),
        kind: DeviceKind::Char,
        pcie: false,
        rombar: false,
        x_vga: false,
        gid: Some(device.gid).filter(|gid| *gid != 0),
    }
}

fn card_details(card: &Card) -> NicDetails {
    NicDetails {
        name: card.name(),
        network: card.network.clone(),
        libvirt_network: false,
        tag: card.tag,
        mac: card.mac.clone(),
        mtu: None,
        model: None,
        queues: None,
        address: None,
    }
}

impl Stored for ContainerSpec {
    fn lowest_format(&self) -> u32 {
        if !self.firewall.is_default() || !self.devices.is_empty() {
            return FIREWALL_FORMAT;
        }
        if self.has_high_ids { OWNERS_FORMAT } else { CONTAINER_FORMAT }
    }
}
