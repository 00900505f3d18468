//! The spec: everything from which a VM's definition is built. Its JSON is a stored format.
//!
//! The worker, a root process on the VM's host, stores the spec and renders libvirt's XML from it.
//! An *adopted* VM was defined outside peerage, and its spec was derived from its XML.

use peerage_firewall::Switches;
use peerage_guest::vm::failover::{FailoverPolicy, ReplicaFailover};
use peerage_guest::vm::hardware::FIRST_REVISION;
use peerage_guest::vm::passthrough::{DeviceKind, DeviceName};
use peerage_guest::vm::{ByteSize, Firmware, ImageFormat, OsType, Startup, VmId};
use serde::{Deserialize, Serialize};

use crate::cloud_init::CloudInit;
use crate::metadata::ForeignMetadata;
use crate::models::{CpuModel, DiskBus, NicModel};
use crate::settings::{DiskSettings, MachineSettings, is_default};

/// The name of the first CD drive.
pub const CDROM: &str = "cdrom";

/// Maximum number of disks of a VM. The last one on IDE has the [target](Disk::target) `hdz`.
pub const DISKS_MAX: u8 = 20;
/// The lowest index of a *further* disk, which needs a PCI bridge and a newer format than 0.4 reads.
pub(crate) const FIRST_FURTHER_DISK: u8 = 10;
/// Maximum number of network cards of a VM.
pub const NICS_MAX: u8 = 8;
/// Maximum number of CD drives of a VM.
pub const CDS_MAX: u8 = 4;
/// Maximum number of ports of the USB controller.
pub(crate) const USB_PORTS_MAX: u8 = 15;

/// The default address of the cloud-init disk. It comes after every other disk, so that adding a
/// disk renames none.
pub(crate) const SEED_ADDRESS: PciAddress = [0, 0x1c, 0];

/// The last letter in the target of `cdrom1`. The other further CD drives follow it.
const FURTHER_CD_LETTER: u8 = b'p';

/// The formats that a firmware file can have.
const FIRMWARE_FORMATS: [&str; 2] = ["raw", "qcow2"];

/// The MTU of a card for which none is set.
pub(crate) const DEFAULT_MTU: u32 = 1500;

/// A VM that peerage manages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    /// Its UUID.
    pub id: VmId,
    /// Its name. The name of an adopted VM can be any text.
    pub name: String,
    /// Its title in libvirt.
    pub title: Option<String>,
    /// Its description in libvirt.
    pub description: Option<String>,
    /// What other programs keep in its definition.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub metadata: Vec<ForeignMetadata>,
    /// Its memory, processor and firmware.
    pub platform: Platform,
    /// Its disks, by index.
    pub disks: Vec<Disk>,
    /// Its network cards, by index.
    pub nics: Vec<Nic>,
    /// The PCI and USB devices of its host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<HostDevice>,
    /// The image in its first CD drive.
    pub cd: Option<FileRef>,
    /// Where that drive is, unless it is in the chipset's usual place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cd_port: Option<DrivePort>,
    /// Its other CD drives, by index.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_cds: Vec<CdDrive>,
    /// The names of the devices that it boots from.
    pub boot: Vec<String>,
    /// Whether libvirt starts it at boot.
    pub onboot: bool,
    /// Its place in the start order of its host.
    #[serde(default, skip_serializing_if = "Startup::is_empty")]
    pub startup: Startup,
    /// How it fails over, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverPolicy>,
    /// Where its lease is, if it fails over from a replica. See [`Self::replica_lease_dir`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_dir: Option<StorageDir>,
    /// Its firewall options.
    #[serde(default, skip_serializing_if = "Switches::is_default")]
    pub firewall: Switches,
    /// Whether it and its disks cannot be removed.
    pub protection: bool,
    /// Whether it is a template, whose disks never change.
    pub template: bool,
    /// The contents of its cloud-init disk.
    pub cloud_init: Option<CloudInit>,
}

