//! A plan, and the steps that creating, changing and cloning have in common.

use std::ops::Range;

use peerage_guest::vm::{
    ByteSize, CloudInitOptions, DiskOptions, ImageFormat, ImageRef, NicOptions, VmId, VmName,
};

use crate::capabilities::{Capabilities, Limits};
use crate::cloud_init::CloudInit;
use crate::hardware::nic::{check_tag, is_usable_prefix};
use crate::models::{DiskBus, NicModel};
use crate::spec::{
    Base, Chain, DEFAULT_MTU, Disk, FileRef, FirmwareFile, Nic, PciAddress, VmSpec, Volume,
};
use crate::storage::{CloneLink, VolumeId};
use crate::{Result, fail, fail_at};

/// Maximum number of disks of a VM.
pub const DISKS_MAX: u8 = 10;
/// Maximum number of network cards of a VM.
pub const NICS_MAX: u8 = 8;

/// The warning for a VM that does not use KVM.
pub const EMULATION_WARNING: &str =
    "the VM is emulated and slow, because its host had no KVM when it was created";

/// The slots of the root bus for cards, and then for disks. The chipset uses none of them.
const SLOTS: Range<u8> = 0x08..0x08 + NICS_MAX + DISKS_MAX;

const BASES_MAX: usize = 8;

const MAC_BYTES: usize = 6;
const MAC_PREFIX_BYTES_MAX: usize = 3;
const DEFAULT_MAC_PREFIX: &str = "52:54:00";

/// What planning needs to know of a host. Each lookup applies the allowlist.
pub trait PlanHost {
    /// Returns what libvirt can run.
    fn capabilities(&self) -> &Capabilities;
    /// Returns root's limits.
    fn limits(&self) -> Limits;
    /// Returns random bits.
    fn random(&self) -> u128;
    /// Returns the start of new MAC addresses.
    fn mac_prefix(&self) -> Option<&str>;
    /// Returns the directory of UEFI variables.
    fn nvram_dir(&self) -> &str;
    /// Looks up a bridge.
    fn bridge(&self, name: &str) -> Result<Bridge>;
    /// Returns the volume that a new disk would get. It does not exist yet.
    fn new_volume(&self, storage: &str, vm: &VmId, index: u8) -> Result<Volume>;
    /// Looks up an image, and inspects it.
    fn image(&self, image: &ImageRef) -> Result<ImageFile>;
    /// Returns the [fingerprint](Base::fingerprint) of a file.
    fn fingerprint(&self, file: &FileRef, format: ImageFormat) -> Result<u64>;
}

/// A bridge that VMs may use.
#[derive(Debug, Clone, Copy)]
pub struct Bridge {
    /// Its MTU.
    pub mtu: u32,
    /// Whether it filters VLANs.
    pub is_vlan_aware: bool,
}

/// A disk image or a CD image.
#[derive(Debug, Clone)]
pub struct ImageFile {
    /// Its file.
    pub file: FileRef,
    /// Its format.
    pub format: ImageFormat,
    /// The size that a guest sees.
    pub size: ByteSize,
}

impl ImageFile {
    pub(super) fn into_chain(self) -> Chain {
        let Self { file, format, size } = self;
        Chain { volume: Volume::File(file), format, size, bases: Vec::new() }
    }
}

/// What a new volume starts with.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fill {
    /// Nothing of its own: zeros, or the data of its bases.
    Empty,
    /// A copy of this data.
    Copy(Chain),
    /// A snapshot of this volume, which has the new volume's location.
    Snapshot(VolumeId),
}

/// The spec that an operation leads to.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The spec.
    pub spec: VmSpec,
    /// The volumes to create, by the index of their disk.
    pub fills: Vec<(u8, Fill)>,
    /// What the user should know.
    pub warnings: Vec<String>,
}

/// Where a new disk gets its data.
#[derive(Clone, Copy)]
pub(super) enum DiskContent<'c> {
    Empty,
    /// A full copy of the chain.
    CopyOf(&'c Chain),
    /// An overlay or a thin snapshot, which shares its data with the chain.
    LinkedTo(&'c Chain),
}

/// A plan in the making.
pub(super) struct Draft<'h> {
    pub(super) host: &'h dyn PlanHost,
    pub(super) spec: VmSpec,
    pub(super) warnings: Vec<String>,
    fills: Vec<(u8, Fill)>,
}

impl<'h> Draft<'h> {
    pub(super) fn new(host: &'h dyn PlanHost, spec: VmSpec) -> Self {
        Self { host, spec, fills: Vec::new(), warnings: Vec::new() }
    }

