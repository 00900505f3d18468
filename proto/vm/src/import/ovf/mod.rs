//! Translates the descriptor of an OVA (DMTF DSP0243), with the extensions of VMware and VirtualBox.
//!
//! QEMU cannot emulate their machines, so the VM gets the devices for which its guest most likely
//! has drivers. An *item* is a device in the descriptor, and its *key* the name that `--drop` takes.

mod boot_order;
mod document;
mod drives;
mod nics;

use std::collections::BTreeMap;

use peerage_guest::vm::hardware::ClockBase;
use peerage_guest::vm::import::pve_config::parse_uuid;
use peerage_guest::vm::{ByteSize, Difference, Firmware, OsType, printable};
use roxmltree::Node;

pub use self::document::{DESCRIPTOR_BYTES_MAX, decode_document};
use self::document::{
    attribute, child_text, find_all, find_first, first_text, parse_document, to_bytes,
};
use super::ForeignVm;
use crate::{Result, fail, fail_at};

/// Maximum number of a VM's devices, and of the VMs of an OVA.
const ITEMS_MAX: usize = 200;

const ANOTHER_COMPUTER: &str = "the guest sees another computer: its disk IDs change, a fixed address \
    for an interface such as ens192 is lost, and Windows may need to be activated again";

// The values of `ResourceType` (`CIM_ResourceAllocationSettingData`).
const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const IDE_CONTROLLER: &str = "5";
const SCSI_CONTROLLER: &str = "6";
const NIC: &str = "10";
const CD_DRIVE: &str = "15";
const DVD_DRIVE: &str = "16";
const DISK: &str = "17";
const OTHER_CONTROLLER: &str = "20";
const USB_CONTROLLER: &str = "23";
const GRAPHICS: &str = "24";
const KNOWN_TYPES: [&str; 11] = [
    PROCESSOR,
    MEMORY,
    IDE_CONTROLLER,
    SCSI_CONTROLLER,
    NIC,
    CD_DRIVE,
    DVD_DRIVE,
    DISK,
    OTHER_CONTROLLER,
    USB_CONTROLLER,
    GRAPHICS,
];

/// The VM in a descriptor.
#[derive(Debug, Clone)]
pub struct OvfVm {
    /// Its hardware.
    pub vm: ForeignVm,
    /// The index of the disk that each member of the archive fills. A name is never used as a path.
    pub files: BTreeMap<String, usize>,
}

struct Translation<'a, 'x> {
    envelope: Node<'a, 'x>,
    system: Node<'a, 'x>,
    /// The devices in the default configuration.
    items: Vec<Node<'a, 'x>>,
    dropped: &'a [String],
    /// The keys of all devices, including those that are dropped.
    keys: Vec<String>,
    /// The drives and cards that are kept, each with its key.
    boot_devices: Vec<(Node<'a, 'x>, String)>,
    vm: ForeignVm,
}

