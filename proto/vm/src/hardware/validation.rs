//! Checks that the hardware of a spec fits together, whatever its host is.
//!
//! Every plan ends with this check. A restore and a migration also need it because their spec could
//! have been forged. It accepts every VM of release 0.3.

use crate::models::{DiskBus, NicModel};
use crate::spec::{CDS_MAX, Disk, Nic, VmSpec};
use crate::{Result, fail, fail_at};

/// Linux gives a tap device at most 256 queues, and Proxmox VE allows 64.
const QUEUES_MAX: u8 = 64;

/// The most bytes of a serial number that QEMU passes on for a SCSI disk.
const SERIAL_BYTES_MAX: usize = 36;

impl VmSpec {
    /// Checks the settings of the machine and of each device.
    ///
    /// # Errors
    /// A setting is out of range, or contradicts another.
    pub fn check_hardware(&self) -> Result<()> {
        self.platform.check_settings()?;
        for disk in &self.disks {
            check_disk(disk)?;
        }
        for nic in &self.nics {
            check_nic(nic)?;
        }

        let drives = self.cd_drives();
        let are_indexes_valid = drives.is_sorted_by(|first, second| first.index < second.index)
            && drives.iter().all(|drive| drive.index < CDS_MAX);
        if !are_indexes_valid {
            fail!(Invalid, "a VM can have at most {CDS_MAX} CD drives");
        }
        if drives.iter().any(|drive| !drive.port.bus.has_ports()) {
            fail_at!("cd_bus", Invalid, "a CD drive must be on SATA, IDE or SCSI");
        }
        self.check_devices()?;
        self.check_ports()
    }

    /// Returns whether the port or the PCI address of another disk exists, and is free.
    pub(crate) fn can_attach(&self, disk: &Disk) -> bool {
        let mut with_disk = self.clone();
        with_disk.disks.push(Disk { is_detached: false, ..disk.clone() });
        with_disk.check_ports().is_ok() && with_disk.check_pci_addresses(Some(self)).is_ok()
    }
}

fn check_disk(disk: &Disk) -> Result<()> {
    let name = disk.name();
    if disk.settings.ssd && disk.bus == DiskBus::Virtio {
        fail_at!("ssd", Invalid, "the bus virtio cannot show {name} as an SSD: add bus=scsi");
    }
    if disk.settings.serial.as_deref().is_some_and(|serial| !is_valid_serial(serial)) {
        fail_at!(
            "serial",
            Invalid,
            "the serial number of {name} must have 1 to {SERIAL_BYTES_MAX} letters, digits, \
                 spaces and _ . + -"
        );
    }
    Ok(())
}

pub(crate) fn is_valid_serial(serial: &str) -> bool {
    // These are the characters that libvirt accepts.
    (1..=SERIAL_BYTES_MAX).contains(&serial.len())
        && serial.chars().all(|letter| letter.is_ascii_alphanumeric() || "_.+- ".contains(letter))
}

fn check_nic(nic: &Nic) -> Result<()> {
    let Some(queues) = nic.queues else { return Ok(()) };
    if nic.model != NicModel::Virtio || !(1..=QUEUES_MAX).contains(&queues) {
        fail_at!(
            "queues",
            Invalid,
            "only a VirtIO card can have more than one queue, and at most {QUEUES_MAX}"
        );
    }
    Ok(())
}
