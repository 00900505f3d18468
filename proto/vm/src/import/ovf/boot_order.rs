//! Translates the boot order, which VMware and VirtualBox each have in a section of their own.

use roxmltree::Node;

use super::document::{attribute, child_text, find_all, find_first};
use super::{CD_DRIVE, DISK, DVD_DRIVE, NIC, Translation, resource_type};

/// One entry of a boot order.
struct BootEntry<'a> {
    /// The kind of device, such as `disk` or `DVD`.
    kind: &'a str,
    /// The `InstanceID` of the device, if the entry is for only one.
    instance: Option<&'a str>,
}

impl BootEntry<'_> {
    fn selects(&self, item: Node<'_, '_>) -> bool {
        let types: &[&str] = match self.kind {
            "disk" | "HardDisk" => &[DISK],
            "cdrom" | "DVD" => &[CD_DRIVE, DVD_DRIVE],
            "net" | "Network" => &[NIC],
            _ => &[],
        };
        types.contains(&resource_type(item))
            && self.instance.is_none_or(|id| child_text(item, "InstanceID") == Some(id))
    }
}

impl<'a> Translation<'a, '_> {
    /// Puts the devices that the descriptor names first. All other drives follow.
    pub(super) fn read_boot_order(&mut self) {
        let entries = self.boot_entries();
        let mut ranked = Vec::new();
        for (item, key) in std::mem::take(&mut self.boot_devices) {
            match entries.iter().position(|entry| entry.selects(item)) {
                None if resource_type(item) == NIC => {}
                rank => ranked.push((rank.unwrap_or(usize::MAX), key)),
            }
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        self.vm.boot = ranked.into_iter().map(|(_, key)| key).collect();
    }

    fn boot_entries(&self) -> Vec<BootEntry<'a>> {
        let mut entries = Vec::new();
        for section in find_all(self.system, "BootOrderSection") {
            let kind = attribute(section, "type").unwrap_or_default();
            entries.push(BootEntry { kind, instance: attribute(section, "instanceId") });
        }
        // VirtualBox writes its entries in the order of their positions.
        let boot =
            find_first(self.system, "Machine").and_then(|machine| find_first(machine, "Boot"));
        for order in boot.into_iter().flat_map(|boot| find_all(boot, "Order")) {
            let kind = attribute(order, "device").unwrap_or_default();
            entries.push(BootEntry { kind, instance: None });
        }
        entries
    }
}
