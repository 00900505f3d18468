//! The steps of a plan that add a disk to a VM: its index, its size, and the volume to create.
//!
//! A disk's data is a [`Chain`]: its own volume, on top of any backing files (*bases*). A [`Fill`]
//! says what to put into the volume when the plan is carried out.

use peerage_guest::vm::hardware::CacheMode;
use peerage_guest::vm::{ByteSize, DiskOptions};

use super::draft::{Draft, Fill};
use crate::models::DiskBus;
use crate::spec::{Base, Chain, DISKS_MAX, Disk, FIRST_FURTHER_DISK, NICS_MAX, Volume};
use crate::storage::CloneLink;
use crate::{Result, fail, fail_at};

/// The most bytes of a serial number that a VirtIO, SATA or IDE disk passes on.
const SHORT_SERIAL_BYTES_MAX: usize = 20;

/// Maximum number of backing files of a disk.
pub const BASES_MAX: usize = 8;

/// Where a new disk gets its data.
#[derive(Clone, Copy)]
pub(super) enum DiskContent<'c> {
    Empty,
    /// A full copy of the chain.
    CopyOf(&'c Chain),
    /// An overlay or a thin snapshot, which shares its data with the chain.
    LinkedTo(&'c Chain),
}

impl Draft<'_> {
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
        let image = match (&options.image, content) {
            (None, _) => None,
            (Some(image), DiskContent::Empty)
                if !image.name().is_iso() && !image.name().is_rootfs() =>
            {
                Some(self.host.image(image)?.into_chain())
            }
            (Some(image), _) => {
                fail_at!("image", Invalid, "a disk takes one disk image, and cannot take {image}")
            }
        };
        let content = image.as_ref().map_or(content, DiskContent::CopyOf);
        let index = self.unused_disk_index()?;
        let size =
            self.new_disk_size(options.size.or(image.as_ref().map(|image| image.size)), content)?;
        let chain = self.add_planned_volume(index, options.storage.as_deref(), size, content)?;

        let mut disk = Disk::new(&self.spec, index, chain);
        // This number distinguishes the disk from a removed one that had the same index.
        disk.instance = Some(self.host.random() as u32);
        if let Some(bus) = options.bus {
            disk.bus = bus.into();
        }
        if options.address.is_none() {
            self.place_disk(&mut disk)?;
        }
        self.configure_and_add_disk(disk, options)
    }

    /// Applies the settings in `options`, and adds the disk to the planned VM, which must not have
    /// it yet.
    pub(super) fn configure_and_add_disk(
        &mut self,
        mut disk: Disk,
        options: &DiskOptions,
    ) -> Result<()> {
        // The disk's chain already reflects the storage, the size and the image.
        let DiskOptions {
            storage: _,
            size: _,
            image: _,
            bus,
            port,
            address,
            serial,
            cache,
            discard,
            ssd,
            backup,
        } = options.clone();
        let name = disk.name();

        if let Some(bus) = bus.map(DiskBus::from).filter(|bus| *bus != disk.bus) {
            self.warnings.push(format!(
                "{name} moves to the bus {bus}: the guest needs a driver for it, and the disk's \
                 name and ID change there"
            ));
            if bus == DiskBus::Virtio {
                disk.settings.ssd = false;
            }
            disk.bus = bus;
            self.place_disk(&mut disk)?;
        }

        // A VirtIO disk has a PCI address, and any other a port.
        let is_virtio = disk.bus == DiskBus::Virtio;
        if port.is_some() {
            if is_virtio {
                fail_at!("port", Invalid, "a VirtIO disk has no port: give it an address instead");
            }
            disk.set_port(port);
        }
        if let Some(address) = address {
            if !is_virtio {
                fail_at!(
                    "disk_address",
                    Invalid,
                    "only a VirtIO disk has a PCI address: give {name} a port instead"
                );
            }
            disk.address = Some(address.0);
        }

        // A long serial number that the disk already had on this bus must not block other changes.
        let may_shorten_serial = serial.is_some() || bus.is_some();
        if let Some(serial) = serial {
            disk.settings.serial = Some(serial).filter(|serial| serial != "none");
        }
        let serial_bytes = disk.settings.serial.as_ref().map_or(0, String::len);
        if may_shorten_serial && serial_bytes > SHORT_SERIAL_BYTES_MAX && disk.bus != DiskBus::Scsi
        {
            fail_at!(
                "serial",
                Invalid,
                "the guest would see only {SHORT_SERIAL_BYTES_MAX} characters of the serial \
                 number: shorten it, or use bus=scsi"
            );
        }

        if let Some(mode) = cache {
            disk.set_cache(mode);
            self.warn_of_cache(&disk, mode);
        }
        disk.settings.discard = discard.unwrap_or(disk.settings.discard);
        disk.settings.ssd = ssd.unwrap_or(disk.settings.ssd);
        disk.settings.backup = backup.unwrap_or(disk.settings.backup);
        self.spec.disks.push(disk);
        Ok(())
    }

    fn warn_of_cache(&mut self, disk: &Disk, requested: CacheMode) {
        let name = disk.name();
        let mode = disk.cache();
        if mode != requested {
            self.warnings.push(format!(
                "the storage of {name} has no safe direct I/O, so its cache mode is {mode}"
            ));
        }
        if mode == CacheMode::Unsafe {
            self.warnings.push(format!(
                "with cache=unsafe, a crash of the host can destroy the data on {name}"
            ));
        }
    }

    /// Gives `disk` a free port or PCI address on its bus. The planned VM must not have it yet.
    pub(super) fn place_disk(&mut self, disk: &mut Disk) -> Result<()> {
        disk.address = None;
        disk.set_port(None);
        if disk.bus == DiskBus::Virtio && disk.index >= FIRST_FURTHER_DISK {
            disk.address = self.spec.place_on_further_bridge(&self.requested_addresses);
            if disk.address.is_none() {
                let name = disk.name();
                fail_at!("bus", Refused, "the VM has no free PCI slot for {name}: use bus=scsi");
            }
        } else if disk.bus == DiskBus::Virtio {
            // The slots of disks follow those of the network cards.
            disk.address = self.unused_pci_address(NICS_MAX + disk.index);
        } else {
            let port = self.spec.unused_port(&disk.name(), &disk.bus, disk.default_port())?;
            disk.set_port(Some(port));
        }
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
        let os_default = self.spec.platform.os.default_disk_size();
        let host_limit = self.host.limits().disk;
        let default_size = os_default.min(host_limit).max(min_size);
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

    /// Adds an existing disk, and returns its name. If its name or its place is taken, it gets
    /// another one and is detached.
    pub(super) fn add_existing_disk(&mut self, mut disk: Disk) -> Result<String> {
        let is_name_taken = self.has_disk(disk.index);
        if is_name_taken {
            disk.index = self.unused_disk_index()?;
        }
        if is_name_taken || !self.spec.can_attach(&disk) {
            disk.is_detached = true;
            if disk.bus == DiskBus::Ide && self.spec.platform.is_q35() {
                disk.bus = DiskBus::Sata;
            }
            self.place_disk(&mut disk)?;
        }
        let name = disk.name();
        self.spec.disks.push(disk);
        Ok(name)
    }

    fn has_disk(&self, index: u8) -> bool {
        self.spec.disks.iter().any(|disk| disk.index == index)
    }

    fn unused_disk_index(&self) -> Result<u8> {
        match (0..DISKS_MAX).find(|&index| !self.has_disk(index)) {
            Some(index) => Ok(index),
            None => fail!(Invalid, "a VM can have at most {DISKS_MAX} disks"),
        }
    }

    /// Adds a volume for the disk `index` to those that the plan creates. Returns its chain, from
    /// which the caller builds the disk.
    pub(super) fn add_planned_volume(
        &mut self,
        index: u8,
        storage: Option<&str>,
        size: ByteSize,
        content: DiskContent<'_>,
    ) -> Result<Chain> {
        self.check_disk_size(size)?;
        let Some(storage) = storage.or(self.host.fallback_storage()) else {
            fail!(Invalid, "disk{index} is on no storage: choose one with --storage");
        };
        let volume = self.host.new_volume(storage, &self.spec.id, index)?;
        let (fill, bases) = match content {
            DiskContent::Empty => (Fill::Empty, Vec::new()),
            DiskContent::LinkedTo(source) => self.linked_fill_and_bases(&volume, source)?,
            DiskContent::CopyOf(source) => (Fill::Copy(source.clone()), Vec::new()),
        };
        self.fills.push((index, fill));
        let format = volume.capabilities().format;
        Ok(Chain { volume, format, size, bases })
    }

    /// Returns the fill and the backing files with which `volume` shares the data of `source`.
    fn linked_fill_and_bases(&self, volume: &Volume, source: &Chain) -> Result<(Fill, Vec<Base>)> {
        if source.bases.len() >= BASES_MAX {
            fail!(Refused, "a disk can have at most {BASES_MAX} backing files: make a full clone");
        }
        match volume.link_to(&source.volume) {
            // The new file starts empty, and the source's whole chain becomes its backing files.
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
            // The storage shares the data itself, as a thin pool of LVM does.
            Some(CloneLink::Native) => Ok((Fill::Snapshot(source.volume.id()), Vec::new())),
            None => fail!(
                Refused,
                "a linked disk must be on the storage of its source, and that must support linked \
                 clones: make a full copy instead"
            ),
        }
    }
}
