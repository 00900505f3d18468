//! Flattens a definition into settings, which two definitions have in common exactly if they mean
//! the same.
//!
//! An *item* is a device, or another child of `<domain>`. A *setting* is one of its attributes or
//! texts, with its path: `disk/driver@cache=none`, or `clock/timer[hpet]@present=no`. The item's own
//! path is a setting too, so that an item without attributes is noticed.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::hardware::PciLocation;
use roxmltree::Node;

use crate::Result;
use crate::hardware::disk::Drive;
use crate::spec::VmSpec;
use crate::xml::{parse, parse_at, parse_pci_address, select, value};

/// Where an element has the value that distinguishes it from its siblings.
const KINDS: &[(&str, &str)] = &[
    ("cell", "@id"),
    ("channel", "target@name"),
    ("console", "target@type"),
    ("controller", "@type"),
    ("entry", "@name"),
    ("feature", "@name"),
    ("graphics", "@type"),
    ("hostdev", "@type"),
    ("input", "@bus"),
    ("timer", "@name"),
    ("video", "model@type"),
    ("watchdog", "@model"),
];

/// Returns the settings of each item. Disks and network cards have their names in `spec`.
pub(super) fn flatten(xml: &str, spec: &VmSpec) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let document = parse(xml)?;
    let root = document.root_element();
    let mut nodes: Vec<Node<'_, '_>> = root.children().collect();
    nodes.retain(|node| !node.has_tag_name("devices") && !node.has_tag_name("metadata"));
    nodes.extend(select(root, "devices").iter().flat_map(Node::children));

    let mut items = BTreeMap::new();
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for node in nodes.into_iter().filter(Node::is_element) {
        if is_of_chipset(node, spec) {
            continue;
        }
        let mut name = item_name(node, spec);
        let count = counts.entry(name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            name += &format!("#{count}");
        }

        let mut settings = BTreeSet::from([label(node)]);
        collect(node, &label(node), &mut settings);
        items.insert(name, settings);
    }
    Ok(items)
}

/// Returns whether an element is a controller that the machine has whether it is listed or not.
fn is_of_chipset(node: Node<'_, '_>, spec: &VmSpec) -> bool {
    let disk_bus = if spec.platform.is_q35() { "sata" } else { "ide" };
    let kind = node.attribute("type").unwrap_or_default();
    node.has_tag_name("controller")
        && node.attribute("index") == Some("0")
        && ["pci", disk_bus].contains(&kind)
}

/// Returns an element's name, followed by its kind if it has one.
fn label(node: Node<'_, '_>) -> String {
    let name = node.tag_name().name();
    let path = KINDS.iter().find(|(element, _)| *element == name).map(|(_, path)| path);
    match path.and_then(|path| value(node, path)) {
        Some(kind) => format!("{name}[{kind}]"),
        None => name.to_owned(),
    }
}

fn item_name(node: Node<'_, '_>, spec: &VmSpec) -> String {
    let kind = node.attribute("type").unwrap_or_default();
    match node.tag_name().name() {
        "disk" => drive_name(&Drive::parse(node), spec),
        "interface" => {
            let mac = value(node, "mac@address").unwrap_or_default();
            match spec.nics.iter().find(|nic| nic.mac == mac) {
                Some(nic) => nic.name(),
                None => mac.to_owned(),
            }
        }
        "controller" => format!("{kind}{}", node.attribute("index").unwrap_or("0")),
        "input" => format!("{kind}[{}]", node.attribute("bus").unwrap_or_default()),
        _ => label(node),
    }
}

fn drive_name(drive: &Drive, spec: &VmSpec) -> String {
    if let Some(disk) = spec.disk_with_source(&drive.path) {
        return disk.name();
    }
    match spec.cd_drives().iter().find(|cd| drive.port().as_ref() == Some(&cd.port)) {
        Some(cd) => cd.name(),
        None => drive.target.clone(),
    }
}

fn collect(node: Node<'_, '_>, path: &str, settings: &mut BTreeSet<String>) {
    for attribute in node.attributes() {
        let name = attribute.name();
        let value = if name == "passwd" { "***" } else { attribute.value() };
        if !is_derived(node, name, value) {
            settings.insert(format!("{path}@{name}={value}"));
        }
    }
    let text = node.text().unwrap_or_default().trim();
    if !text.is_empty() {
        settings.insert(format!("{path}={text}"));
    } else if node.attributes().len() == 0 && node.first_element_child().is_none() {
        settings.insert(path.to_owned());
    }

    // Once libvirt has chosen a firmware, its criteria no longer matter.
    let has_loader = value(node, "loader").is_some();
    for child in node.children().filter(Node::is_element) {
        if child.has_tag_name("address")
            && let Some(address) = parse_pci_address(node)
        {
            settings.insert(format!("{path}/address={}", PciLocation(address)));
        } else if !(has_loader && child.has_tag_name("firmware")) {
            collect(child, &format!("{path}/{}", label(child)), settings);
        }
    }
}

/// Returns whether an attribute has the value that libvirt would derive: a channel's port from its
/// position, and a PCI controller's `<target>` from its index and address.
fn is_derived(node: Node<'_, '_>, name: &str, value: &str) -> bool {
    if let Some(channel) = node.parent().filter(|parent| parent.has_tag_name("channel")) {
        // `prev_siblings` includes the channel itself, so the position counts from 1.
        let position = channel.prev_siblings().filter(|node| node.has_tag_name("channel")).count();
        return name == "port" && value == position.to_string();
    }

    let Some(controller) = node.parent().filter(|parent| parent.has_tag_name("controller")) else {
        return false;
    };
    let Some([_, slot, function]) = parse_pci_address(controller) else { return false };
    match name {
        "chassis" | "chassisNr" => value.parse::<u8>().ok() == parse_at(controller, "@index"),
        "port" => value == format!("{:#x}", u32::from(slot) * 8 + u32::from(function)),
        _ => false,
    }
}
