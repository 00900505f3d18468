//! The character devices of a container. A spec holds their names, which each host resolves with
//! root's allowlist.

use peerage_guest::vm::passthrough::{
    DeviceMapping, DeviceMappings, DeviceName, DeviceOptions, DevicePath,
};

use super::plan::Draft;
use super::spec::CharDevice;
use crate::passthrough::DEVICE_FIELD;
use crate::{Result, fail_at};

const DEVICES_MAX: usize = 32;

/// Returns the path that a name stands for on a host.
///
/// # Errors
/// Root has not named it, or it is a device for VMs.
pub fn find_device<'m>(mappings: &'m DeviceMappings, name: &DeviceName) -> Result<&'m DevicePath> {
    match mappings.get(name) {
        Some(DeviceMapping::Char(path)) => Ok(path),
        Some(_) => fail_at!(
            DEVICE_FIELD,
            Refused,
            "{name} is a device for VMs: as root on that node, name its file in /dev for containers"
        ),
        None => fail_at!(
            DEVICE_FIELD,
            NotAllowed,
            "this node has no device named {name}: as root there, name one with `peerage device \
             add {name} /dev/PATH`"
        ),
    }
}

impl Draft<'_> {
    /// Adds a device, or changes the group of one that the container has.
    pub(super) fn add_requested_device(&mut self, options: &DeviceOptions) -> Result<()> {
        let DeviceOptions { name, pcie, rombar, x_vga, gid } = options.clone();
        if pcie.or(rombar).or(x_vga).is_some() {
            fail_at!(DEVICE_FIELD, Invalid, "the device of a container has only the option gid");
        }
        let current = self.spec.devices.iter().find(|device| device.name == name);
        let gid = gid.or(current.map(|device| device.gid)).unwrap_or_default();
        self.add_device(&CharDevice { name, gid })
    }

    pub(super) fn add_device(&mut self, device: &CharDevice) -> Result<()> {
        if !self.host.may_pass_directories() {
            fail_at!(
                DEVICE_FIELD,
                Refused,
                "a device of the host needs the privilege guest.passthrough on the node"
            );
        }
        self.add_permitted_device(device)
    }

    /// Like [`add_device`](Self::add_device), for a user whose privilege is known.
    pub(super) fn add_permitted_device(&mut self, device: &CharDevice) -> Result<()> {
        find_device(&self.host.devices(), &device.name)?;
        self.spec.devices.retain(|other| other.name != device.name);
        if self.spec.devices.len() >= DEVICES_MAX {
            fail_at!(DEVICE_FIELD, Invalid, "a container can have at most {DEVICES_MAX} devices");
        }
        self.spec.devices.push(device.clone());
        Ok(())
    }

    pub(super) fn remove_device(&mut self, name: &DeviceName) -> Result<()> {
        if self.spec.devices.iter().all(|device| device.name != *name) {
            fail_at!(
                DEVICE_FIELD,
                NotFound,
                "the container has no device {name}: see `peerage guest hardware`"
            );
        }
        self.spec.devices.retain(|device| device.name != *name);
        Ok(())
    }
}
