//! Lists the devices of this host, with their names, their users and their problems.

use std::path::Path;

use peerage_guest::vm::passthrough::{
    DeviceMapping, DeviceMappings, DeviceName, DeviceUser, HostDevices, NamedDevice, PciFunction,
    PciSelector, UsbDevice,
};
use peerage_helper::vms::RECORD_EXTENSION;
use peerage_vm::Result;
use peerage_vm::container::ContainerSpec;
use peerage_vm::passthrough::{Function, Inventory, NamedInventory, Peripheral};
use peerage_vm::spec::VmSpec;

use super::naming::check_present;
use super::pci_names::PciNames;
use super::running::{RunningDomain, list_running};
use super::sysfs::read_inventory;
use crate::worker::Worker;

pub(crate) fn list(worker: &Worker, containers: Vec<ContainerSpec>) -> Result<HostDevices> {
    let root = worker.system.root();
    let survey = Survey {
        root,
        mappings: &worker.policy.devices,
        inventory: read_inventory(root)?,
        pci_names: PciNames::read(root),
        running: list_running(worker.system.as_ref())?,
        specs: read_specs(worker)?,
        containers,
    };

    let Survey { inventory, mappings, .. } = &survey;
    let named = mappings.iter().map(|(name, mapping)| survey.describe_named(name, mapping));
    let functions = inventory.pci.iter().filter(|function| !function.is_bridge());
    Ok(HostDevices {
        missing: inventory.missing.clone(),
        named: named.collect(),
        pci: functions.map(|function| survey.describe_function(function)).collect(),
        usb: inventory.usb.iter().map(|device| survey.describe_peripheral(device)).collect(),
    })
}

/// Returns the specs that have devices.
fn read_specs(worker: &Worker) -> Result<Vec<VmSpec>> {
    let mut specs = Vec::new();
    for id in worker.state.list(RECORD_EXTENSION)? {
        // A record that cannot be read is reported with its VM, and must not hide all devices.
        if let Ok(Some(record)) = worker.state.read(&id) {
            specs.extend(record.spec.filter(|spec| !spec.devices.is_empty()));
        }
    }
    Ok(specs)
}

/// All that a listing is made from.
struct Survey<'w> {
    root: &'w Path,
    mappings: &'w DeviceMappings,
    inventory: Inventory,
    pci_names: PciNames,
    running: Vec<RunningDomain>,
    specs: Vec<VmSpec>,
    containers: Vec<ContainerSpec>,
}

impl Survey<'_> {
    fn describe_function(&self, function: &Function) -> PciFunction {
        let is_named =
            |mapping: &DeviceMapping| self.addresses(mapping).contains(&function.address);
        PciFunction {
            address: function.address.to_string(),
            id: function.id.to_string(),
            description: self.pci_names.describe(function),
            driver: function.driver.clone(),
            iommu_group: function.group,
            host_use: self.inventory.host_use(function),
            names: self.names_where(is_named),
        }
    }

    fn describe_peripheral(&self, device: &Peripheral) -> UsbDevice {
        UsbDevice {
            port: device.port.clone(),
            id: device.id.to_string(),
            description: device.description.clone(),
            host_use: device.host_use.clone(),
            names: self.names_where(|mapping| self.peripherals(mapping).contains(&device)),
        }
    }

    fn describe_named(&self, name: &DeviceName, mapping: &DeviceMapping) -> NamedDevice {
        let description = if let Some(function) = self.inventory.mapped(mapping).first() {
            self.pci_names.describe(function)
        } else if let Some(device) = self.peripherals(mapping).first() {
            device.description.clone()
        } else {
            String::new()
        };
        let vms = self.users(name, mapping);
        NamedDevice {
            name: name.clone(),
            kind: mapping.kind(),
            selector: mapping.selector(),
            description,
            problem: self.problem(name),
            in_use: vms.iter().any(|vm| vm.attached),
            vms,
        }
    }

    fn problem(&self, name: &DeviceName) -> Option<String> {
        if let Some(DeviceMapping::Char(path)) = self.mappings.get(name) {
            return check_present(self.root, path).err().map(|why| why.message);
        }
        let devices = NamedInventory { inventory: &self.inventory, mappings: self.mappings };
        match devices.look_up(name) {
            Ok((_, problem)) => problem,
            Err(why) => Some(why.message),
        }
    }

    fn users(&self, name: &DeviceName, mapping: &DeviceMapping) -> Vec<DeviceUser> {
        let addresses = self.addresses(mapping);
        let peripherals = self.peripherals(mapping);
        let mut users = Vec::new();
        for RunningDomain { id, name: vm_name, devices } in &self.running {
            // Another name, or a domain that peerage does not manage, can hold the same device.
            let has_function = devices.pci.iter().any(|held| addresses.contains(&held.source));
            let has_peripheral =
                devices.usb.iter().any(|held| peripherals.iter().any(|device| held.is(device)));
            let attached = has_function || has_peripheral;
            if attached || devices.declares(name) {
                users.push(DeviceUser { id: id.clone(), name: vm_name.clone(), attached });
            }
        }

        for spec in self.specs.iter().filter(|spec| spec.device(name).is_some()) {
            if users.iter().all(|user| user.id != spec.id) {
                let name = spec.name.clone();
                users.push(DeviceUser { id: spec.id.clone(), name, attached: false });
            }
        }
        for spec in &self.containers {
            if spec.devices.iter().any(|device| device.name == *name) {
                let name = spec.name.clone();
                users.push(DeviceUser { id: spec.id.clone(), name, attached: false });
            }
        }
        users.sort_by(|first, second| first.name.cmp(&second.name));
        users
    }

    fn addresses(&self, mapping: &DeviceMapping) -> Vec<PciSelector> {
        self.inventory.mapped(mapping).iter().map(|function| function.address).collect()
    }

    fn peripherals(&self, mapping: &DeviceMapping) -> Vec<&Peripheral> {
        match mapping {
            DeviceMapping::Pci { .. } | DeviceMapping::Char(_) => Vec::new(),
            DeviceMapping::Usb(selector) => self.inventory.peripherals(selector),
        }
    }

    fn names_where(&self, matches: impl Fn(&DeviceMapping) -> bool) -> Vec<DeviceName> {
        let mappings = self.mappings.iter().filter(|(_, mapping)| matches(mapping));
        mappings.map(|(name, _)| name.clone()).collect()
    }
}