/// The memory, processor and firmware of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    /// The memory.
    pub memory: ByteSize,
    /// The number of cores, in all sockets together.
    pub cores: u32,
    /// The CPU model.
    pub cpu: CpuModel,
    /// The machine type, with its version.
    pub machine: String,
    /// Whether it uses KVM.
    pub kvm: bool,
    /// The operating system.
    pub os: OsType,
    /// The kind of firmware.
    pub firmware: Firmware,
    /// The file with the UEFI variables.
    pub nvram: Option<FirmwareFile>,
    /// The firmware that libvirt has chosen. The variables fit only this build.
    pub loader: Option<FirmwareFile>,
    /// The file that the variables start from.
    pub nvram_template: Option<String>,
    /// Whether it has a TPM 2.0.
    pub tpm: bool,
    /// The hardware revision. It decides how the disks are tuned, and what a later upgrade adds.
    #[serde(default = "first_revision", skip_serializing_if = "is_first_revision")]
    pub revision: u32,
    /// All that release 0.3 could not set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: MachineSettings,
}

fn first_revision() -> u32 {
    FIRST_REVISION
}

fn is_first_revision(revision: &u32) -> bool {
    *revision == FIRST_REVISION
}

/// A file with the code or the variables of a UEFI firmware.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FirmwareFile {
    /// Its path.
    pub path: String,
    /// Its format, if libvirt states one.
    pub format: Option<String>,
}

/// A directory below which no symbolic link is followed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StorageDir {
    /// The ID of its storage. `None` for the directory of an adopted disk.
    pub storage: Option<String>,
    /// Its path, without symbolic links.
    pub root: String,
    /// A path that must be mounted.
    pub mount_point: Option<String>,
}

/// A file on a storage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRef {
    /// The storage's directory.
    pub dir: StorageDir,
    /// The path below it.
    pub file: String,
}

/// A logical volume of LVM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalVolume {
    /// The ID of its storage, if it is on one.
    pub storage: Option<String>,
    /// Its volume group.
    pub group: String,
    /// Its thin pool.
    pub pool: Option<String>,
    /// Its name.
    pub name: String,
}

/// A volume of ZFS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ZfsVolume {
    /// The ID of its storage, if it is on one.
    pub storage: Option<String>,
    /// The pool or the dataset that contains it.
    pub dataset: String,
    /// Its name there.
    pub name: String,
    /// Whether it takes its space only when it is written.
    pub is_sparse: bool,
    /// The size of its blocks.
    pub block_size: ByteSize,
}

/// An image in a Ceph pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RbdImage {
    /// The ID of its storage.
    pub storage: String,
    /// The ID of its cluster.
    pub fsid: String,
    /// The Ceph user as which QEMU opens it.
    pub user: String,
    /// Its pool.
    pub pool: String,
    /// The pool with its data, if that is another one.
    pub data_pool: Option<String>,
    /// Its name.
    pub name: String,
    /// Where failover keeps the lease of its VM, if its storage names an active storage for that.
    pub lease_dir: Option<StorageDir>,
}

/// Where the data of a disk is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Volume {
    /// In a file.
    File(FileRef),
    /// In a logical volume.
    Logical(LogicalVolume),
    /// In a volume of ZFS.
    Zvol(ZfsVolume),
    /// In an RBD image.
    Rbd(RbdImage),
}

/// A backing file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Base {
    /// The file.
    pub file: FileRef,
    /// Its format.
    pub format: ImageFormat,
    /// A digest of its layout, by which a replacement or a reverted snapshot is noticed.
    pub fingerprint: u64,
}

/// A volume with its backing chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chain {
    /// The volume on top.
    pub volume: Volume,
    /// Its format, which is never probed.
    pub format: ImageFormat,
    /// The size that a guest sees.
    pub size: ByteSize,
    /// The backing files, from the top down.
    pub bases: Vec<Base>,
}

/// A disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disk {
    /// The number in its name.
    pub index: u8,
    /// A random number, which distinguishes it from an earlier disk with the same name and path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<u32>,
    /// Its data.
    pub chain: Chain,
    /// Its bus.
    pub bus: DiskBus,
    /// The address of a VirtIO disk.
    pub address: Option<PciAddress>,
    /// Whether it bypasses the host's page cache, which not every file system allows.
    pub is_direct: bool,
    /// Whether the VM starts without it.
    pub is_detached: bool,
    /// All that release 0.3 could not set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: DiskSettings,
}

