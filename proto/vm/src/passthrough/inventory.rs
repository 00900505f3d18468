//! The PCI and USB devices of a host, and the rules by which a name resolves to some of them.
//!
//! An *IOMMU group* is the smallest set of PCI functions that the hardware can isolate. Whoever has
//! one member can reach the others, so VFIO gives out only groups in which no member has a driver
//! of the host (the kernel's `driver-api/vfio.rst`).

use peerage_guest::vm::ByteSize;
use peerage_guest::vm::passthrough::{
    DeviceId, DeviceMapping, DeviceMappings, DeviceName, PciSelector, UsbSelector,
};

use crate::{Result, fail};

/// The base class of bridges, and the class of VGA controllers (PCI Code and ID Assignment).
const BRIDGE_CLASS: u8 = 0x06;
const VGA_CLASS: [u8; 2] = [0x03, 0x00];

/// The drivers that leave a group available to VFIO, besides the variants of vfio-pci.
const HARMLESS_DRIVERS: [&str; 2] = ["pci-stub", "pcieport"];

/// The devices of a host at one moment.
#[derive(Debug, Clone, Default)]
pub struct Inventory {
    /// What the host lacks for PCI passthrough, each with its remedy.
    pub missing: Vec<String>,
    /// The PCI functions, by address.
    pub pci: Vec<Function>,
    /// The USB devices except hubs, by port.
    pub usb: Vec<Peripheral>,
    /// Whether the processor is from AMD, which its guests then see too.
    pub has_amd_cpu: bool,
}

/// A PCI function.
#[derive(Debug, Clone)]
pub struct Function {
    /// Its address, which has a function number.
    pub address: PciSelector,
    /// Its vendor and product.
    pub id: DeviceId,
    /// Its base class and subclass.
    pub class: [u8; 2],
    /// The driver that it is bound to.
    pub driver: Option<String>,
    /// Its IOMMU group.
    pub group: Option<u32>,
    /// Whether it is a virtual function of SR-IOV.
    pub is_virtual: bool,
    /// The size of its base address registers (BARs) together, in bytes.
    pub bar_bytes: u64,
    /// How the host uses it, or a disk or a network interface behind it.
    pub host_use: Option<String>,
}

/// A USB device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peripheral {
    /// Its port, such as `3-1.2`.
    pub port: String,
    /// Its vendor and product.
    pub id: DeviceId,
    /// Its bus.
    pub bus: u32,
    /// Its number on the bus, which changes whenever it is plugged in.
    pub number: u32,
    /// Its vendor and model.
    pub description: String,
    /// How the host uses a disk or a network interface behind it.
    pub host_use: Option<String>,
}

impl Function {
    /// Returns whether it is a bridge, which no VM can have.
    pub fn is_bridge(&self) -> bool {
        self.class[0] == BRIDGE_CLASS
    }

    /// Returns whether it decodes the legacy VGA ranges.
    pub fn is_vga(&self) -> bool {
        self.class == VGA_CLASS
    }

    /// Returns its driver, if that keeps VFIO from using its group.
    fn blocking_driver(&self) -> Option<&str> {
        let driver = self.driver.as_deref()?;
        let is_harmless = HARMLESS_DRIVERS.contains(&driver) || driver.contains("vfio");
        if is_harmless { None } else { Some(driver) }
    }
}

/// Returns what root has given a name to.
///
/// # Errors
/// This host has no such name.
pub fn find_mapping<'m>(
    mappings: &'m DeviceMappings,
    name: &DeviceName,
) -> Result<&'m DeviceMapping> {
    match mappings.get(name) {
        Some(mapping) => Ok(mapping),
        None => fail!(
            NotAllowed,
            "this node has no device named {name}: as root there, name one with `peerage device \
             add {name} ADDRESS`"
        ),
    }
}

impl Inventory {
    /// Returns the size of the PCI window that OVMF gives a guest with QEMU's default of 40 address bits.
    /// It trusts that width only on AMD (`PlatformAddressWidthFromCpuid` in its `MemDetect.c`).
    pub(super) fn default_pci_window(&self) -> ByteSize {
        ByteSize::gib(if self.has_amd_cpu { 128 } else { 32 })
    }

    /// Returns the functions at an address. A card does not include its virtual functions, which
    /// can share its slot.
    pub fn functions(&self, selector: PciSelector) -> Vec<&Function> {
        let selected = self.pci.iter().filter(|function| match selector.function {
            Some(_) => function.address == selector,
            None => selector.contains(function.address) && !function.is_virtual,
        });
        selected.filter(|function| !function.is_bridge()).collect()
    }

    /// Returns the functions at an address, or none unless the first has this ID.
    fn functions_with_id(&self, selector: PciSelector, id: DeviceId) -> Vec<&Function> {
        let functions = self.functions(selector);
        if functions.first().is_some_and(|first| first.id == id) { functions } else { Vec::new() }
    }

