//! The steps of a plan that add a disk to a VM: its index, its size, and the volume to create.
//!
//! A disk's data is a [`Chain`]: its own volume, on top of any backing files (*bases*). A [`Fill`]
//! says what to put into the volume when the plan is carried out.

use peerage_guest::vm::{ByteSize, DiskOptions};

use super::draft::{DISKS_MAX, Draft, Fill, NICS_MAX};
use crate::models::DiskBus;
use crate::spec::{Base, Chain, Disk, PciAddress, Volume};
use crate::storage::CloneLink;
use crate::{Result, fail, fail_at};

const BASES_MAX: usize = 8;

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
        let index = self.unused_disk_index()?;
        let size = self.new_disk_size(options.size, content)?;
        let chain = self.add_planned_volume(index, options.storage.as_deref(), size, content)?;

        let mut disk = Disk::new(&self.spec, index, options, chain);
        // This number distinguishes the disk from a removed one that had the same index.
        disk.instance = Some(self.host.random() as u32);
        if disk.bus == DiskBus::Virtio {
            disk.address = self.unused_disk_address(index);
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

    /// Adds an existing disk as detached, and returns its name. The disk gets a new name if its
    /// old name is taken.
    pub(super) fn add_detached_disk(&mut self, disk: &Disk) -> Result<String> {
        let mut disk = Disk { is_detached: true, ..disk.clone() };
        if self.has_disk(disk.index) {
            disk.index = self.unused_disk_index()?;
            if disk.address.is_some() {
                disk.address = self.unused_disk_address(disk.index);
            }
        }
        let name = disk.name();
        self.spec.disks.push(disk);
        Ok(name)
    }

    /// Returns a PCI address for a disk. The slots of disks follow those of the network cards.
    fn unused_disk_address(&self, index: u8) -> Option<PciAddress> {
        self.unused_pci_address(NICS_MAX + index)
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
        let Some(storage) = storage else {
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
                "a linked disk must be on the storage of its source, which cannot have the type \
                 lvm: make a full copy instead"
            ),
        }
    }
}