    pub(super) fn finish(self) -> Result<Plan> {
        let Self { mut spec, fills, warnings, .. } = self;
        spec.disks.sort_by_key(|disk| disk.index);
        spec.nics.sort_by_key(|nic| nic.index);
        for nic in &spec.nics {
            let uses = spec.nics.iter().filter(|other| other.mac == nic.mac).count();
            if uses > 1 {
                fail_at!("mac", Invalid, "two network cards have the MAC address {}", nic.mac);
            }
        }
        Ok(Plan { spec, fills, warnings })
    }

    /// Names the UEFI variables after the UUID. libvirt would use the name, which can be reused.
    pub(super) fn assign_nvram(&mut self) {
        let format = self.spec.platform.nvram.take().and_then(|nvram| nvram.format);
        let path = format!("{}/{}_VARS.fd", self.host.nvram_dir(), self.spec.id);
        self.spec.platform.nvram = Some(FirmwareFile { path, format });
    }

    pub(super) fn insert_cd(&mut self, image: &ImageRef) -> Result<()> {
        if !image.name().is_iso() {
            fail!(
                Invalid,
                "{image} is a disk image, and a CD drive needs an ISO: see `peerage image list`"
            );
        }
        self.spec.cd = Some(self.host.image(image)?.file);
        Ok(())
    }

    pub(super) fn set_cloud_init(
        &mut self,
        name: &VmName,
        options: &CloudInitOptions,
    ) -> Result<()> {
        let settings =
            CloudInit::new(name, options, self.spec.cloud_init.as_ref(), self.host.random())?;
        if settings.has_fixed_address() && self.spec.nics.is_empty() {
            fail_at!(
                "addresses",
                Invalid,
                "a fixed address needs a network card: add one with --net"
            );
        }
        if !settings.has_login() {
            self.warnings.push(
                "cloud-init sets neither an SSH key nor a password, so nobody can \
                log in unless the image has one"
                    .to_owned(),
            );
        }
        self.spec.cloud_init = Some(settings);
        Ok(())
    }

    pub(super) fn check_disk_size(&self, size: ByteSize) -> Result<()> {
        let limit = self.host.limits().disk;
        if size.0 == 0 || size > limit {
            fail_at!(
                "size",
                Invalid,
                "the size of a disk must be between 1 MiB and {limit} on this node, and is {size}"
            );
        }
        Ok(())
    }

    /// Adds a disk with the first free index.
    pub(super) fn add_disk(
        &mut self,
        options: &DiskOptions,
        content: DiskContent<'_>,
    ) -> Result<()> {
        let index = self.free_disk_index()?;
        let vm = self.spec.clone();
        let mut disk = Disk::new(&vm, index, options, |storage, size| {
            let size = self.new_disk_size(size, content)?;
            self.new_chain(index, storage, size, content)
        })?;

        disk.instance = Some(self.host.random() as u32);
        if disk.bus == DiskBus::Virtio {
            disk.address = self.free_address(NICS_MAX + index);
        }
        self.spec.disks.push(disk);
        Ok(())
    }

    /// Returns the requested or the default size of a new disk, which must hold its content.
    fn new_disk_size(
        &self,
        requested: Option<ByteSize>,
        content: DiskContent<'_>,
    ) -> Result<ByteSize> {
        let min_size = match content {
            DiskContent::Empty => ByteSize(0),
            DiskContent::CopyOf(source) | DiskContent::LinkedTo(source) => source.size.aligned(),
        };
        let default_size =
            self.spec.platform.os.default_disk_size().min(self.host.limits().disk).max(min_size);
        let size = requested.unwrap_or(default_size).aligned();
        if size < min_size {
            fail_at!(
                "size",
                Invalid,
                "a disk of {size} would cut off the image: make it at least {least}",
                least = min_size
            );
        }
        Ok(size)
    }

    /// Adds an existing disk as detached, and returns its name. The disk gets a new name if its
    /// old name is taken.
    pub(super) fn keep_detached(&mut self, disk: &Disk) -> Result<String> {
        let mut disk = Disk { is_detached: true, ..disk.clone() };
        if self.has_disk(disk.index) {
            disk.index = self.free_disk_index()?;
            if disk.address.is_some() {
                disk.address = self.free_address(NICS_MAX + disk.index);
            }
        }
        let name = disk.name();
        self.spec.disks.push(disk);
        Ok(name)
    }

    fn has_disk(&self, index: u8) -> bool {
        self.spec.disks.iter().any(|disk| disk.index == index)
    }

    fn has_nic(&self, index: u8) -> bool {
        self.spec.nics.iter().any(|nic| nic.index == index)
    }

