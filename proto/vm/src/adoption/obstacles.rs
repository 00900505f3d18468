//! Separates what an adoption may drop with the user's consent from what prevents it.
//!
//! No consent drops what a VM needs to boot or to reach its data, or what selects its network.

use crate::Result;
use crate::obstacles::find_obstacles;
use crate::xml::{parse, select};

/// The elements that are no obstacle, whatever they contain.
const DISPENSABLE: &[&str] = &[
    "blkiotune",
    "capabilities",
    "cpu/cache",
    "cpu/maxphysaddr",
    "cputune",
    "currentMemory",
    "devices/audio",
    "devices/channel",
    "devices/disk/iotune",
    "devices/hub",
    "devices/input",
    "devices/interface/bandwidth",
    "devices/interface/driver",
    "devices/interface/filterref",
    "devices/interface/rom",
    "devices/interface/target",
    "devices/panic",
    "devices/serial",
    "devices/smartcard",
    "devices/sound",
    "devices/watchdog",
    "features",
    "iothreadids",
    "memoryBacking",
    "memtune",
    "numatune",
    "on_poweroff",
    "on_reboot",
    "os/cmdline",
    "os/smbios",
];

/// Like [`DISPENSABLE`], for the elements whose attribute has a value.
const DISPENSABLE_KINDS: &[(&str, &str, &str)] =
    &[("devices/disk", "device", "floppy"), ("devices/interface/link", "state", "up")];

/// Returns the elements of a definition that prevent its adoption, as tags.
///
/// # Errors
/// The XML is not well-formed.
pub fn find_adoption_obstacles(xml: &str) -> Result<Vec<String>> {
    let document = parse(xml)?;
    let root = document.root_element();
    let mut ranges = Vec::new();
    for path in DISPENSABLE {
        ranges.extend(select(root, path).iter().map(|node| node.range()));
    }
    for &(path, attribute, value) in DISPENSABLE_KINDS {
        let mut nodes = select(root, path);
        nodes.retain(|node| node.attribute(attribute) == Some(value));
        ranges.extend(nodes.iter().map(|node| node.range()));
    }
    for count in select(root, "vcpu") {
        ranges.extend(count.attribute_node("cpuset").map(|pinning| pinning.range()));
    }

    // Blanks keep the other ranges valid.
    let mut remainder = xml.to_owned();
    for range in ranges {
        remainder.replace_range(range.clone(), &" ".repeat(range.len()));
    }
    Ok(find_obstacles(parse(&remainder)?.root_element()))
}
