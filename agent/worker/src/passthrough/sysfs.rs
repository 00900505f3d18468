//! Reads the PCI and USB devices of this host from sysfs (the kernel's `sysfs-bus-pci` and
//! `sysfs-bus-usb`). It changes nothing. Every path is below a root, which tests replace.

use std::fs;
use std::path::{Path, PathBuf};

use peerage_guest::vm::passthrough::{DeviceId, DeviceMapping, DeviceMappings, PciSelector};
use peerage_vm::Result;
use peerage_vm::passthrough::{Function, Inventory, Peripheral};

use super::attributes::{entries, file_name, link_name, read_hex, read_text};
use super::host_use::HostUse;

const PCI_DEVICES: &str = "sys/bus/pci/devices";
const USB_DEVICES: &str = "sys/bus/usb/devices";

/// The number of a function's own BARs. Its ROM and those of its virtual functions follow them.
const BARS: usize = 6;

/// The `bDeviceClass` of a USB hub.
const HUB_CLASS: u32 = 9;

/// Returns the devices, with the host's use of each, and with what the host lacks.
pub(crate) fn read_inventory(root: &Path) -> Result<Inventory> {
    read_with_use(root, &HostUse::read(root, |_| true)?)
}

/// Like [`read_inventory`], but opens only the disks that matter to the named devices. Another disk
/// may hang, or be about to be mounted.
pub(crate) fn read_named(root: &Path, mappings: &DeviceMappings) -> Result<Inventory> {
    let inventory = read_addresses(root)?;
    let mut links = Vec::new();
    for mapping in mappings.values() {
        for function in inventory.mapped(mapping) {
            for member in inventory.companions(function).into_iter().chain([function]) {
                links.push(root.join(PCI_DEVICES).join(member.address.to_string()));
            }
        }
        if let DeviceMapping::Usb(selector) = mapping {
            for device in inventory.peripherals(selector) {
                links.push(root.join(USB_DEVICES).join(&device.port));
            }
        }
    }
    let named: Vec<PathBuf> = links.iter().filter_map(|link| link.canonicalize().ok()).collect();
    read_with_use(
        root,
        &HostUse::read(root, |disk| named.iter().any(|device| disk.starts_with(device)))?,
    )
}

fn read_with_use(root: &Path, host_use: &HostUse) -> Result<Inventory> {
    let mut inventory = read_devices(root, host_use)?;
    inventory.missing = find_missing(root, &inventory);
    Ok(inventory)
}

/// Returns only where the devices are. Unlike [`read_inventory`], it opens no disk.
pub(crate) fn read_addresses(root: &Path) -> Result<Inventory> {
    read_devices(root, &HostUse::default())
}

/// Like [`read_addresses`], for USB alone.
pub(super) fn read_usb_addresses(root: &Path) -> Result<Vec<Peripheral>> {
    read_peripherals(root, &HostUse::default())
}

fn read_devices(root: &Path, host_use: &HostUse) -> Result<Inventory> {
    let mut pci = Vec::new();
    for path in entries(&root.join(PCI_DEVICES))? {
        pci.extend(read_function(&path, host_use));
    }
    let usb = read_peripherals(root, host_use)?;
    let has_amd_cpu =
        read_text(&root.join("proc/cpuinfo")).is_some_and(|text| text.contains("AuthenticAMD"));
    Ok(Inventory { missing: Vec::new(), pci, usb, has_amd_cpu })
}

fn read_peripherals(root: &Path, host_use: &HostUse) -> Result<Vec<Peripheral>> {
    let paths = entries(&root.join(USB_DEVICES))?;
    Ok(paths.iter().filter_map(|path| read_peripheral(path, host_use)).collect())
}

/// Returns `None` for a function that has just been removed.
fn read_function(link: &Path, host_use: &HostUse) -> Option<Function> {
    let path = link.canonicalize().ok()?;
    // The class code has three bytes: the class, the subclass and the programming interface.
    let [_, class, subclass, _] = read_hex(&path.join("class"))?.to_be_bytes();
    let address = PciSelector::try_from(file_name(link)).ok()?;
    Some(Function {
        address,
        id: read_id(&path, "vendor", "device")?,
        class: [class, subclass],
        driver: link_name(&path.join("driver")),
        group: link_name(&path.join("iommu_group")).and_then(|name| name.parse().ok()),
        is_virtual: path.join("physfn").is_symlink(),
        bar_bytes: read_bar_bytes(&path),
        host_use: host_use.of_device(&path),
    })
}

