//! Reads the XML that libvirt prints for a domain, to compare it with a spec or to adopt it.
//!
//! A *domain* is libvirt's view of a VM, and a *spec* is peerage's own description of it. To adopt
//! a domain is to derive a spec for a VM that was defined outside peerage.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{ByteSize, HardwareItem, PendingChange};
use roxmltree::Node;

use crate::Result;
use crate::hardware::disk::source;
pub use crate::hardware::disk::{Drive, Mirror};
use crate::metadata::{
    ForeignMetadata, NAME_NAMESPACE, VLANS_NAMESPACE, own_element, parse_metadata,
};
use crate::models::{DiskBus, emulated_scsi_model};
use crate::obstacles::find_obstacles;
use crate::passthrough::DomainDevices;
pub use crate::port::Port;
use crate::render::{SEED_ALIAS, domain_xml, io_thread_count};
use crate::spec::{CdDrive, Disk, FileRef, Nic, Platform, VmSpec, cd_name};
use crate::xml::{exists, find, parse, parse_at, select, text, value};

/// The definition of a domain, or its state while it runs.
#[derive(Debug, Clone)]
pub struct Domain {
    /// Its name in libvirt.
    pub name: String,
    /// The name of its VM. It differs after a running VM was renamed.
    pub vm_name: String,
    /// Its title.
    pub title: Option<String>,
    /// Its description.
    pub description: Option<String>,
    /// What other programs keep in it.
    pub metadata: Vec<ForeignMetadata>,
    /// Its memory, processor and firmware.
    pub platform: Platform,
    /// The memory that its balloon leaves to the guest.
    pub current_memory: ByteSize,
    /// Its disks, without that of cloud-init.
    pub disks: Vec<Drive>,
    /// Whether it has a cloud-init disk.
    pub has_seed: bool,
    /// Its CD drives, by their index in a spec.
    pub cds: BTreeMap<u8, Drive>,
    /// Its network cards.
    pub ports: Vec<Port>,
    /// The devices of its host.
    pub devices: DomainDevices,
    /// The paths of all disks, media and backing files.
    pub sources: BTreeSet<String>,
    /// The elements that a spec cannot express, as tags.
    pub obstacles: Vec<String>,
    /// Whether it was started to receive a migration.
    pub is_incoming: bool,
    /// The settings that peerage derives, and that a spec therefore lacks, by their names for users.
    derived_settings: [(&'static str, BTreeSet<String>); 4],
    /// The number of its I/O threads.
    pub(crate) io_thread_count: u8,
    /// The boot order as kinds of device, such as `hd` and `cdrom`, if the XML gives it that way.
    boot_kinds: Vec<String>,
}

/// A device from which a domain could boot.
struct BootDevice {
    /// Its name in a spec.
    name: String,
    /// Its kind in `<os><boot>`.
    kind: &'static str,
    order: Option<u32>,
}

impl Domain {
    /// Parses the XML.
    ///
    /// # Errors
    /// It is not well-formed.
    pub fn parse(xml: &str) -> Result<Self> {
        let document = parse(xml)?;
        let root = document.root_element();
        let disk_nodes = select(root, "devices/disk");
        let boot_nodes = select(root, "os/boot");
        let platform = Platform::parse(root);
        let current_kib: Option<u64> = parse_at(root, "currentMemory");
        let current_memory = current_kib.map(|kib| ByteSize(kib.saturating_mul(1024)));
        let name = text(root, "name").unwrap_or_default();
        let vm_name = own_element(root, NAME_NAMESPACE).and_then(|node| text(node, ""));
        Ok(Self {
            vm_name: vm_name.unwrap_or_else(|| name.clone()),
            name,
            io_thread_count: parse_at(root, "iothreads").unwrap_or(0),
            title: text(root, "title"),
            description: text(root, "description"),
            metadata: parse_metadata(root),
            current_memory: current_memory.unwrap_or(platform.memory),
            platform,
            disks: parse_drives(&disk_nodes, "disk"),
            has_seed: disk_nodes.iter().copied().any(is_seed),
            cds: index_cd_drives(parse_drives(&disk_nodes, "cdrom")),
            ports: parse_ports(root),
            devices: DomainDevices::read(root),
            sources: source_paths(&disk_nodes),
            obstacles: find_obstacles(root),
            derived_settings: parse_derived_settings(root),
            is_incoming: exists(root, "metadata/incoming"),
            boot_kinds: boot_nodes.iter().filter_map(|node| text(*node, "@dev")).collect(),
        })
    }

    /// Parses the XML of a running domain. libvirt lists there every flag that QEMU has added to the
    /// CPU, while `migratable_xml` has the CPU as it was requested.
    ///
    /// # Errors
    /// A document is not well-formed.
    pub fn parse_running(xml: &str, migratable_xml: &str) -> Result<Self> {
        let mut domain = Self::parse(xml)?;
        domain.platform.use_requested_values(parse(migratable_xml)?.root_element());
        Ok(domain)
    }

    /// Returns whether it has a disk's volume, in a drive or as a backing file.
    pub fn uses(&self, disk: &Disk) -> bool {
        self.sources.contains(&disk.source().name())
    }

    /// Returns the drive whose top layer is a disk's volume.
    pub fn drive_of(&self, disk: &Disk) -> Option<&Drive> {
        self.disks.iter().find(|drive| drive.path == disk.source().name())
    }

    /// Returns its boot order, with the names that the disks have in `spec`.
    pub fn boot(&self, spec: &VmSpec) -> Vec<String> {
        let mut devices = self.boot_devices(spec);
        devices.sort_by_key(|device| device.order);

        // libvirt has two ways to give a boot order. The first is a number on each device.
        let numbered = devices.iter().filter(|device| device.order.is_some());
        let mut names: Vec<String> = numbered.map(|device| device.name.clone()).collect();

        // The second is a list of kinds, each of which stands for the first device of that kind.
        for kind in &self.boot_kinds {
            if let Some(device) = devices.iter().find(|device| device.kind == kind)
                && !names.contains(&device.name)
            {
                names.push(device.name.clone());
            }
        }
        names
    }

    fn boot_devices(&self, spec: &VmSpec) -> Vec<BootDevice> {
        let mut devices = Vec::new();
        for disk in &self.disks {
            let name = disk_name(spec, disk);
            devices.push(BootDevice { name, kind: "hd", order: disk.boot_order });
        }
        for (index, cd) in &self.cds {
            devices.push(BootDevice { name: cd_name(*index), kind: "cdrom", order: cd.boot_order });
        }
        for port in &self.ports {
            let name = port.nic.name();
            devices.push(BootDevice { name, kind: "network", order: port.boot_order });
        }
        for (name, order) in self.devices.boot_orders() {
            devices.push(BootDevice { name, kind: "hostdev", order });
        }
        devices
    }

    /// Returns what would change if the domain were defined from `spec`.
    ///
    /// # Errors
    /// The spec has text that XML cannot hold.
    pub fn differences(&self, spec: &VmSpec) -> Result<Vec<PendingChange>> {
        let current = self.summary(spec);
        // The spec is rendered and parsed again, so that both sides are summarized alike. A summary
        // omits the cloud-init disk, whose path therefore does not matter.
        let seed_path = "";
        let next_domain = Self::parse(&domain_xml(spec, seed_path))?;
        let next = next_domain.summary(spec);

        let mut items: Vec<&HardwareItem> = current.keys().chain(next.keys()).collect();
        // `disk2` comes before `disk10`.
        items.sort_by_key(|item| {
            let name = item.as_str();
            (name.trim_end_matches(char::is_numeric), name.len(), name)
        });
        items.dedup();

        let mut changes = Vec::new();
        for item in items {
            if current.get(item) != next.get(item) {
                changes.push(PendingChange {
                    item: item.clone(),
                    current: current.get(item).cloned(),
                    next: next.get(item).cloned(),
                });
            }
        }
        Ok(changes)
    }

    /// Returns the names of the settings in this definition that `spec` cannot express, and would reset.
    ///
    /// # Errors
    /// The spec cannot be rendered.
    pub fn edited_derived_settings(&self, spec: &VmSpec) -> Result<Vec<&'static str>> {
        let seed_path = "";
        let rendered = Self::parse(&domain_xml(spec, seed_path))?;
        let pairs = self.derived_settings.iter().zip(&rendered.derived_settings);
        let edited = pairs.filter(|(actual, expected)| actual != expected);
        Ok(edited.map(|((name, _), _)| *name).collect())
    }

    /// Names each card that has no alias as `spec` does. Its position changes when another card is
    /// unplugged.
    #[must_use]
    pub fn with_card_names_of(mut self, spec: &VmSpec) -> Self {
        for port in self.ports.iter_mut().filter(|port| port.alias.is_none()) {
            if let Some(nic) = spec.nics.iter().find(|nic| nic.mac == port.nic.mac) {
                port.nic.index = nic.index;
            }
        }
        self
    }

    /// Returns a spec of the hardware that this running domain has now. It differs from `spec` if
    /// the user has made changes that take effect only at the next start.
    pub fn running_spec(&self, spec: &VmSpec) -> VmSpec {
        let mut disks = spec.disks.clone();
        for disk in &mut disks {
            disk.is_detached = !self.uses(disk);
            if let Some(drive) = self.drive_of(disk) {
                disk.is_direct |= drive.is_direct();
                drive.copy_to(disk);
                disk.set_cache(drive.cache());
            }
        }

        // The firmware cannot change while a VM runs.
        let configured = &spec.platform;
        let platform = Platform {
            firmware: configured.firmware,
            nvram: configured.nvram.clone(),
            loader: configured.loader.clone(),
            nvram_template: configured.nvram_template.clone(),
            ..self.platform.clone()
        };
        // libvirt lists a hot-plugged card last, and a migration must keep that order.
        let nics = self.ports.iter().map(|port| port.nic.clone()).collect();
        let mut running = VmSpec {
            platform,
            disks,
            nics,
            boot: self.boot(spec),
            cloud_init: spec.cloud_init.clone().filter(|_| self.has_seed),
            ..spec.clone()
        };
        running.devices.retain(|device| self.devices.declares(&device.name));
        self.copy_cd_drives(&mut running, |path| {
            spec.cd_images().find(|image| image.path() == path).cloned()
        });
        self.complete_from(&mut running, spec);
        // A migration cannot change the number of threads.
        if io_thread_count(&running) != usize::from(self.io_thread_count) {
            running.platform.settings.io_thread_count = Some(self.io_thread_count);
        }
        running
    }

    /// Gives `spec` this domain's CD drives, with the images that `find_image` has for their paths.
    /// A spec always has a first drive, which gets a free port if the domain lacks it.
    pub fn copy_cd_drives(&self, spec: &mut VmSpec, find_image: impl Fn(&str) -> Option<FileRef>) {
        spec.cd = None;
        spec.cd_port = None;
        spec.further_cds.clear();

        let mut has_first_drive = false;
        for (&index, drive) in &self.cds {
            let Some(port) = drive.port() else { continue };
            spec.set_cd_drive(CdDrive { index, image: find_image(&drive.path), port });
            has_first_drive |= index == 0;
        }
        let mut port = spec.platform.default_cd_port();
        // If the bus is full, the check of the spec reports the conflict.
        if !has_first_drive && let Ok(free) = spec.unused_port(&cd_name(0), &port.bus, port.port) {
            port.port = free;
            spec.set_cd_drive(CdDrive { index: 0, image: None, port });
        }
    }

    /// Completes a spec that was `derived` from this domain with what XML does not show of the VM's
    /// `configured` spec.
    pub fn complete_from(&self, derived: &mut VmSpec, configured: &VmSpec) {
        derived.platform.complete_from(&configured.platform);

        // With only port 0 in use, both kinds of SCSI controller have the same XML.
        let ports = self.disks.iter().chain(self.cds.values()).filter_map(Drive::port);
        let mut scsi_ports = ports.filter(|place| place.bus == DiskBus::Scsi);
        let settings = &mut derived.platform.settings;
        let controller = configured.platform.settings.scsi_controller;
        let is_same_model =
            emulated_scsi_model(controller) == emulated_scsi_model(settings.scsi_controller);
        let xml_shows_controller = if is_same_model {
            scsi_ports.any(|place| place.port > 0)
        } else {
            scsi_ports.next().is_some()
        };
        if !xml_shows_controller {
            settings.scsi_controller = controller;
        }

        // libvirt places the built-in devices of a VM of 0.3 alike on every host. Their addresses
        // would only keep it from the nodes of that version. They are taken out first, since they would
        // count as new hardware themselves.
        let controllers = std::mem::take(&mut settings.pci_controllers);
        let addresses = std::mem::take(&mut settings.pci_addresses);
        if configured.has_new_hardware() || derived.has_new_hardware() {
            derived.platform.settings.pci_controllers = controllers;
            derived.platform.settings.pci_addresses = addresses;
        }
    }

    /// Returns each item of the hardware as text, so that two domains can be compared.
    fn summary(&self, spec: &VmSpec) -> BTreeMap<HardwareItem, String> {
        let mut items = self.platform.summary(&spec.platform);
        items.insert(HardwareItem::Boot, self.boot(spec).join(","));
        for (&index, cd) in &self.cds {
            let mut parts = vec![cd.path.clone()];
            if index > 0 || cd.port() != Some(self.platform.default_cd_port()) {
                parts.push(cd.connection());
            }
            parts.retain(|part| !part.is_empty());
            if !parts.is_empty() {
                items.insert(cd_item(index), parts.join(","));
            }
        }
        for disk in &self.disks {
            let summary = disk.summary(spec.disk_with_source(&disk.path));
            items.insert(HardwareItem::Named(disk_name(spec, disk)), summary);
        }
        for Port { nic, .. } in &self.ports {
            let configured = spec.nics.iter().find(|other| other.index == nic.index);
            items.insert(HardwareItem::Named(nic.name()), nic.summary(configured));
        }
        items.extend(self.devices.summary());
        items
    }
}

/// Returns the item by which a pending change names the CD drive with this index.
pub fn cd_item(index: u8) -> HardwareItem {
    if index == 0 { HardwareItem::Cdrom } else { HardwareItem::Named(cd_name(index)) }
}

fn parse_derived_settings(root: Node<'_, '_>) -> [(&'static str, BTreeSet<String>); 4] {
    let vnc = ["listen@type", "@keymap", "@sharePolicy", "@powerControl", "@websocket"];
    let mut io_modes = BTreeSet::new();
    for disk in select(root, "devices/disk") {
        if let (Some(target), Some(mode)) = (value(disk, "target@dev"), value(disk, "driver@io")) {
            io_modes.insert(format!("{target} {mode}"));
        }
    }
    [
        ("VNC", list_values(root, "devices/graphics", Some("vnc"), &vnc)),
        ("USB controller", list_values(root, "devices/controller", Some("usb"), &["@model"])),
        ("timers", list_values(root, "clock/timer", None, &["@name", "@present", "@tickpolicy"])),
        ("I/O mode", io_modes),
    ]
}

/// Returns the `attributes` of each element at `path` that has any, and has the type `kind` if given.
fn list_values(
    root: Node<'_, '_>,
    path: &str,
    kind: Option<&str>,
    attributes: &[&str],
) -> BTreeSet<String> {
    let mut list = BTreeSet::new();
    for node in select(root, path) {
        let values: Vec<&str> = attributes.iter().filter_map(|name| value(node, name)).collect();
        if !values.is_empty() && (kind.is_none() || node.attribute("type") == kind) {
            list.insert(values.join(" "));
        }
    }
    list
}

/// Returns the CD drives by index. A drive whose alias has none gets the lowest free one.
fn index_cd_drives(mut drives: Vec<Drive>) -> BTreeMap<u8, Drive> {
    // Drives with an index go first, so that no other drive takes it.
    drives.sort_by_key(|drive| drive.cd_index.is_none());
    let mut indexed = BTreeMap::new();
    for drive in drives {
        let mut candidates = drive.cd_index.into_iter().chain(0..=u8::MAX);
        if let Some(index) = candidates.find(|index| !indexed.contains_key(index)) {
            indexed.insert(index, drive);
        }
    }
    indexed
}

/// Returns the name of a drive in `spec`, or its name in libvirt if the spec lacks the drive.
fn disk_name(spec: &VmSpec, drive: &Drive) -> String {
    match spec.disk_with_source(&drive.path) {
        Some(disk) => disk.name(),
        None => drive.target.clone(),
    }
}

/// Parses the `<disk>` elements of one kind of device, except the cloud-init disk.
fn parse_drives(nodes: &[Node<'_, '_>], device: &str) -> Vec<Drive> {
    let mut drives = Vec::new();
    for &node in nodes {
        if node.attribute("device") == Some(device) && !is_seed(node) {
            drives.push(Drive::parse(node));
        }
    }
    drives
}

fn is_seed(disk: Node<'_, '_>) -> bool {
    value(disk, "alias@name") == Some(SEED_ALIAS)
}

/// Returns the paths in the `<disk>` elements, including those of their nested backing files.
fn source_paths(disk_nodes: &[Node<'_, '_>]) -> BTreeSet<String> {
    disk_nodes.iter().flat_map(Node::descendants).filter_map(source).collect()
}

fn parse_ports(root: Node<'_, '_>) -> Vec<Port> {
    let interfaces = select(root, "devices/interface");
    let vlans = own_element(root, VLANS_NAMESPACE);
    let mut ports = Vec::new();
    for (position, node) in (0..=u8::MAX).zip(interfaces) {
        let mut nic = Nic::parse(node, position);
        if let Some(card) = vlans.and_then(|vlans| find(vlans, "card", "mac", &nic.mac)) {
            nic.tag = parse_at(card, "@tag");
        }
        ports.push(Port {
            nic,
            is_link_up: value(node, "link@state") != Some("down"),
            alias: text(node, "alias@name").filter(|alias| alias.starts_with("ua-")),
            tap: text(node, "target@dev"),
            boot_order: parse_at(node, "boot@order"),
        });
    }
    ports
}