/// Where a disk or a CD drive is connected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrivePort {
    /// The bus, which is SCSI, SATA or IDE.
    pub bus: DiskBus,
    /// The number on that bus.
    pub port: u8,
}

/// A PCI or USB device of the host. It has nothing that says where the device is on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostDevice {
    /// The name that root has given it.
    pub name: DeviceName,
    /// Its bus.
    pub kind: DeviceKind,
    /// Its address in the guest. The USB devices all have that of their common controller.
    pub address: PciAddress,
    /// Whether the guest sees its option ROM.
    pub rombar: bool,
    /// Whether it is the guest's primary GPU.
    pub x_vga: bool,
}

/// A CD drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CdDrive {
    /// The number in its name.
    pub index: u8,
    /// The image in it.
    pub image: Option<FileRef>,
    /// Where it is connected.
    pub port: DrivePort,
}

/// A network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    /// The number in its name.
    pub index: u8,
    /// Its bridge.
    pub network: String,
    /// Whether `network` is one of libvirt's own, as in an adopted VM.
    pub is_libvirt_network: bool,
    /// Its VLAN.
    pub tag: Option<u16>,
    /// Its MAC address.
    pub mac: String,
    /// Its MTU.
    pub mtu: Option<u32>,
    /// QEMU's model.
    pub model: NicModel,
    /// Its address, from which Linux derives the name of the interface.
    pub address: Option<PciAddress>,
    /// The number of its queues, if it has more than one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<u8>,
}

/// The bus, slot and function of a PCI device.
pub type PciAddress = [u8; 3];

impl Platform {
    /// Returns whether its chipset is q35. Otherwise it is i440fx.
    pub fn is_q35(&self) -> bool {
        self.machine.contains("q35")
    }

    /// Keeps the firmware that libvirt has chosen, so that an upgrade of OVMF cannot select a build
    /// that the variables do not fit.
    pub fn pin_firmware(&mut self, chosen: &Self) {
        if self.firmware == chosen.firmware && chosen.loader.is_some() && chosen.nvram.is_some() {
            self.loader.clone_from(&chosen.loader);
            self.nvram.clone_from(&chosen.nvram);
            self.nvram_template.clone_from(&chosen.nvram_template);
        }
    }

    /// Forgets the loader, the UEFI variables and their template.
    pub(crate) fn clear_firmware_files(&mut self) {
        self.loader = None;
        self.nvram = None;
        self.nvram_template = None;
    }

    /// Returns the files that the host must have installed: the loader and the variables' template.
    pub(crate) fn firmware_paths(&self) -> impl Iterator<Item = &String> {
        let loader_path = self.loader.iter().map(|loader| &loader.path);
        loader_path.chain(&self.nvram_template)
    }

    /// Returns the format of the loader or of the UEFI variables, if it is not supported.
    pub(crate) fn unsupported_firmware_format(&self) -> Option<&str> {
        let files = self.loader.iter().chain(&self.nvram);
        files
            .filter_map(|file| file.format.as_deref())
            .find(|format| !FIRMWARE_FORMATS.contains(format))
    }
}

impl StorageDir {
    /// Returns a file below this directory.
    pub fn file(&self, file: impl Into<String>) -> FileRef {
        FileRef { dir: self.clone(), file: file.into() }
    }
}

impl FileRef {
    /// Returns the absolute path.
    pub fn path(&self) -> String {
        format!("{}/{}", self.dir.root.trim_end_matches('/'), self.file)
    }

    /// Returns its subdirectory and its name.
    pub fn split(&self) -> (&str, &str) {
        self.file.rsplit_once('/').unwrap_or(("", &self.file))
    }

    /// Returns a file in the same subdirectory.
    #[must_use]
    pub fn sibling(&self, name: &str) -> Self {
        let (subdirectory, _) = self.split();
        self.dir.file(format!("{subdirectory}/{name}").trim_start_matches('/'))
    }