    /// Returns the functions of a PCI mapping, or none if it does not resolve.
    pub fn mapped(&self, mapping: &DeviceMapping) -> Vec<&Function> {
        match mapping {
            DeviceMapping::Pci { address, id, .. } => self.functions_with_id(*address, *id),
            DeviceMapping::Usb(_) | DeviceMapping::Char(_) => Vec::new(),
        }
    }

    /// Returns the functions of a named PCI device, of which there is at least one.
    ///
    /// # Errors
    /// The address is empty, or has another device than the one that root has named.
    pub fn resolve_pci(
        &self,
        name: &DeviceName,
        address: PciSelector,
        id: DeviceId,
    ) -> Result<Vec<&Function>> {
        let functions = self.functions_with_id(address, id);
        if !functions.is_empty() {
            return Ok(functions);
        }
        fail!(
            Refused,
            "the device {name} ({id}) is no longer at {address}: find it with `peerage device \
             list`, and run `peerage device add {name} ADDRESS --replace` as root"
        )
    }

    /// Returns the device that a USB name stands for now, or `None` if it is not plugged in.
    ///
    /// # Errors
    /// Several devices match, or the host uses the device.
    pub fn resolve_usb(
        &self,
        name: &DeviceName,
        selector: &UsbSelector,
    ) -> Result<Option<&Peripheral>> {
        let matches = self.peripherals(selector);
        if matches.len() > 1 {
            let ports: Vec<&str> = matches.iter().map(|device| device.port.as_str()).collect();
            let ports = ports.join(", ");
            fail!(
                Refused,
                "several USB devices have the ID {selector}, in the ports {ports}: as root, choose \
                 one with `peerage device add {name} PORT --replace`"
            );
        }
        let Some(device) = matches.first() else { return Ok(None) };
        if let Some(why) = &device.host_use {
            fail!(Refused, "no VM can have the device {name}: {why}");
        }
        Ok(Some(device))
    }

    /// Returns the USB devices that match a selector.
    pub fn peripherals(&self, selector: &UsbSelector) -> Vec<&Peripheral> {
        match selector {
            UsbSelector::Id(id) => self.usb.iter().filter(|device| device.id == *id).collect(),
            UsbSelector::Port(port) => {
                self.usb.iter().filter(|device| device.port == *port).collect()
            }
        }
    }

    /// Returns the other members of a function's IOMMU group.
    pub fn companions(&self, function: &Function) -> Vec<&Function> {
        let group =
            self.pci.iter().filter(|other| other.group.is_some() && other.group == function.group);
        group.filter(|other| other.address != function.address).collect()
    }

    /// Returns how the host uses a function, or another member of its group.
    pub fn host_use(&self, function: &Function) -> Option<String> {
        if function.host_use.is_some() {
            return function.host_use.clone();
        }
        // A bridge seems used by all that is behind it, which can be in other groups.
        self.companions(function).into_iter().filter(|other| !other.is_bridge()).find_map(|other| {
            let why = other.host_use.as_ref()?;
            Some(format!("it shares its IOMMU group with {}, and {why}", other.address))
        })
    }

    /// Checks that the host can do without these functions of the device `name`.
    ///
    /// # Errors
    /// The host uses one of them, or another member of its group.
    pub fn check_unused(&self, name: &DeviceName, functions: &[&Function]) -> Result<()> {
        match functions.iter().find_map(|function| self.host_use(function)) {
            Some(why) => fail!(Refused, "no VM can have the device {name}: {why}"),
            None => Ok(()),
        }
    }

    /// Checks that a VM can start with these functions of the device `name`. `together` has all
    /// functions that the VM gets, which libvirt takes from their drivers.
    ///
    /// # Errors
    /// The host uses the device, is not set up for passthrough, or keeps a part of its group.
    pub fn check_assignable(
        &self,
        name: &DeviceName,
        functions: &[&Function],
        together: &[PciSelector],
    ) -> Result<()> {
        self.check_unused(name, functions)?;
        if let Some(why) = self.missing.first() {
            fail!(Refused, "no VM can have the device {name}: {why}");
        }

        for function in functions {
            if function.group.is_none() {
                fail!(Refused, "the device {name} is in no IOMMU group, so it cannot be isolated");
            }
            for other in self.companions(function) {
                if let Some(driver) = other.blocking_driver()
                    && !together.contains(&other.address)
                {
                    fail!(
                        Refused,
                        "the device {name} shares its IOMMU group with {}, which has the driver \
                         {driver}: give both to the same VM, bind that one to vfio-pci, or move \
                         the card to another slot",
                        other.address
                    );
                }
            }
        }
        Ok(())
    }
}
