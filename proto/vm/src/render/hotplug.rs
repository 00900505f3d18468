//! The XML of single devices, with which a running domain is changed.

use super::devices::interface;
use super::drives::{IoThreads, disk_source, hard_disk, scsi_controller};
use crate::models::DiskBus;
use crate::port::Port;
use crate::spec::{Disk, VmSpec};
use crate::xml::element;

/// Returns the XML that plugs in a disk. `running` is the hardware of the VM with that disk.
pub fn disk_xml(running: &VmSpec, disk: &Disk) -> String {
    hard_disk(running, disk, IoThreads::of(running).as_ref()).to_string()
}

/// Returns the XML that plugs in or unplugs the SCSI controller with this index.
pub fn controller_xml(running: &VmSpec, index: u8) -> String {
    scsi_controller(running, index, IoThreads::of(running).as_ref()).to_string()
}

/// Returns the XML that unplugs a disk, which libvirt finds by its target.
pub fn unplug_disk_xml(disk: &Disk, target: &str, bus: &DiskBus) -> String {
    let (kind, source) = disk_source(disk);
    let target = element("target").set("dev", target).set("bus", bus);
    element("disk").set("type", kind).set("device", "disk").children([source, target]).to_string()
}

/// Returns the XML that plugs in a card, or changes its bridge and the state of its link.
pub fn card_xml(port: &Port) -> String {
    let link = element("link").set("state", if port.is_link_up { "up" } else { "down" });
    interface(&port.nic, port.alias.as_deref())
        .children(port.boot_order.map(|order| element("boot").set("order", order)))
        .child(link)
        .to_string()
}

/// Returns the XML that unplugs a card, which libvirt finds by its MAC and PCI addresses.
pub fn unplug_card_xml(port: &Port) -> String {
    interface(&port.nic, None).to_string()
}

/// Returns the destination of a block copy to the volume of `disk`, which has no backing file.
pub fn mirror_xml(disk: &Disk) -> String {
    let (kind, source) = disk_source(disk);
    let driver = element("driver").set("name", "qemu").set("type", disk.chain.format.as_str());
    element("disk")
        .set("type", kind)
        .children([driver, source, element("backingStore")])
        .to_string()
}

/// Returns the metadata that says which VLAN each card of a running domain is in. It overrides the
/// VLAN in a card's alias, which libvirt cannot change.
pub fn vlans_xml(ports: &[Port]) -> String {
    let cards = ports
        .iter()
        .map(|Port { nic, .. }| element("card").set("mac", &nic.mac).set_some("tag", nic.tag));
    element("vlans").children(cards).to_string()
}
