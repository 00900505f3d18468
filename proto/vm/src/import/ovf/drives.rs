//! Translates the disks and CD drives, and chooses the chipset that they need.
//!
//! A disk keeps its kind of controller if QEMU has that and the firmware boots from it. Any other goes
//! to SATA, for which most guests have a driver.

use std::collections::BTreeMap;

use peerage_guest::vm::hardware::ScsiController;
use peerage_guest::vm::{ByteSize, Difference, Firmware};
use roxmltree::Node;

use super::document::{attribute, child_text, find_all, to_bytes};
use super::{CD_DRIVE, DISK, DVD_DRIVE, IDE_CONTROLLER, Translation, resource_type, subtype};
use crate::import::{ForeignCd, ForeignDisk};
use crate::models::DiskBus;
use crate::settings::DiskSettings;
use crate::spec::DrivePort;
use crate::{Result, fail};

impl<'a, 'x> Translation<'a, 'x> {
    /// Returns the index of the disk that each file fills.
    pub(super) fn read_drives(&mut self) -> Result<BTreeMap<String, usize>> {
        let mut files = BTreeMap::new();
        for (number, item) in self.ordered_disks().into_iter().enumerate() {
            let key = format!("disk{number}");
            if !self.register_device(&key) {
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

    /// Returns the disks by controller and unit. The kind of controller that is used first leads.
    fn ordered_disks(&self) -> Vec<Node<'a, 'x>> {
        let mut disks = self.items_of(&[DISK]);
        let kinds: Vec<_> = disks.iter().map(|disk| self.controller_type(*disk)).collect();
        disks.sort_by_cached_key(|&disk| {
            let rank = kinds.iter().position(|kind| *kind == self.controller_type(disk));
            (rank, self.controller_number(disk), child_text(disk, "Parent"), unit_of(disk))
        });
        disks
    }

    /// Returns the size of a disk, and the name of its file. A disk without one is empty.
    fn find_disk(&self, key: &str, item: Node<'_, '_>) -> Result<(ByteSize, Option<String>)> {
        // The item refers to a `<Disk>`, and that to a `<File>`.
        let id = child_text(item, "HostResource").and_then(|path| path.rsplit('/').next());
        let disk = id.and_then(|id| self.find_element("Disk", "diskId", id));
        let file_id = disk.and_then(|disk| attribute(disk, "fileRef")).filter(|id| !id.is_empty());
        let file = file_id.and_then(|id| attribute(self.find_element("File", "id", id)?, "href"));
        let lacks_file = file_id.is_some() && file.is_none();
        let has_parent = disk.is_some_and(|disk| attribute(disk, "parentRef").is_some());
        let Some(disk) = disk.filter(|_| !lacks_file && !has_parent) else {
            fail!(
                Invalid,
                "the OVA does not have all of {key}: export the VM again, or add --drop {key}"
            );
        };

        // The size of an empty disk can be a property, as in `${size}`.
        let mut capacity = attribute(disk, "capacity").unwrap_or_default();
        let property_key = capacity.trim_matches(['$', '{', '}']);
        if let Some(property) = self.find_element("Property", "key", property_key) {
            capacity = attribute(property, "value").unwrap_or_default();
        }
        let size =
            to_bytes(capacity, attribute(disk, "capacityAllocationUnits").unwrap_or("byte"))?;
        let file_name = file.map(|path| path.rsplit('/').next().unwrap_or(path).to_owned());
        Ok((ByteSize(size), file_name))
    }

    fn find_element(
        &self,
        element: &'static str,
        attribute_name: &str,
        value: &str,
    ) -> Option<Node<'a, 'x>> {
        find_all(self.envelope, element)
            .find(|node| attribute(*node, attribute_name) == Some(value))
    }

    fn controller_of(&self, drive: Node<'_, '_>) -> Option<Node<'a, 'x>> {
        let parent = child_text(drive, "Parent");
        self.items.iter().copied().find(|other| child_text(*other, "InstanceID") == parent)
    }

    fn controller_type(&self, drive: Node<'_, '_>) -> Option<&'a str> {
        self.controller_of(drive).map(resource_type)
    }

    /// Returns the number of a drive's controller among those of its kind. For IDE, that is the channel.
    fn controller_number(&self, drive: Node<'_, '_>) -> u8 {
        let address = self.controller_of(drive).and_then(|item| child_text(item, "Address"));
        address.and_then(|text| text.parse().ok()).unwrap_or(0)
    }

    fn choose_bus(&mut self, key: &str, item: Node<'_, '_>) -> DiskBus {
        let is_ide = self.controller_type(item) == Some(IDE_CONTROLLER);
        let model = self.controller_of(item).map(subtype).unwrap_or_default();
        let platform = &mut self.vm.platform;
        if is_ide && platform.firmware != Firmware::UefiSecure {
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
            let effect = "the guest boots only if it has a driver for the new controller";
            self.vm.note(Difference::visible(key, model, effect).replaced_by(DiskBus::Sata));
        }
        DiskBus::Sata
    }

    /// Returns a drive's former port, or else the next that is free. The plan refuses one too many.
    fn free_port(&self, bus: &DiskBus, item: Node<'_, '_>) -> u8 {
        const KEPT_PORTS: u8 = 6;

        let former = match (bus, self.controller_number(item), unit_of(item)) {
            (DiskBus::Ide, channel @ 0..2, unit @ 0..2) => Some(2 * channel + unit),
            (DiskBus::Ide, ..) => None,
            (_, _, unit) => (unit < KEPT_PORTS).then_some(unit),
        };
        let mut candidates = former.into_iter().chain(0..u8::MAX);
        candidates.find(|port| self.is_port_free(bus, *port)).unwrap_or(u8::MAX)
    }

    /// The bus of the CD drives is not compared: they come last, and all share one bus.
    fn is_port_free(&self, bus: &DiskBus, port: u8) -> bool {
        self.vm.disks.iter().all(|disk| disk.bus != *bus || disk.settings.port != Some(port))
            && self.vm.cds.iter().all(|cd| cd.port.port != port)
    }

    fn read_cds(&mut self, bus: DiskBus) {
        for (number, item) in self.items_of(&[CD_DRIVE, DVD_DRIVE]).into_iter().enumerate() {
            let key = format!("cdrom{number}");
            if !self.register_device(&key) {
                continue;
            }
            if let Some(image) = child_text(item, "HostResource") {
                let effect = "the CD drive is empty: `peerage guest set --set-cd` inserts an image";
                self.vm.note(Difference::visible(&key, image, effect));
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
