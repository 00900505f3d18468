//! Builds libvirt's XML for a VM from its spec, which is peerage's stored description of the VM.
//! libvirt's `formatdomain.rst` documents the elements.
//!
//! What a guest sees must follow from the spec alone. A change to a constant here would change the
//! hardware of existing VMs, and libvirt would refuse to migrate those that are running. It needs a
//! new setting, whose default is the old hardware.
//!
//! The *hook* is peerage's program that libvirt runs when a VM starts. The *seed* is the small disk
//! from which cloud-init reads its settings.

mod common;
mod comparison;
mod devices;
mod drives;
mod hotplug;
mod passthrough;
mod platform;
mod usb;

pub use comparison::comparable_xml;
pub(crate) use devices::{VLAN_MARK, card_alias};
pub(crate) use drives::{CD_ALIAS_PREFIX, SEED_ALIAS, io_thread_count, medium_xml};
pub use hotplug::{
    card_xml, controller_xml, disk_xml, mirror_xml, unplug_card_xml, unplug_disk_xml, vlans_xml,
};
pub use passthrough::usb_hostdev_xml;
pub(crate) use platform::Q35_MEMORY_IN_40_BITS;

use self::devices::devices_element;
use self::drives::IoThreads;
use self::passthrough::{declarations, pci_hostdevs, usb_device_controller, vga_override};
use self::platform::{clock_element, cpu_element, features_element, os_element, sysinfo_element};
use crate::metadata::{FAILOVER_NAMESPACE, NAME_NAMESPACE, STARTUP_NAMESPACE, metadata_element};
use crate::passthrough::Assignment;
use crate::quirks::Quirk;
use crate::spec::VmSpec;
use crate::xml::{Element, element};

const NO_SUSPEND: &str = "<pm><suspend-to-mem enabled='no'/><suspend-to-disk enabled='no'/></pm>";

/// Returns the definition of a VM, whose cloud-init disk is at `seed_path`. It declares the devices
/// of the host, but assigns none.
pub fn domain_xml(spec: &VmSpec, seed_path: &str) -> String {
    assigned_domain_xml(spec, seed_path, &[])
}

/// Like [`domain_xml`], with the PCI functions that the devices are on this host.
pub fn assigned_domain_xml(
    spec: &VmSpec,
    seed_path: &str,
    assignments: &[Assignment<'_>],
) -> String {
    named_domain_xml(spec, &spec.name, seed_path, assignments)
}

/// Like [`assigned_domain_xml`], for a domain with this name. libvirt cannot rename a running
/// domain, so the VM's own name goes into the metadata if it differs.
pub fn named_domain_xml(
    spec: &VmSpec,
    domain_name: &str,
    seed_path: &str,
    assignments: &[Assignment<'_>],
) -> String {
    const TEMPLATE: &str = "<peerage:template xmlns:peerage='urn:peerage'/>";
    let is_renamed = domain_name != spec.name;
    let has_order = !spec.startup.is_empty();
    let has_marks = spec.template || is_renamed || has_order || spec.failover.is_some();
    let has_metadata = has_marks || !spec.devices.is_empty() || !spec.metadata.is_empty();
    // libvirt keeps only one element of each namespace.
    let name = element("peerage:name").set("xmlns:peerage", NAME_NAMESPACE).text(&spec.name);
    let order =
        element("peerage:startup").set("xmlns:peerage", STARTUP_NAMESPACE).text(spec.startup);
    // With the UUID, the mark does not apply to a copy that virt-clone has made.
    let failover =
        element("peerage:failover").set("xmlns:peerage", FAILOVER_NAMESPACE).text(&spec.id);
    let metadata = metadata_element(&spec.metadata)
        .markup_if(spec.template, TEMPLATE)
        .children(is_renamed.then_some(name))
        .children(has_order.then_some(order))
        .children(spec.failover.is_some().then_some(failover))
        .children(declarations(spec));
    let spec = &VmSpec { name: domain_name.to_owned(), ..spec.clone() };
    domain_element(spec, seed_path, assignments)
        .children(has_metadata.then_some(metadata))
        .children(vga_override(spec, assignments))
        .to_string()
}

/// Returns the XML with which the target of a migration starts the VM. Its metadata shows the hook
/// that this is not an ordinary start.
pub fn incoming_xml(spec: &VmSpec, seed_path: &str) -> String {
    const INCOMING: &str = "<peerage:incoming xmlns:peerage='urn:peerage'/>";
    let metadata = metadata_element(&spec.metadata).markup(INCOMING);
    domain_element(spec, seed_path, &[]).child(metadata).to_string()
}

fn domain_element(spec: &VmSpec, seed_path: &str, assignments: &[Assignment<'_>]) -> Element {
    let devices = devices_element(spec, seed_path)
        .children(usb_device_controller(spec))
        .children(assignments.iter().flat_map(|assignment| pci_hostdevs(spec, assignment)));
    let platform = &spec.platform;
    let settings = &platform.settings;
    element("domain")
        .set("type", if platform.kvm { "kvm" } else { "qemu" })
        .child(element("name").text(&spec.name))
        .child(element("uuid").text(&spec.id))
        .children(settings.generation_id.as_ref().map(|id| element("genid").text(id)))
        .children(spec.title.as_ref().map(|text| element("title").text(text)))
        .children(spec.description.as_ref().map(|text| element("description").text(text)))
        .child(element("memory").set("unit", "KiB").text(platform.memory.0 / 1024))
        .child(element("vcpu").text(platform.cores))
        .children(IoThreads::of(spec).map(|threads| threads.to_element()))
        .children(sysinfo_element(&settings.smbios))
        .children([os_element(platform), features_element(platform)])
        .children([cpu_element(platform, assignments), clock_element(platform)])
        .markup_if(!settings.has(Quirk::Suspend), NO_SUSPEND)
        .child(devices)
}
