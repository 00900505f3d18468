//! Describes PCI functions with the PCI ID Repository's `pci.ids`, if the host has that file.

use std::path::Path;

use peerage_guest::vm::passthrough::DeviceId;
use peerage_vm::passthrough::Function;

use super::attributes::read_text;

/// Where Debian's `pci.ids` and Fedora's `hwdata` install it.
const PATHS: [&str; 2] = ["usr/share/misc/pci.ids", "usr/share/hwdata/pci.ids"];

/// The file's text: a line for each vendor, followed by an indented line for each of its products.
pub(super) struct PciNames(String);

impl PciNames {
    pub(super) fn read(root: &Path) -> Self {
        Self(PATHS.iter().find_map(|path| read_text(&root.join(path))).unwrap_or_default())
    }

    /// Returns the vendor and the model, as far as they are known, and otherwise the class.
    pub(super) fn describe(&self, function: &Function) -> String {
        let DeviceId { vendor, product } = function.id;
        let class = class_name(function.class);
        let Some((_, section)) = self.0.split_once(&format!("\n{vendor:04x}  ")) else {
            return class.to_owned();
        };

        let mut lines = section.lines();
        let vendor_name = lines.next().unwrap_or_default();
        let prefix = format!("\t{product:04x}  ");
        let mut products = lines.take_while(|line| line.starts_with(['\t', '#']));
        let product_name = products.find_map(|line| line.strip_prefix(&prefix));
        format!("{vendor_name} {}", product_name.unwrap_or(class))
    }
}

fn class_name(class: [u8; 2]) -> &'static str {
    match class {
        [0x01, 0x06] => "SATA",
        [0x01, 0x08] => "NVMe",
        [0x01, _] => "HBA",
        [0x02, _] => "NIC",
        [0x03, _] => "GPU",
        [0x04, _] => "Multimedia",
        [0x0c, 0x03] => "USB",
        [0x0c, 0x05] => "SMBus",
        _ => "PCI",
    }
}
