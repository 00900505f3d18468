//! Translates the disks, the CD drives and the boot order (`DriveDevice.pm` in qemu-server).

use peerage_guest::vm::hardware::ScsiController;
use peerage_guest::vm::import::pve_config::{DRIVE_BUSES, Properties, decode_percent};
use peerage_guest::vm::{ByteSize, Difference, DiskOptions, Firmware};

use super::Translation;
use super::layout::Chipset;
use super::leftovers::OTHER_DISK_ID;
use crate::hardware::ports::LSI_PORTS;
use crate::hardware::validation::is_valid_serial;
use crate::import::{ForeignCd, ForeignDisk};
use crate::models::{DiskBus, emulated_scsi_model};
use crate::settings::DiskSettings;
use crate::spec::DrivePort;

/// Returns where a drive is, or `None` if its bus has no such number. A VirtIO disk's port is its number.
pub fn drive_port(bus: DiskBus, number: u8, is_q35: bool) -> Option<DrivePort> {
    let (bus, port) = match (bus, number) {
        // q35 has the IDE drives on the chipset's SATA controller, and the SATA drives on a second.
        (DiskBus::Ide, 0..4) if is_q35 => (DiskBus::Sata, [0, 2, 1, 3][usize::from(number)]),
        (DiskBus::Sata, 0..6) if is_q35 => (DiskBus::Sata, 6 + number),
        (DiskBus::Ide, 4..)
        | (DiskBus::Sata, 6..)
        | (DiskBus::Virtio, 16..)
        | (DiskBus::Scsi, 31..) => {
            return None;
        }
        same => same,
    };
    Some(DrivePort { bus, port })
}

/// Takes the properties of a disk that peerage has too.
pub fn take_disk_settings(drive: &mut Properties) -> DiskOptions {
    DiskOptions {
        serial: drive.take_with("serial", |text| {
            Some(decode_percent(text)).filter(|serial| is_valid_serial(serial))
        }),
        cache: drive.take_with("cache", |mode| mode.parse().ok()),
        discard: drive.take("discard").map(|mode| mode == "on"),
        ssd: drive.take_flag("ssd"),
        backup: drive.take_flag("backup"),
        ..DiskOptions::default()
    }
}

impl Translation {
    pub(super) fn take_drives(&mut self) {
        self.take_scsi_controller();
        let mut cloud_init_drive = None;
        for bus in DRIVE_BUSES {
            for (number, key) in self.config.numbered(bus) {
                let Some(place) = drive_port(bus.into(), number, self.chipset == Chipset::Q35)
                else {
                    continue;
                };
                let mut drive = self.take_properties(&key, "file");
                let volume = drive.take_volume();
                let is_cdrom = drive.take("media").as_deref() == Some("cdrom");
                if !is_cdrom || !place.bus.has_ports() {
                    self.add_disk(key, &volume, place, drive);
                    continue;
                }

                let stem = volume.trim_end_matches(".qcow2").trim_end_matches(".raw");
                if stem.ends_with("cloudinit") {
                    cloud_init_drive = Some(key.clone());
                } else if volume != "none" {
                    let effect =
                        "the CD drive is empty: `peerage guest set --set-cd` inserts an image";
                    self.vm.note(Difference::visible(&key, volume, effect));
                }
                self.vm.cds.push(ForeignCd { key, port: place });
            }
        }
        self.take_cloud_init(cloud_init_drive.as_deref());
    }

    fn take_scsi_controller(&mut self) {
        let name = self.take("scsihw").unwrap_or_else(|| "lsi".to_owned());
        let last_port = self.config.numbered("scsi").last().map(|(number, _)| *number);
        let controller = match (name.parse().unwrap_or(ScsiController::Lsi), last_port) {
            // LSI is replaced if it has no drives, or too few ports for them.
            (ScsiController::Lsi, None | Some(LSI_PORTS..)) => ScsiController::VirtioScsiPci,
            (controller, _) => controller,
        };
        self.vm.platform.settings.scsi_controller = controller;

        let is_uefi = self.vm.platform.firmware != Firmware::Bios;
        if last_port.is_some() && controller.to_string() != name {
            let effect = "the guest boots only if it has a driver for the new controller";
            self.vm.note(Difference::visible("scsihw", name, effect).replaced_by(controller));
        } else if last_port.is_some() && is_uefi && emulated_scsi_model(controller).is_some() {
            self.vm.note(Difference::visible(
                "scsihw",
                "",
                "this node's UEFI may not boot from this controller: `peerage guest set \
                 --scsi-controller` chooses another",
            ));
        }
    }

    fn add_disk(&mut self, key: String, volume: &str, place: DrivePort, mut drive: Properties) {
        let Some(size) = self.sizes.remove(&key) else {
            let effect = "the archive lacks the data of this disk, so the VM does not get it";
            self.vm.note(Difference::visible(&key, volume, effect));
            return;
        };
        if volume.starts_with('/') {
            let effect = "the VM gets a copy of this file or device; --drop leaves it out instead";
            self.vm.note(Difference::visible(&key, volume, effect));
        }

        let DrivePort { bus, port } = place;
        let DiskOptions { mut serial, cache, discard, ssd, backup, .. } =
            take_disk_settings(&mut drive);
        // A SCSI disk's ID is the name of its drive, and was its serial number before 10.0. libvirt
        // can set the ID only through the serial number.
        if bus == DiskBus::Scsi {
            let id = format!("drive-{key}");
            if let Some(serial) = &serial
                && self.version >= [10, 0]
            {
                self.vm.note(Difference::visible(&key, &id, OTHER_DISK_ID).replaced_by(serial));
            }
            serial.get_or_insert(id);
        }

        let is_virtio = bus == DiskBus::Virtio;
        let settings = DiskSettings {
            port: (!is_virtio).then_some(port),
            serial,
            cache,
            discard: discard.unwrap_or_default(),
            ssd: ssd == Some(true) && !is_virtio,
            backup: backup.unwrap_or(true),
        };
        self.list_properties(&key, drive);
        let address = is_virtio.then(|| self.chipset.virtio_disk(port));
        self.vm.disks.push(ForeignDisk { key, size: ByteSize(size), bus, address, settings });
    }

    pub(super) fn take_boot_order(&mut self) {
        let mut boot = self.take_properties("boot", "legacy");
        let boot_disk = self.take("bootdisk");
        let vm = &mut self.vm;
        if let Some(order) = boot.take("order") {
            vm.boot = order.split(';').map(str::to_owned).collect();
            return;
        }
        let boot_disk = boot_disk.or(vm.disks.first().map(|disk| disk.key.clone()));
        // The legacy order has a letter for each kind: the boot disk, the CD drives and the network.
        for kind in boot.take("legacy").as_deref().unwrap_or("cdn").chars().take(4) {
            match kind {
                'c' => vm.boot.extend(boot_disk.clone()),
                'd' => vm.boot.extend(vm.cds.iter().map(|cd| cd.key.clone())),
                'n' => vm.boot.extend(vm.nics.iter().map(|nic| nic.source.name.clone())),
                _ => {}
            }
        }
    }
}