    /// Returns the path by which this qcow2 file's header refers to its backing file `base`. The
    /// path is relative, so that the storage can be mounted elsewhere.
    pub fn backing_name(&self, base: &Self) -> String {
        let depth = self.file.matches('/').count();
        "../".repeat(depth) + &base.file
    }

    /// Returns the path that a backing name in this qcow2 file's header stands for. It follows no
    /// symbolic link.
    pub fn backing_path(&self, name: &str) -> String {
        let own_path = self.path();
        let joined = if name.starts_with('/') { name } else { &format!("{own_path}/../{name}") };
        let mut parts = Vec::new();
        for part in joined.split('/').filter(|part| !matches!(*part, "" | ".")) {
            if part == ".." {
                parts.pop();
            } else {
                parts.push(part);
            }
        }
        format!("/{}", parts.join("/"))
    }

    /// Returns `STORAGE/NAME`, as users refer to an image, or the path if it is on no storage.
    pub fn label(&self) -> String {
        let (_, name) = self.split();
        match &self.dir.storage {
            Some(id) => format!("{id}/{name}"),
            None => self.path(),
        }
    }
}

impl LogicalVolume {
    /// Returns the path of its device.
    pub fn path(&self) -> String {
        format!("/dev/{}/{}", self.group, self.name)
    }
}

impl ZfsVolume {
    /// Returns the name by which the commands of ZFS know it.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.dataset, self.name)
    }

    /// Returns the full name of one of its snapshots.
    pub fn snapshot_name(&self, snapshot: &str) -> String {
        format!("{}@{snapshot}", self.full_name())
    }

    /// Returns the path of its device.
    pub fn path(&self) -> String {
        format!("/dev/zvol/{}", self.full_name())
    }
}

impl Volume {
    /// Returns the path of the file or device, for users to read. Compare volumes by [`Self::id`].
    pub fn path(&self) -> String {
        match self {
            Self::File(file) => file.path(),
            Self::Logical(volume) => volume.path(),
            Self::Zvol(volume) => volume.path(),
            Self::Rbd(image) => image.path(),
        }
    }

    /// Returns the ID of its storage.
    pub fn storage(&self) -> Option<&str> {
        match self {
            Self::File(file) => file.dir.storage.as_deref(),
            Self::Logical(volume) => volume.storage.as_deref(),
            Self::Zvol(volume) => volume.storage.as_deref(),
            Self::Rbd(image) => Some(&image.storage),
        }
    }

    /// Returns this volume, and then the same volume under each other name that it may have.
    /// Restoring a backup over a VM needs another name, because the old volume still exists.
    pub fn alternatives(&self) -> impl Iterator<Item = Self> {
        let others = ('b'..='z').map(move |letter| self.with_suffix(letter));
        [self.clone()].into_iter().chain(others)
    }

    /// Returns the volume whose name has one more letter, such as `disk0b.qcow2` for `disk0.qcow2`.
    fn with_suffix(&self, letter: char) -> Self {
        let mut renamed = self.clone();
        match &mut renamed {
            Self::File(FileRef { file, .. }) => {
                *file = format!("{}{letter}.qcow2", file.trim_end_matches(".qcow2"))
            }
            Self::Logical(LogicalVolume { name, .. })
            | Self::Zvol(ZfsVolume { name, .. })
            | Self::Rbd(RbdImage { name, .. }) => name.push(letter),
        }
        renamed
    }
}

impl Chain {
    /// Returns a backing file that is not on the storage of its volume, so that other hosts may not
    /// reach it. Only an adopted disk can have one.
    pub fn outside_base(&self) -> Option<&FileRef> {
        let Volume::File(top) = &self.volume else { return None };
        self.bases.iter().map(|base| &base.file).find(|base| base.dir.root != top.dir.root)
    }
}

impl Disk {
    /// Returns its name, such as `disk0`.
    pub fn name(&self) -> String {
        format!("disk{}", self.index)
    }