/// Translates the VM named `member`, or else the first, without the devices in `dropped`.
///
/// # Errors
/// The descriptor is invalid, or lacks that VM or one of those devices.
pub fn translate(text: &str, member: Option<&str>, dropped: &[String]) -> Result<OvfVm> {
    let document = parse_document(text)?;
    let envelope = document.root_element();
    let systems: Vec<_> = find_all(envelope, "VirtualSystem").take(ITEMS_MAX).collect();
    let ids = systems.iter().map(|system| attribute(*system, "id").unwrap_or_default());
    let ids: Vec<String> = ids.map(printable).collect();
    if systems.is_empty() {
        fail!(Invalid, "the OVF descriptor has no VM: export the VM again, as OVF 1.0 or 2.0");
    }
    let Some(position) = ids.iter().position(|id| member.is_none_or(|wanted| id == wanted)) else {
        fail_at!("member", Invalid, "the OVA has no such VM; it has: {}", ids.join(", "));
    };
    let system = systems[position];

    let notes = first_text(system, "Annotation").unwrap_or_default();
    let mut vm = ForeignVm::new(child_text(system, "Name").unwrap_or(&ids[position]), notes);
    if ids.len() > 1 {
        vm.summary.members = ids;
    }
    let system_type = first_text(system, "VirtualSystemType").unwrap_or_default();
    vm.note(Difference::visible("machine", system_type, ANOTHER_COMPUTER));

    let items = default_items(envelope, system)?;
    let mut translation = Translation {
        envelope,
        system,
        items,
        dropped,
        keys: Vec::new(),
        boot_devices: Vec::new(),
        vm,
    };
    translation.read_platform()?;
    translation.read_firmware();
    let files = translation.read_drives()?;
    translation.read_nics();
    translation.read_boot_order();
    translation.list_leftovers();

    let Translation { mut vm, keys, .. } = translation;
    vm.note_dropped(dropped, &keys.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(OvfVm { vm, files })
}

/// Returns the devices. An appliance can have several sizes, and bounds for each value.
fn default_items<'a, 'x>(
    envelope: Node<'a, 'x>,
    system: Node<'a, 'x>,
) -> Result<Vec<Node<'a, 'x>>> {
    let mut configurations = find_all(envelope, "Configuration");
    let marked = configurations.find(|node| attribute(*node, "default") == Some("true"));
    let default = marked.or(find_first(envelope, "Configuration"));
    let default_id = default.and_then(|node| attribute(node, "id"));

    let hardware = find_first(system, "VirtualHardwareSection");
    let mut items: Vec<_> = hardware.iter().flat_map(Node::children).collect();
    items.retain(|item| is_in_configuration(default_id, item));
    if items.len() > ITEMS_MAX {
        fail!(Invalid, "the OVF descriptor has more than {ITEMS_MAX} devices");
    }
    Ok(items)
}

fn is_in_configuration(configuration: Option<&str>, item: &Node<'_, '_>) -> bool {
    let is_device = !resource_type(*item).is_empty();
    let is_bound = attribute(*item, "bound").is_some_and(|bound| bound != "normal");
    // An item that names no configuration is in all of them.
    let is_included = attribute(*item, "configuration")
        .is_none_or(|ids| ids.split(' ').any(|id| Some(id) == configuration));
    is_device && !is_bound && is_included
}

fn resource_type<'a>(item: Node<'a, '_>) -> &'a str {
    child_text(item, "ResourceType").unwrap_or_default()
}

fn subtype(item: Node<'_, '_>) -> String {
    child_text(item, "ResourceSubType").unwrap_or_default().to_ascii_lowercase()
}

impl<'a, 'x> Translation<'a, 'x> {
    fn items_of(&self, kinds: &[&str]) -> Vec<Node<'a, 'x>> {
        self.items.iter().copied().filter(|item| kinds.contains(&resource_type(*item))).collect()
    }

    /// Records the key of a device, and returns whether the user keeps that device.
    fn register_device(&mut self, key: &str) -> bool {
        self.keys.push(key.to_owned());
        self.dropped.iter().all(|dropped| dropped != key)
    }

    fn vmware_setting(&self, key: &str) -> Option<&'a str> {
        let mut settings =
            find_all(self.system, "Config").chain(find_all(self.system, "ExtraConfig"));
        attribute(settings.find(|node| attribute(*node, "key") == Some(key))?, "value")
    }

    fn virtualbox_setting(&self, element: &'static str, name: &str) -> Option<&'a str> {
        attribute(find_first(find_first(self.system, "Machine")?, element)?, name)
    }

    fn read_platform(&mut self) -> Result<()> {
        if let Some(processor) = self.items_of(&[PROCESSOR]).pop() {
            let cores = positive_number(processor, "VirtualQuantity").unwrap_or(1);
            // VMware's default is a socket for each core, and VirtualBox has only one socket.
            let is_virtualbox = find_first(self.system, "Machine").is_some();
            let default = if is_virtualbox { cores } else { 1 };
            let per_socket = positive_number(processor, "CoresPerSocket").unwrap_or(default);
            self.vm.platform.cores = cores;
            self.vm.platform.settings.sockets =
                if cores.is_multiple_of(per_socket) { cores / per_socket } else { 1 };
        }
        if let Some(memory) = self.items_of(&[MEMORY]).pop() {
            let quantity = child_text(memory, "VirtualQuantity").unwrap_or_default();
            let unit = child_text(memory, "AllocationUnits").unwrap_or("MB");
            self.vm.platform.memory = ByteSize(to_bytes(quantity, unit)?);
        }

        if find_all(self.system, "OperatingSystemSection").any(names_windows) {
            self.vm.platform.os = OsType::Windows;
        }
        if self.virtualbox_setting("RTC", "localOrUTC") == Some("UTC") {
            self.vm.platform.settings.clock = Some(ClockBase::Utc);
        }

        let uuid = self
            .virtualbox_setting("Hardware", "uuid")
            .or(self.virtualbox_setting("Machine", "uuid"))
            .or(self.vmware_setting("uuid"));
        self.vm.summary.uuid = uuid.and_then(|text| parse_uuid(text.trim_matches(['{', '}'])));
        Ok(())
    }

    fn read_firmware(&mut self) {
        let kind = self.vmware_setting("firmware").or(self.virtualbox_setting("Firmware", "type"));
        if kind.is_some_and(|kind| kind.to_ascii_lowercase().starts_with("efi")) {
            let keys = ["bootOptions.efiSecureBootEnabled", "uefi.secureBoot.enabled"];
            let mut values = keys.into_iter().filter_map(|key| self.vmware_setting(key));
            let is_secure = values.any(|value| value.eq_ignore_ascii_case("true"));
            self.vm.platform.firmware =
                if is_secure { Firmware::UefiSecure } else { Firmware::Uefi };
            let effect =
                "the UEFI variables are reset, so you may have to add the boot entry again";
            self.vm.note(Difference::visible("firmware", "", effect));
        }

        let virtualbox_tpm = self.virtualbox_setting("TrustedPlatformModule", "type");
        let has_tpm = virtualbox_tpm.is_some_and(|kind| kind != "None")
            || self.items.iter().any(|item| subtype(*item) == "vmware.vtpm");
        if has_tpm && self.register_device("tpm") {
            self.vm.platform.tpm = true;
            self.vm.note(Difference::visible(
                "tpm",
                "",
                "the VM gets a new TPM, so a disk that BitLocker has encrypted needs its \
                 recovery key",
            ));
        }
    }

    /// Notes the devices and settings that the VM does not get.
    fn list_leftovers(&mut self) {
        for item in self.items.iter().copied() {
            if !KNOWN_TYPES.contains(&resource_type(item)) && subtype(item) != "vmware.vtpm" {
                let name = child_text(item, "ElementName").or(child_text(item, "Caption"));
                let effect = "the VM does not get this device";
                self.vm.note(Difference::visible(name.unwrap_or("device"), subtype(item), effect));
            }
        }

        let properties = find_all(self.system, "ProductSection")
            .flat_map(|section| find_all(section, "Property"));
        let keys: Vec<&str> =
            properties.filter_map(|property| attribute(property, "key")).take(ITEMS_MAX).collect();
        if !keys.is_empty() {
            self.vm.note(Difference::visible(
                "properties",
                keys.join(","),
                "peerage passes no OVF properties, so set the appliance up at its console, or \
                 with cloud-init",
            ));
        }
        let extras =
            find_all(self.system, "ExtraConfig").chain(find_all(self.system, "SharedFolder"));
        let keys: Vec<&str> =
            extras.filter_map(|node| attribute(node, "key").or(attribute(node, "name"))).collect();
        if !keys.is_empty() {
            let effect = "peerage has no equivalent, and the guest may notice that";
            self.vm.note(Difference::visible("options", keys.join(","), effect));
        }
        if find_first(self.system, "EulaSection").is_some() {
            let effect =
                "the .ovf file in the archive has a license agreement, which peerage does not show";
            self.vm.note(Difference::minor("license", "", effect));
        }
    }
}

fn names_windows(section: Node<'_, '_>) -> bool {
    let names = [
        attribute(section, "osType"),
        child_text(section, "OSType"),
        child_text(section, "Description"),
    ];
    names.into_iter().flatten().any(|name| name.starts_with("win") || name.contains("Windows"))
}

fn positive_number(item: Node<'_, '_>, name: &str) -> Option<u32> {
    child_text(item, name)?.parse::<u32>().ok().filter(|count| *count > 0)
}