/// Adds up a function's BARs. Each is a line of `resource` with its first and its last address.
fn read_bar_bytes(function: &Path) -> u64 {
    let resources = read_text(&function.join("resource")).unwrap_or_default();
    let mut total = 0_u64;
    for line in resources.lines().take(BARS) {
        let mut numbers =
            line.split(' ').map(|word| u64::from_str_radix(word.trim_start_matches("0x"), 16));
        if let (Some(Ok(first)), Some(Ok(last))) = (numbers.next(), numbers.next())
            && last > first
        {
            total = total.saturating_add(last - first).saturating_add(1);
        }
    }
    total
}

/// Returns `None` for a hub, and for an interface of a device, which has no ID.
fn read_peripheral(link: &Path, host_use: &HostUse) -> Option<Peripheral> {
    if read_hex(&link.join("bDeviceClass"))? == HUB_CLASS {
        return None;
    }
    let path = link.canonicalize().ok()?;
    let names: Vec<String> =
        ["manufacturer", "product"].iter().filter_map(|name| read_text(&path.join(name))).collect();
    Some(Peripheral {
        port: file_name(link),
        id: read_id(&path, "idVendor", "idProduct")?,
        bus: read_text(&path.join("busnum"))?.parse().ok()?,
        number: read_text(&path.join("devnum"))?.parse().ok()?,
        // A device chooses these strings itself.
        description: names.join(" ").replace(char::is_control, " "),
        host_use: host_use.of_device(&path),
    })
}

fn read_id(device: &Path, vendor: &str, product: &str) -> Option<DeviceId> {
    Some(DeviceId {
        vendor: read_hex(&device.join(vendor))?.try_into().ok()?,
        product: read_hex(&device.join(product))?.try_into().ok()?,
    })
}

/// Returns what the host lacks for PCI passthrough.
fn find_missing(root: &Path, inventory: &Inventory) -> Vec<String> {
    let mut missing = Vec::new();
    let has_iommu = inventory.pci.iter().any(|function| function.group.is_some());
    if !has_iommu {
        missing.push(
            "the IOMMU is off: enable VT-d or AMD-Vi in the host's firmware, add intel_iommu=on to \
             the kernel's command line for an Intel processor, and reboot",
        );
    } else if !has_interrupt_remapping(root) && !allows_unsafe_interrupts(root) {
        missing.push(
            "interrupt remapping is off: enable it in the host's firmware, or, if you trust the \
             guests, load the module vfio_iommu_type1 with allow_unsafe_interrupts=1",
        );
    }
    if !has_vfio(root) {
        missing.push("the kernel has no module vfio-pci: install a kernel that has it");
    }
    missing.into_iter().map(str::to_owned).collect()
}

/// With interrupt remapping, the names of x86's interrupt controllers start with `IR-`.
fn has_interrupt_remapping(root: &Path) -> bool {
    read_text(&root.join("proc/interrupts")).is_some_and(|table| table.contains(" IR-"))
}

fn allows_unsafe_interrupts(root: &Path) -> bool {
    let parameter = root.join("sys/module/vfio_iommu_type1/parameters/allow_unsafe_interrupts");
    read_text(&parameter).as_deref() == Some("Y")
}

/// Returns whether vfio-pci is loaded or installed. libvirt loads it when a VM needs it.
fn has_vfio(root: &Path) -> bool {
    if root.join("sys/bus/pci/drivers/vfio-pci").exists() {
        return true;
    }
    let Some(release) = read_text(&root.join("proc/sys/kernel/osrelease")) else { return false };
    let modules = fs::read_to_string(root.join("lib/modules").join(release).join("modules.dep"));
    modules.is_ok_and(|list| list.contains("/vfio-pci.ko"))
}
