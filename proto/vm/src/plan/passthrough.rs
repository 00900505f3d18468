//! The steps of a plan that give a VM devices of its host.
//!
//! Every way in which a VM gains a device leads through [`admit`], which needs the user's privilege
//! and root's name for it. A request that asks for the device then fails. A clone and a restore go
//! on without it.

use peerage_guest::vm::VmChanges;
use peerage_guest::vm::passthrough::{DeviceKind, DeviceMapping, DeviceName, DeviceOptions};

use super::draft::Draft;
use super::host::PlanHost;
use crate::passthrough::{DEVICE_FIELD, HostDevice, NamedInventory, check_kind};
use crate::spec::{PciAddress, VmSpec};
use crate::{Result, fail, fail_at};

/// Checks that the user may give a device to a VM here. Returns its mapping, and a warning.
fn admit<'h>(
    host: &'h dyn PlanHost,
    name: &DeviceName,
) -> Result<(&'h DeviceMapping, Option<String>)> {
    if !host.may_pass_devices() {
        fail!(
            NotAllowed,
            "giving a device to a VM needs the privilege guest.passthrough on its node"
        );
    }
    let devices: NamedInventory<'h> = host.devices()?;
    devices.look_up(name)
}

/// Like [`admit`], for a device in the spec of another VM, of a backup or of a dead host.
pub(crate) fn admit_existing(host: &dyn PlanHost, device: &HostDevice) -> Result<Option<String>> {
    let (mapping, warning) = admit(host, &device.name)?;
    check_kind(device, mapping)?;
    Ok(warning)
}

impl Draft<'_> {
    /// Removes, adds and changes devices. `old` is the VM before all changes.
    pub(super) fn change_devices(&mut self, old: &VmSpec, changes: &VmChanges) -> Result<()> {
        for name in &changes.remove_devices {
            if self.spec.device(name).is_none() {
                fail!(NotFound, "the VM has no device {name}: see `peerage guest hardware`");
            }
            self.spec.retain_devices(|device| device.name != *name);
        }
        if self.spec.platform.is_q35() != old.platform.is_q35() {
            self.place_devices_again()?;
        }
        self.add_devices(&changes.add_devices)
    }

    /// Adds devices, or changes the options of those that the VM has.
    pub(super) fn add_devices(&mut self, requested: &[DeviceOptions]) -> Result<()> {
        let had_pci_device = self.spec.pci_devices().next().is_some();
        for options in requested {
            self.add_device(options)?;
        }
        if !had_pci_device && self.spec.pci_devices().next().is_some() {
            self.warnings.push(
                "with a PCI device, the VM takes all of its memory when it starts, and migrates \
                 only while it is stopped"
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn add_device(&mut self, options: &DeviceOptions) -> Result<()> {
        let DeviceOptions { name, pcie, rombar, x_vga, gid } = options;
        if gid.is_some() {
            fail_at!("gid", Invalid, "the option gid is only for containers: leave it out");
        }
        let (mapping, warning) = admit(self.host, name).map_err(|why| why.at(DEVICE_FIELD))?;
        self.warnings.extend(warning);
        let kind = mapping.kind();
        let existing = self.spec.device(name).cloned();
        if let Some(device) = &existing {
            check_kind(device, mapping)?;
        }
        let has_options = *options != DeviceOptions::from(name.clone());
        if kind == DeviceKind::Usb && has_options {
            fail_at!(DEVICE_FIELD, Invalid, "{name} is a USB device, which has no options");
        }
        if *x_vga == Some(true) && !self.is_gpu(mapping)? {
            fail_at!("x_vga", Invalid, "{name} is no VGA controller, so it cannot have x-vga=1");
        }

        // An existing device moves only if `pcie` asks for the other kind of bus.
        let address = match &existing {
            Some(old) if pcie.is_none_or(|pcie| pcie == self.spec.is_behind_port(old.address)) => {
                old.address
            }
            _ => self.place_device(kind, *pcie)?,
        };
        let device = HostDevice {
            name: name.clone(),
            kind,
            address,
            rombar: rombar.unwrap_or(existing.as_ref().is_none_or(|old| old.rombar)),
            x_vga: x_vga.unwrap_or(existing.as_ref().is_some_and(|old| old.x_vga)),
        };

        match self.spec.devices.iter_mut().find(|other| other.name == *name) {
            Some(old) => *old = device,
            None => self.spec.devices.push(device),
        }
        Ok(())
    }

    fn is_gpu(&self, mapping: &DeviceMapping) -> Result<bool> {
        let functions = self.host.devices()?.inventory.mapped(mapping);
        Ok(functions.iter().any(|function| function.is_vga()))
    }

    /// Returns the address for a device. Without a choice in `pcie`, q35 uses PCI Express.
    fn place_device(&mut self, kind: DeviceKind, pcie: Option<bool>) -> Result<PciAddress> {
        let is_q35 = self.spec.platform.is_q35();
        if kind == DeviceKind::Usb {
            return self.spec.place_usb_device();
        }
        if !pcie.unwrap_or(is_q35) {
            return self.spec.place_on_root_bus();
        }
        if !is_q35 {
            fail_at!("pcie", Invalid, "only a VM with the machine type q35 can have pcie=1");
        }

        let controller_count = self.spec.platform.settings.pci_controllers.0.len();
        let address = self.spec.place_behind_port()?;
        if self.spec.platform.settings.pci_controllers.0.len() > controller_count {
            self.warnings.push(
                "the VM gets another PCI Express port, so the guest may rename its network \
                 interfaces"
                    .to_owned(),
            );
        }
        Ok(address)
    }

    /// Gives each device the default place on a new chipset.
    fn place_devices_again(&mut self) -> Result<()> {
        for device in std::mem::take(&mut self.spec.devices) {
            let address = self.place_device(device.kind, None)?;
            self.spec.devices.push(HostDevice { address, ..device });
        }
        Ok(())
    }

    /// Leaves out the devices that the spec has inherited from a source or a backup, unless the user
    /// could add them. A VM that is restored in place is `current`, and may keep what it has.
    pub(super) fn admit_inherited_devices(&mut self, current: Option<&VmSpec>) {
        let Self { host, spec, warnings, .. } = self;
        spec.retain_devices(|device| {
            if current.is_some_and(|current| current.has_device_like(device)) {
                return true;
            }
            let name = &device.name;
            match admit_existing(*host, device) {
                Ok(warning) => {
                    warnings.extend(warning);
                    warnings.push(format!(
                        "the VM has the device {name}, and cannot run together with another VM \
                         that has it"
                    ));
                    true
                }
                Err(why) => {
                    warnings.push(format!("the device {name} is left out: {why}"));
                    false
                }
            }
        });

        for device in current.iter().flat_map(|current| &current.devices) {
            if spec.device(&device.name).is_none() {
                let name = &device.name;
                warnings.push(format!("the device {name} is not in the backup, so it is removed"));
            }
        }
    }
}
