//! The checks of a VM's host devices at each start, and the warnings that predict them.

use peerage_guest::vm::passthrough::DeviceMappings;
use peerage_vm::passthrough::{DomainDevices, NamedInventory};
use peerage_vm::spec::VmSpec;
use peerage_vm::{Result, fail};

use super::running::list_running;
use super::sysfs::{read_addresses, read_named};
use crate::system::HostSystem;
use crate::worker::Worker;

/// Checks that the domain may take its devices now. This comes before libvirt unbinds any.
pub(crate) fn check_start(
    system: &dyn HostSystem,
    mappings: &DeviceMappings,
    spec: &VmSpec,
    domain: &DomainDevices,
) -> Result<()> {
    let inventory = read_named(system.root(), mappings)?;
    NamedInventory { inventory: &inventory, mappings }.check_start(spec, domain)?;

    // libvirt itself refuses a PCI function that another domain holds, under any name.
    for other in list_running(system)?.iter().filter(|other| other.id != spec.id) {
        if let Some(shared) = domain.declared.iter().find(|own| other.devices.declares(&own.name)) {
            // Whoever starts this VM may not be allowed to see the other one.
            fail!(
                Refused,
                "another VM is running with the device {name}: stop that one first; `peerage \
                 device list` shows it",
                name = shared.name
            );
        }
    }
    Ok(())
}

/// Returns why a VM would not start with its definition, as far as that shows without opening a disk.
pub(crate) fn definition_warning(
    worker: &Worker,
    spec: &VmSpec,
    defined: &DomainDevices,
) -> Option<String> {
    if !defined.has_named_device() {
        return None;
    }
    let checked = read_addresses(worker.system.root()).and_then(|inventory| {
        let devices = NamedInventory { inventory: &inventory, mappings: &worker.policy.devices };
        devices.check_definition(spec, defined).map(drop)
    });
    checked.err().map(|why| why.message)
}
