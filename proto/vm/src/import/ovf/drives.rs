//! Translates the disks and CD drives, and chooses the chipset that they need.
//!
//! A disk keeps its kind of controller if QEMU has that and the firmware boots from it. Any other goes
//! to SATA, for which most guests have a driver.

use std::collections::BTreeMap;

use peerage_guest::vm::hardware::ScsiController;
use peerage_guest::vm::{ByteSize, Difference, Firmware};
use roxmltree::Node;

use super::document::{all, attribute, child_text, to_bytes};
use super::{CD_DRIVE, DISK, DVD_DRIVE, IDE_CONTROLLER, Translation, resource_type, subtype};
use crate::import::{ForeignCd, ForeignDisk};
use crate::models::DiskBus;
use crate::settings::DiskSettings;
use crate::spec::DrivePort;
use crate::{Result, fail};

impl<'a, 'x> Translation<'a, 'x> {
    /// Returns the index of the disk that each file fills.
    pub(super) fn read_drives(&mut self) -> Result<BTreeMap<String, usize>> {
        // The first disk is on the kind of controller that the descriptor uses first.
        let listed = self.items_of(&[DISK]);
        let mut disks = listed.clone();
        disks.sort_by_cached_key(|disk| {
            let kind = self.controller_of(*disk).map(resource_type);
            let rank = listed
                .iter()
                .position(|other| self.controller_of(*other).map(resource_type) == kind);
            (rank, self.controller_number(*disk), child_text(*disk, "Parent"), unit_of(*disk))
        });

        let mut files = BTreeMap::new();
        for (number, item) in disks.into_iter().enumerate() {
            let key = format!("disk{number}");
            if !self.keeps(&key) {
                continue;
            }
            let (size, file) = self.find_disk(&key, item)?;
            if let Some(file) = file
                && files.insert(file, self.vm.disks.len()).is_some()
            {
                fail!(Invalid, "{key} has the file of another disk: add --drop {key}");
            }
            let bus = self.choose_bus(&key, item);
            let settings =
                DiskSettings { port: Some(self.free_port(&bus, item)), ..DiskSettings::default() };
            self.boot_devices.push((item, key.clone()));
            self.vm.disks.push(ForeignDisk { key, size, bus, address: None, settings });
        }

        let has_ide = self.vm.disks.iter().any(|disk| disk.bus == DiskBus::Ide);
        if !has_ide {
            self.vm.platform.machine = "q35".to_owned();
        }
        self.read_cds(if has_ide { DiskBus::Ide } else { DiskBus::Sata });
        Ok(files)
    }

    /// Returns the size of a disk, and the name of its file. A disk without one is empty.
    fn find_disk(&self, key: &str, item: Node<'_, '_>) -> Result<(ByteSize, Option<String>)> {
        let id = child_text(item, "HostResource").and_then(|path| path.rsplit('/').next());
        let disk = id.and_then(|id| self.find_element("Disk", "diskId", id));
        let reference =
            disk.and_then(|disk| attribute(disk, "fileRef")).filter(|id| !id.is_empty());
        let file = reference.and_then(|id| attribute(self.find_element("File", "id", id)?, "href"));
        let standalone = disk.filter(|disk| attribute(*disk, "parentRef").is_none());
        let Some(disk) = standalone.filter(|_| reference.is_some() == file.is_some()) else {
            fail!(
                Invalid,
                "the OVA does not have all of {key}: export the VM again, or add --drop {key}"
            );
        };

        // The size of an empty disk can be a property, as in `${size}`.
        let mut capacity = attribute(disk, "capacity").unwrap_or_default();
        if let Some(property) =
            self.find_element("Property", "key", capacity.trim_matches(['$', '{', '}']))
        {
            capacity = attribute(property, "value").unwrap_or_default();
        }
        let size =
            to_bytes(capacity, attribute(disk, "capacityAllocationUnits").unwrap_or("byte"))?;
        Ok((ByteSize(size), file.map(|name| name.rsplit('/').next().unwrap_or(name).to_owned())))
    }

    fn find_element(
        &self,
        element: &'static str,
        name: &str,
        wanted: &str,
    ) -> Option<Node<'a, 'x>> {
        all(self.envelope, element).find(|node| attribute(*node, name) == Some(wanted))
    }

    fn controller_of(&self, drive: Node<'_, '_>) -> Option<Node<'a, 'x>> {
        let parent = child_text(drive, "Parent");
        self.items.iter().copied().find(|other| child_text(*other, "InstanceID") == parent)
    }

    /// Returns the number of a drive's controller among those of its kind. For IDE, that is the channel.
    fn controller_number(&self, drive: Node<'_, '_>) -> u8 {
        let address = self.controller_of(drive).and_then(|item| child_text(item, "Address"));
        address.and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    fn choose_bus(&mut self, key: &str, item: Node<'_, '_>) -> DiskBus {
        let controller = self.controller_of(item);
        let model = controller.map(subtype).unwrap_or_default();
        let platform = &mut self.vm.platform;
        if controller.map(resource_type) == Some(IDE_CONTROLLER)
            && platform.firmware != Firmware::UefiSecure
        {
            return DiskBus::Ide;
        }
        if model == "virtualscsi" && platform.firmware == Firmware::Bios {
            platform.settings.scsi_controller = ScsiController::Pvscsi;
            return DiskBus::Scsi;
        }
        if model == "virtioscsi" {
            return DiskBus::Scsi;
        }
        if !model.contains("ahci") {
            self.vm.note(
                Difference::visible(
                    key,
                    model,
                    "the guest boots only if it has a driver for the new controller",
                )
                .replaced_by(DiskBus::Sata),
            );
        }
        DiskBus::Sata
    }

    /// Returns a drive's former port, or else the next that is free. The plan refuses one too many.
    fn free_port(&self, bus: &DiskBus, item: Node<'_, '_>) -> u8 {
        let former = match (bus, self.controller_number(item), unit_of(item)) {
            (DiskBus::Ide, channel @ 0..2, unit @ 0..2) => Some(2 * channel + unit),
            (DiskBus::Ide, ..) => None,
            (_, _, unit) => Some(unit).filter(|port| *port < 6),
        };
        let mut candidates = former.into_iter().chain(0..u8::MAX);
        candidates.find(|port| self.is_port_free(bus, *port)).unwrap_or(u8::MAX)
    }

    fn is_port_free(&self, bus: &DiskBus, port: u8) -> bool {
        self.vm.disks.iter().all(|disk| disk.bus != *bus || disk.settings.port != Some(port))
            && self.vm.cds.iter().all(|cd| cd.port.port != port)
    }

    fn read_cds(&mut self, bus: DiskBus) {
        for (number, item) in self.items_of(&[CD_DRIVE, DVD_DRIVE]).into_iter().enumerate() {
            let key = format!("cdrom{number}");
            if !self.keeps(&key) {
                continue;
            }
            if let Some(image) = child_text(item, "HostResource") {
                self.vm.note(Difference::visible(
                    &key,
                    image,
                    "the CD drive is empty: `peerage guest set --set-cd` inserts an image",
                ));
            }
            let port = DrivePort { port: self.free_port(&bus, item), bus: bus.clone() };
            self.boot_devices.push((item, key.clone()));
            self.vm.cds.push(ForeignCd { key, port });
        }
    }
}

fn unit_of(item: Node<'_, '_>) -> u8 {
    child_text(item, "AddressOnParent").and_then(|text| text.parse().ok()).unwrap_or(0)
}
