//! Checks the device that root wants to name, for `peerage device add`.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use peerage_guest::vm::passthrough::{
    DeviceMapping, DeviceName, DevicePath, DeviceSelector, PciSelector, UsbSelector,
};
use peerage_vm::passthrough::Inventory;
use peerage_vm::{Result, fail};
use rustix::fs::{major, minor};

use super::sysfs::read_inventory;

/// The classes of character devices that reach the host's disks, firmware, screen or reset.
const HOST_CLASSES: [&str; 9] =
    ["bsg", "mtd", "msr", "nvme", "nvme-generic", "raw", "scsi_generic", "vc", "watchdog"];

/// What to write into the allowlist.
#[derive(Debug)]
pub struct NewMapping {
    /// The device, with the ID that it has now.
    pub mapping: DeviceMapping,
    /// What must still happen before a VM gets the device.
    pub warnings: Vec<String>,
}

impl NewMapping {
    /// Takes over the ROM file of the name's `previous` device, unless root has named another. A ROM
    /// fits only its own model of card.
    pub fn inherit_rom(&mut self, previous: &DeviceMapping) {
        let DeviceMapping::Pci { id: previous_id, rom: Some(path), .. } = previous else { return };
        let DeviceMapping::Pci { id, rom: rom @ None, .. } = &mut self.mapping else { return };
        if id == previous_id {
            *rom = Some(path.clone());
        } else {
            self.warnings
                .push(format!("the ROM file {path} was for another model, and is no longer used"));
        }
    }
}

/// Looks a device up on the host whose file system is at `root`. `rom` is an absolute path.
///
/// # Errors
/// There is no such PCI device, or the host uses the device.
pub fn map_device(
    root: &Path,
    name: &DeviceName,
    selector: &DeviceSelector,
    rom: Option<&str>,
) -> Result<NewMapping> {
    let inventory = read_inventory(root)?;
    match selector {
        DeviceSelector::Pci(address) => map_pci(&inventory, name, *address, rom),
        DeviceSelector::Usb(_) | DeviceSelector::Char(_) if rom.is_some() => {
            fail!(Invalid, "only a PCI device can have a ROM file")
        }
        DeviceSelector::Usb(selector) => map_usb(&inventory, name, selector),
        DeviceSelector::Char(path) => {
            if controls_host(root, check_present(root, path)?) {
                fail!(
                    Refused,
                    "{path} would give a container control of the host, or of a disk: if you accept \
                     that, write `char = \"{path}\"` under [device.{name}] in helper.toml",
                    path = path.as_str()
                );
            }
            Ok(NewMapping { mapping: DeviceMapping::Char(path.clone()), warnings: Vec::new() })
        }
    }
}

/// The fixed numbers are those of devices.txt in Linux's admin guide.
fn controls_host(root: &Path, device: u64) -> bool {
    let (major, minor) = (major(device), minor(device));
    let subsystem = root.join(format!("sys/dev/char/{major}:{minor}/subsystem")).read_link();
    // The memory, the I/O ports and the kernel's log; the consoles; the watchdog, the CMOS and the
    // snapshot of the memory.
    matches!((major, minor), (1, 1 | 2 | 4 | 11) | (4, 0..64) | (5, 0 | 1) | (10, 130 | 144 | 231))
        || subsystem.is_ok_and(|link| HOST_CLASSES.iter().any(|class| link.ends_with(class)))
}

/// Returns the number of the character device at `path`, on the host whose file system is at `root`.
pub(crate) fn check_present(root: &Path, path: &DevicePath) -> Result<u64> {
    let path = path.as_str();
    match root.join(path.trim_start_matches('/')).metadata() {
        Ok(metadata) if metadata.file_type().is_char_device() => Ok(metadata.rdev()),
        _ => fail!(NotFound, "the host has no character device {path}"),
    }
}

fn map_pci(
    inventory: &Inventory,
    name: &DeviceName,
    address: PciSelector,
    rom: Option<&str>,
) -> Result<NewMapping> {
    let functions = inventory.functions(address);
    let Some(first) = functions.first() else {
        fail!(
            NotFound,
            "this host has no PCI device at {address} that a VM could have: see `peerage device list`"
        );
    };
    inventory.check_unused(name, &functions)?;
    if let Some(path) = rom
        && !Path::new(path).is_file()
    {
        fail!(NotFound, "the ROM file {path} does not exist");
    }

    let mut warnings = inventory.missing.clone();
    let together: Vec<PciSelector> = functions.iter().map(|function| function.address).collect();
    // If the host lacks something, this check would only repeat that.
    if warnings.is_empty()
        && let Err(why) = inventory.check_assignable(name, &functions, &together)
    {
        warnings.push(why.message);
    }
    let mapping = DeviceMapping::Pci { address, id: first.id, rom: rom.map(str::to_owned) };
    Ok(NewMapping { mapping, warnings })
}

fn map_usb(inventory: &Inventory, name: &DeviceName, selector: &UsbSelector) -> Result<NewMapping> {
    let mut warnings = Vec::new();
    if inventory.resolve_usb(name, selector)?.is_none() {
        warnings.push(format!("the device {name} is not plugged in"));
    }
    Ok(NewMapping { mapping: DeviceMapping::Usb(selector.clone()), warnings })
}

#[cfg(test)]
mod tests {
    use std::fs::create_dir_all;
    use std::os::unix::fs::symlink;

    use rustix::fs::makedev;

    use super::*;

    #[test]
    fn character_devices_that_control_the_host_are_recognized() {
        let root = tempfile::tempdir().unwrap();
        for (number, class) in [("21:0", "scsi_generic"), ("226:128", "drm")] {
            let device = root.path().join("sys/dev/char").join(number);
            create_dir_all(&device).unwrap();
            symlink(format!("../../class/{class}"), device.join("subsystem")).unwrap();
        }
        for (major, minor) in [(1, 1), (5, 1), (10, 130), (21, 0)] {
            assert!(controls_host(root.path(), makedev(major, minor)), "{major}:{minor}");
        }
        // A render node, /dev/net/tun, and a serial port.
        for (major, minor) in [(226, 128), (10, 200), (4, 64)] {
            assert!(!controls_host(root.path(), makedev(major, minor)), "{major}:{minor}");
        }
    }
}
