//! Prepares the XML of a migration's target for the source's libvirt, which compares it with the
//! running domain. The target does not start this XML.

use roxmltree::Node;

use crate::Result;
use crate::xml::{element, parse, select, value};

/// The types of controller of which libvirt adds the first by itself.
const IMPLIED_CONTROLLERS: [&str; 4] = ["pci", "sata", "ide", "virtio-serial"];

/// Returns `xml` without the differences from the running domain that no guest sees. libvirt prints
/// `migratable_xml` for that domain.
///
/// # Errors
/// A document is not well-formed.
pub fn comparable_xml(xml: &str, migratable_xml: &str) -> Result<String> {
    let xml = with_running_cpu(xml, migratable_xml)?;
    let xml = with_running_controller_order(&xml, migratable_xml)?;
    with_running_disk_order(&xml, migratable_xml)
}

/// libvirt compares disks by their position too, and puts a hot-plugged one on a new bus last.
fn with_running_disk_order(xml: &str, migratable_xml: &str) -> Result<String> {
    let document = parse(xml)?;
    let running = parse(migratable_xml)?;
    let running_disks = select(running.root_element(), "devices/disk");
    let disks = select(document.root_element(), "devices/disk");

    let mut ordered = disks.clone();
    ordered.sort_by_key(|disk| {
        let target = value(*disk, "target@dev");
        running_disks.iter().position(|other| value(*other, "target@dev") == target)
    });
    let mut result = xml.to_owned();
    // Replacing from the end keeps the earlier ranges valid.
    for (place, disk) in disks.iter().zip(ordered).rev() {
        result.replace_range(place.range(), &xml[disk.range()]);
    }
    Ok(result)
}

/// libvirt has completed the CPU at the start, in a way that depends on its version, and the
/// target's libvirt does that again.
fn with_running_cpu(xml: &str, migratable_xml: &str) -> Result<String> {
    let running_cpu = cpu_range(migratable_xml)?.map_or("", |range| &migratable_xml[range]);
    let mut result = xml.to_owned();
    if let Some(range) = cpu_range(xml)? {
        result.replace_range(range, running_cpu);
    }
    Ok(result)
}

fn cpu_range(xml: &str) -> Result<Option<std::ops::Range<usize>>> {
    let document = parse(xml)?;
    Ok(select(document.root_element(), "cpu").first().map(|cpu| cpu.range()))
}

/// libvirt compares controllers by their position, and puts those that it has added itself last.
fn with_running_controller_order(xml: &str, migratable_xml: &str) -> Result<String> {
    let document = parse(xml)?;
    let running = parse(migratable_xml)?;
    let controllers = select(document.root_element(), "devices/controller");

    let mut remaining = controllers.clone();
    let mut ordered = String::new();
    for controller in select(running.root_element(), "devices/controller") {
        let (kind, index) = identity(controller);
        if let Some(position) =
            remaining.iter().position(|listed| identity(*listed) == (kind, index))
        {
            ordered += &xml[remaining.remove(position).range()];
        } else if index == "0" && IMPLIED_CONTROLLERS.contains(&kind) {
            let implied = element("controller").set("type", kind).set("index", index);
            ordered += &implied.set_some("model", controller.attribute("model")).to_string();
        }
    }
    ordered.extend(remaining.iter().map(|controller| &xml[controller.range()]));

    let mut result = xml.to_owned();
    // The first controller becomes the whole list, and the others are removed, from the end.
    for (position, controller) in controllers.iter().enumerate().rev() {
        result.replace_range(controller.range(), if position == 0 { &ordered } else { "" });
    }
    Ok(result)
}

/// Returns the type and the index of a controller.
fn identity<'a>(controller: Node<'a, '_>) -> (&'a str, &'a str) {
    (controller.attribute("type").unwrap_or_default(), controller.attribute("index").unwrap_or("0"))
}
