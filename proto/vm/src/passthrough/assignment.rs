//! Resolves the PCI devices of a spec to functions of this host, and checks a domain against them.
//!
//! A definition holds host addresses, and can be older than the hardware or the allowlist. So every
//! start resolves the names again, and is refused unless the definition has exactly the result.

use peerage_guest::vm::ByteSize;
use peerage_guest::vm::passthrough::{DeviceMapping, DeviceMappings, DeviceName, PciSelector};

use super::domain::DomainDevices;
use super::inventory::{Function, Inventory, find_mapping};
use crate::spec::{HostDevice, VmSpec};
use crate::{Result, fail};

/// What a PCI device of a spec is on this host.
#[derive(Debug, Clone)]
pub struct Assignment<'h> {
    /// The device.
    pub device: &'h HostDevice,
    /// Its functions, of which there is at least one.
    pub functions: Vec<&'h Function>,
    /// The file that replaces the option ROM of its first function.
    pub rom: Option<&'h str>,
    /// The addresses that UEFI has for all devices of a VM with a named CPU on this host.
    pub default_window: ByteSize,
}

/// The devices of a host, with the names that root has given them.
#[derive(Debug, Clone, Copy)]
pub struct NamedInventory<'h> {
    /// The devices.
    pub inventory: &'h Inventory,
    /// The names.
    pub mappings: &'h DeviceMappings,
}

impl<'h> NamedInventory<'h> {
    /// Returns the assignment of each PCI device that resolves. The others are left out of the
    /// definition, so that the VM can still be changed, and [`Self::check_start`] refuses it.
    pub fn assignments(self, spec: &'h VmSpec) -> Vec<Assignment<'h>> {
        spec.devices.iter().filter_map(|device| self.assign(device).ok().flatten()).collect()
    }

    /// Resolves a device. Returns `None` for a USB device, which is in no definition.
    fn assign(self, device: &'h HostDevice) -> Result<Option<Assignment<'h>>> {
        let name = &device.name;
        let mapping = find_mapping(self.mappings, name)?;
        check_kind(device, mapping)?;
        let DeviceMapping::Pci { address, id, rom } = mapping else { return Ok(None) };
        let functions = self.inventory.resolve_pci(name, *address, *id)?;
        let default_window = self.inventory.default_pci_window();
        Ok(Some(Assignment { device, functions, rom: rom.as_deref(), default_window }))
    }

    /// Checks that each device of a domain is in the spec, and is what its name stands for now.
    ///
    /// # Errors
    /// The domain must not start.
    pub fn check_definition(
        self,
        spec: &'h VmSpec,
        domain: &DomainDevices,
    ) -> Result<Vec<Assignment<'h>>> {
        let declared = domain.declared.iter().map(|device| &device.name);
        let attached = domain.pci.iter().filter_map(|hostdev| hostdev.name.as_ref());
        let mut names: Vec<&DeviceName> = declared.chain(attached).collect();
        names.sort();
        names.dedup();

        let vm = &spec.name;
        let mut assignments = Vec::new();
        for name in names {
            let Some(device) = spec.device(name) else {
                fail!(
                    Refused,
                    "libvirt's definition of {vm} has the device {name}, which the VM no longer \
                     has: run `peerage guest set {vm} --force`"
                );
            };
            let Some(assignment) = self.assign(device)? else { continue };
            if !assignment.matches(domain) {
                fail!(
                    Refused,
                    "the device {name} has changed since {vm} was defined: as root, run `peerage \
                     device add {name} ADDRESS --replace`"
                );
            }
            assignments.push(assignment);
        }
        Ok(assignments)
    }

    /// Checks the definition, and that the host can do without each of its devices.
    ///
    /// # Errors
    /// The domain must not start.
    pub fn check_start(self, spec: &'h VmSpec, domain: &DomainDevices) -> Result<()> {
        let vm_functions: Vec<PciSelector> =
            domain.pci.iter().map(|hostdev| hostdev.source).collect();
        for Assignment { device, functions, .. } in self.check_definition(spec, domain)? {
            self.inventory.check_assignable(&device.name, &functions, &vm_functions)?;
        }
        for declared in &domain.declared {
            if let DeviceMapping::Usb(selector) = find_mapping(self.mappings, &declared.name)? {
                // A device that is absent is attached when it is plugged in.
                self.inventory.resolve_usb(&declared.name, selector)?;
            }
        }
        Ok(())
    }

    /// Looks up a device that a VM is to get. Returns its mapping, and why the VM could not start
    /// with it now.
    ///
    /// # Errors
    /// The name is unknown, or the host uses the device.
    pub fn look_up(self, name: &DeviceName) -> Result<(&'h DeviceMapping, Option<String>)> {
        let mapping = find_mapping(self.mappings, name)?;
        let problem = match mapping {
            DeviceMapping::Pci { address, id, .. } => {
                let functions = self.inventory.resolve_pci(name, *address, *id)?;
                self.inventory.check_unused(name, &functions)?;
                // The VM can have the rest of the group too, if root has named it.
                let named = self.named_functions();
                let result = self.inventory.check_assignable(name, &functions, &named);
                result.err().map(|why| why.message)
            }
            DeviceMapping::Usb(selector) => match self.inventory.resolve_usb(name, selector)? {
                Some(_) => None,
                None => Some(format!("the device {name} is not plugged in")),
            },
            DeviceMapping::Char(_) => fail!(
                Refused,
                "{name} is a character device, which only a container can have: name a PCI or USB \
                 device for a VM"
            ),
        };
        Ok((mapping, problem))
    }

    fn named_functions(self) -> Vec<PciSelector> {
        let functions = self.mappings.values().flat_map(|mapping| self.inventory.mapped(mapping));
        functions.map(|function| function.address).collect()
    }
}

impl Assignment<'_> {
    /// Returns whether `domain` has exactly these functions, in order, and this ROM for the device.
    fn matches(&self, domain: &DomainDevices) -> bool {
        let name = Some(&self.device.name);
        let hostdevs: Vec<_> =
            domain.pci.iter().filter(|hostdev| hostdev.name.as_ref() == name).collect();
        let addresses = self.functions.iter().map(|function| function.address);
        hostdevs.iter().map(|hostdev| hostdev.source).eq(addresses)
            && hostdevs.iter().find_map(|hostdev| hostdev.rom.as_deref()) == self.rom
    }
}

/// Checks that a name is on the same bus here as where the VM got it.
pub(crate) fn check_kind(device: &HostDevice, mapping: &DeviceMapping) -> Result<()> {
    if device.kind != mapping.kind() {
        fail!(
            Refused,
            "the VM has {name} as a {expected} device, but on this node that is a {found} device: \
             remove it from the VM, and add it again",
            name = device.name,
            expected = device.kind.label(),
            found = mapping.kind().label()
        );
    }
    Ok(())
}