    fn free_disk_index(&self) -> Result<u8> {
        match (0..DISKS_MAX).find(|&index| !self.has_disk(index)) {
            Some(index) => Ok(index),
            None => fail!(Invalid, "a VM can have at most {DISKS_MAX} disks"),
        }
    }

    /// Plans the volume of the disk `index`.
    pub(super) fn new_chain(
        &mut self,
        index: u8,
        storage: Option<&str>,
        size: ByteSize,
        content: DiskContent<'_>,
    ) -> Result<Chain> {
        self.check_disk_size(size)?;
        let Some(storage) = storage else {
            fail!(Invalid, "disk{index} is on no storage: choose one with --storage");
        };
        let volume = self.host.new_volume(storage, &self.spec.id, index)?;
        let (fill, bases) = match content {
            DiskContent::Empty => (Fill::Empty, Vec::new()),
            DiskContent::LinkedTo(source) => self.link(&volume, source)?,
            DiskContent::CopyOf(source) => (Fill::Copy(source.clone()), Vec::new()),
        };
        self.fills.push((index, fill));
        let format = volume.capabilities().format;
        Ok(Chain { volume, format, size, bases })
    }

    /// Returns the fill and the backing files with which `volume` shares the data of `source`.
    fn link(&self, volume: &Volume, source: &Chain) -> Result<(Fill, Vec<Base>)> {
        if source.bases.len() >= BASES_MAX {
            fail!(Refused, "a disk can have at most {BASES_MAX} backing files: make a full clone");
        }
        match volume.link_to(&source.volume) {
            Some(CloneLink::Overlay(file)) => {
                let base = Base {
                    file: file.clone(),
                    format: source.format,
                    fingerprint: self.host.fingerprint(file, source.format)?,
                };
                let mut bases = vec![base];
                bases.extend_from_slice(&source.bases);
                Ok((Fill::Empty, bases))
            }
            Some(CloneLink::Native) => Ok((Fill::Snapshot(source.volume.id()), Vec::new())),
            None => fail!(
                Refused,
                "a linked disk must be on the storage of its source, which cannot have the type \
                 lvm: make a full copy instead"
            ),
        }
    }

    pub(super) fn add_nic(&mut self, options: &NicOptions) -> Result<()> {
        let Some(index) = (0..NICS_MAX).find(|&index| !self.has_nic(index)) else {
            fail!(Invalid, "a VM can have at most {NICS_MAX} network cards");
        };
        let nic = Nic::new(index, self.spec.platform.os, self.new_mac(), self.free_address(index));
        self.connect_nic(nic, options)
    }

    /// Connects a card that is not in the spec, and adds it.
    pub(super) fn connect_nic(&mut self, mut nic: Nic, options: &NicOptions) -> Result<()> {
        let Bridge { mtu, is_vlan_aware } = self.host.bridge(&options.network)?;
        check_tag(options, is_vlan_aware)?;
        nic.change(options)?;

        if mtu < DEFAULT_MTU && nic.model != NicModel::Virtio {
            self.warnings.push(format!(
                "set the MTU of net{} to {mtu} inside the guest, because \
                only a VirtIO card passes it on",
                nic.index
            ));
        }
        self.spec.nics.push(Nic { mtu: Some(mtu), ..nic });
        Ok(())
    }

    /// Returns a random MAC address, with the host's prefix if that is usable.
    pub(super) fn new_mac(&self) -> String {
        let prefix = match self.host.mac_prefix() {
            Some(prefix) if is_usable_prefix(prefix) => prefix,
            _ => DEFAULT_MAC_PREFIX,
        };
        let prefix_bytes = prefix
            .split(':')
            .map_while(|digits| u8::from_str_radix(digits, 16).ok())
            .take(MAC_PREFIX_BYTES_MAX);
        let bytes = prefix_bytes.chain(self.host.random().to_le_bytes()).take(MAC_BYTES);
        let octets: Vec<String> = bytes.map(|byte| format!("{byte:02x}")).collect();
        octets.join(":")
    }

    /// Returns the slot at this position, or the next free one if an adopted device is there.
    fn free_address(&self, position: u8) -> Option<PciAddress> {
        let disk_addresses = self.spec.disks.iter().filter_map(|disk| disk.address);
        let nic_addresses = self.spec.nics.iter().filter_map(|nic| nic.address);
        let used: Vec<PciAddress> = disk_addresses.chain(nic_addresses).collect();

        // The search wraps around after the last slot.
        let slots = SLOTS.skip(position.into()).chain(SLOTS);
        slots.map(|slot| [0, slot, 0]).find(|address| !used.contains(address))
    }
}
