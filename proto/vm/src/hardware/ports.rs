//! Assigns and checks the ports of the disks and CD drives on the buses SCSI, SATA and IDE.
//!
//! A guest derives a drive's ID from its port, and fstab or a boot loader may name that ID.

use peerage_guest::vm::hardware::ScsiController;

use crate::models::{DiskBus, DriveAddress};
use crate::quirks::Quirk;
use crate::spec::{Disk, DrivePort, Platform, VmSpec};
use crate::{Result, fail, fail_at};

const SCSI_PORTS: u8 = 31;
const SATA_CONTROLLERS: u8 = 4;
const SATA_PORTS_PER_CONTROLLER: u8 = 6;
pub(crate) const LSI_PORTS: u8 = 7;
const IDE_CHANNELS: u8 = 2;
const IDE_PORTS_PER_CHANNEL: u8 = 2;

impl DiskBus {
    /// Returns how many ports it has. VirtIO disks have PCI addresses instead.
    fn port_count(&self, platform: &Platform) -> u8 {
        match self {
            Self::Scsi if platform.settings.scsi_controller == ScsiController::Lsi => LSI_PORTS,
            Self::Scsi => SCSI_PORTS,
            Self::Sata => SATA_CONTROLLERS * SATA_PORTS_PER_CONTROLLER,
            Self::Ide => IDE_CHANNELS * IDE_PORTS_PER_CHANNEL,
            Self::Virtio | Self::Other(_) => 0,
        }
    }

    /// Returns the port at an address.
    pub(super) fn port_at(&self, address: &DriveAddress) -> Option<u8> {
        let DriveAddress { controller, channel, target, unit } = *address;
        match self {
            // PVSCSI has the port as its target and the others as their unit. The other field is 0.
            Self::Scsi => unit.checked_add(target),
            Self::Sata => controller.checked_mul(SATA_PORTS_PER_CONTROLLER)?.checked_add(unit),
            Self::Ide => channel.checked_mul(IDE_PORTS_PER_CHANNEL)?.checked_add(unit),
            Self::Virtio | Self::Other(_) => None,
        }
    }
}

impl DrivePort {
    pub(crate) fn address(&self, platform: &Platform) -> DriveAddress {
        let port = self.port;
        match self.bus {
            DiskBus::Sata => DriveAddress {
                controller: port / SATA_PORTS_PER_CONTROLLER,
                channel: 0,
                target: 0,
                unit: port % SATA_PORTS_PER_CONTROLLER,
            },
            DiskBus::Ide => DriveAddress {
                controller: 0,
                channel: port / IDE_PORTS_PER_CHANNEL,
                target: 0,
                unit: port % IDE_PORTS_PER_CHANNEL,
            },
            _ if platform.settings.scsi_controller == ScsiController::Pvscsi => {
                DriveAddress { controller: 0, channel: 0, target: port, unit: 0 }
            }
            // As in Proxmox VE, the port is the LUN even on a controller of its own.
            _ if platform.settings.scsi_controller == ScsiController::VirtioScsiSingle => {
                DriveAddress { controller: port, channel: 0, target: 0, unit: port }
            }
            _ => DriveAddress { controller: 0, channel: 0, target: 0, unit: port },
        }
    }
}

impl VmSpec {
    /// Returns the name and the port of each CD drive, and then of each of these disks that has a port.
    fn drive_ports<'d>(
        &self,
        disks: impl IntoIterator<Item = &'d Disk>,
    ) -> Vec<(String, DrivePort)> {
        let mut ports = Vec::new();
        for cd in self.present_cd_drives() {
            ports.push((cd.name(), cd.port));
        }
        for disk in disks {
            ports.extend(disk.port().map(|port| (disk.name(), port)));
        }
        ports
    }

    /// Returns how many controllers of a bus the CD drives and these disks need. libvirt would fill
    /// a gap in their indexes with a controller of another model, so there is none.
    pub(crate) fn controller_count<'d>(
        &self,
        bus: &DiskBus,
        disks: impl IntoIterator<Item = &'d Disk>,
    ) -> u8 {
        let ports = self.drive_ports(disks);
        let on_bus = ports.iter().filter(|(_, port)| port.bus == *bus);
        let last = on_bus.map(|(_, port)| port.address(&self.platform).controller).max();
        let has_spare = match bus {
            DiskBus::Scsi => self.platform.settings.has(Quirk::SpareScsi),
            DiskBus::Sata => self.platform.settings.has(Quirk::SpareSata),
            _ => false,
        };
        match last {
            Some(index) => index.saturating_add(1),
            None => u8::from(has_spare),
        }
    }

    /// Returns the `preferred` port of a bus, or else the first that no drive but `name` has.
    pub(crate) fn unused_port(&self, name: &str, bus: &DiskBus, preferred: u8) -> Result<u8> {
        let mut used = self.drive_ports(&self.disks);
        used.retain(|(other, port)| other != name && port.bus == *bus);

        let count = bus.port_count(&self.platform);
        let mut candidates = [preferred].into_iter().filter(|port| *port < count).chain(0..count);
        match candidates.find(|port| used.iter().all(|(_, other)| other.port != *port)) {
            Some(port) => Ok(port),
            None => fail!(Invalid, "all {count} ports of the bus {bus} are in use: choose another"),
        }
    }

    /// Checks that each drive has a port of its own, on a bus that the chipset has.
    pub(super) fn check_ports(&self) -> Result<()> {
        let ports = self.drive_ports(self.attached_disks());
        let cd_count = self.present_cd_drives().len();
        for (position, (name, place)) in ports.iter().enumerate() {
            let DrivePort { bus, port } = place;
            let is_disk = position >= cd_count;
            let field = if is_disk { "port" } else { "cd_port" };
            if *bus == DiskBus::Ide && self.platform.is_q35() {
                fail_at!(
                    if is_disk { "bus" } else { "cd_bus" },
                    Invalid,
                    "{name} is on IDE, which the chipset q35 lacks: use bus=sata, or --machine i440fx"
                );
            }
            if *port >= bus.port_count(&self.platform) {
                let last = bus.port_count(&self.platform).saturating_sub(1);
                fail_at!(field, Invalid, "the ports of the bus {bus} are 0 to {last}");
            }
            if let Some((other, _)) = ports[..position].iter().find(|(_, other)| other == place) {
                fail_at!(
                    field,
                    Invalid,
                    "{other} and {name} are both on port {port} of the bus {bus}: move one of them \
                     with `peerage guest set --set-disk` or --set-cd"
                );
            }
        }
        Ok(())
    }
}