    /// Returns its name in libvirt, such as `vda`. The first CD drive is `sda` or `hdc`.
    pub fn target(&self) -> String {
        let (prefix, first_letter) = match self.bus {
            DiskBus::Virtio => ("vd", b'a'),
            DiskBus::Ide => ("hd", b'd'),
            _ => ("sd", b'b'),
        };
        let mut letter = first_letter.saturating_add(self.index);
        if self.bus != DiskBus::Virtio && letter >= FURTHER_CD_LETTER {
            letter = letter.saturating_add(CDS_MAX - 1);
        }
        format!("{prefix}{}", char::from(letter))
    }

    /// Returns whether it is a file in the directory that peerage makes for this VM.
    pub fn is_in_directory_of(&self, vm: &VmId) -> bool {
        let Volume::File(file) = &self.chain.volume else { return false };
        let (directory, _) = file.split();
        directory.rsplit('/').next() == Some(vm.as_str())
    }

    /// Returns the path of its volume, for users to read.
    pub fn path(&self) -> String {
        self.chain.volume.path()
    }
}

/// Returns the name of the CD drive with this index: `cdrom`, `cdrom1` and so on.
pub(crate) fn cd_name(index: u8) -> String {
    if index == 0 { CDROM.to_owned() } else { format!("{CDROM}{index}") }
}

impl CdDrive {
    /// Returns its name, such as `cdrom1`.
    pub fn name(&self) -> String {
        cd_name(self.index)
    }

    /// Returns its name in libvirt. The disks skip the letters of further drives.
    pub(crate) fn target(&self) -> String {
        let is_ide = self.port.bus == DiskBus::Ide;
        let letter = match self.index {
            0 if is_ide => b'c',
            0 => b'a',
            index => FURTHER_CD_LETTER.saturating_add(index - 1),
        };
        format!("{}{}", if is_ide { "hd" } else { "sd" }, char::from(letter))
    }
}

impl Nic {
    /// Returns its name, such as `net0`.
    pub fn name(&self) -> String {
        format!("net{}", self.index)
    }
}

impl VmSpec {
    /// Returns how it fails over from a replica, if it does.
    pub fn replica_failover(&self) -> Option<&ReplicaFailover> {
        self.failover.as_ref()?.replica.as_ref()
    }

    /// Returns the directory with its lease, if it fails over from a replica.
    pub fn replica_lease_dir(&self) -> Option<&StorageDir> {
        self.replica_failover().and(self.lease_dir.as_ref())
    }

    /// Returns a VM without disks, cards or options.
    pub(crate) fn new(id: VmId, name: String, platform: Platform) -> Self {
        Self {
            id,
            name,
            title: None,
            description: None,
            metadata: Vec::new(),
            platform,
            disks: Vec::new(),
            nics: Vec::new(),
            devices: Vec::new(),
            cd: None,
            cd_port: None,
            further_cds: Vec::new(),
            boot: Vec::new(),
            onboot: false,
            startup: Startup::default(),
            failover: None,
            lease_dir: None,
            firewall: Switches::default(),
            protection: false,
            template: false,
            cloud_init: None,
        }
    }

    /// Returns the disks with which it starts.
    pub fn attached_disks(&self) -> impl Iterator<Item = &Disk> {
        self.disks.iter().filter(|disk| !disk.is_detached)
    }

    /// Returns whether the disk with this index is attached.
    pub fn has_attached_disk(&self, index: u8) -> bool {
        self.attached_disks().any(|disk| disk.index == index)
    }

    /// Returns the disk that `former` has become, on the same or on another volume.
    pub fn successor_of(&self, former: &Disk) -> Option<&Disk> {
        self.disks
            .iter()
            .find(|disk| disk.index == former.index && disk.instance == former.instance)
    }

    /// Returns the backing files of its disks.
    pub fn bases(&self) -> impl Iterator<Item = &FileRef> {
        self.disks.iter().flat_map(|disk| &disk.chain.bases).map(|base| &base.file)
    }

    /// Returns the copy that is kept on storages, which has no secrets.
    #[must_use]
    pub fn without_secrets(&self) -> Self {
        let metadata = self.metadata.iter().filter(|entry| !entry.may_have_secrets());
        Self {
            metadata: metadata.cloned().collect(),
            cloud_init: self.cloud_init.as_ref().map(CloudInit::without_secrets),
            ..self.clone()
        }
    }
}
