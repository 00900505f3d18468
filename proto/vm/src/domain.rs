//! Reads the XML that libvirt prints for a domain, to compare it with a spec or to adopt it.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{ByteSize, Firmware, ImageFormat, OsType, PendingChange};
use roxmltree::Node;

use crate::Result;
use crate::models::{CpuModel, DiskBus};
use crate::obstacles::find_obstacles;
use crate::render::{SEED_ALIAS, VLAN_MARK, domain_xml};
use crate::spec::{CDROM, Disk, FirmwareFile, Nic, PciAddress, Platform, VmSpec};
use crate::xml::{parse, select, value};

/// The definition of a domain, or its state while it runs.
#[derive(Debug, Clone)]
pub struct Domain {
    /// Its name.
    pub name: String,
    /// Its title.
    pub title: Option<String>,
    /// Its description.
    pub description: Option<String>,
    /// Its memory, processor and firmware.
    pub platform: Platform,
    /// Its disks, without that of cloud-init.
    pub disks: Vec<Drive>,
    /// Its first CD drive.
    pub cd: Option<Drive>,
    /// Its network cards.
    pub ports: Vec<Port>,
    /// The paths of all disks, media and backing files.
    pub sources: BTreeSet<String>,
    /// The elements that a spec cannot express, as tags.
    pub obstacles: Vec<String>,
    /// Whether it was started to receive a migration.
    pub is_incoming: bool,
    /// The kinds of device in `<os><boot>`.
    boot_kinds: Vec<String>,
}

/// A disk or a CD drive.
#[derive(Debug, Clone)]
pub struct Drive {
    /// Its file or device. Empty if it has none.
    pub path: String,
    /// Its format.
    pub format: ImageFormat,
    /// Its name in libvirt, such as `vda`.
    pub target: String,
    /// Its bus.
    pub bus: DiskBus,
    /// The address of a VirtIO disk.
    pub address: Option<PciAddress>,
    /// Its place in the boot order.
    pub boot_order: Option<u32>,
}

/// A network card with its port on the host.
#[derive(Debug, Clone)]
pub struct Port {
    /// The card.
    pub nic: Nic,
    /// The tap device, while the domain runs.
    pub tap: Option<String>,
    boot_order: Option<u32>,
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
        let ports = select(root, "devices/interface").into_iter().zip(0..=u8::MAX);
        Ok(Self {
            name: text(root, "name").unwrap_or_default(),
            title: text(root, "title"),
            description: text(root, "description"),
            platform: parse_platform(root),
            disks: parse_drives(&disk_nodes, "disk"),
            cd: parse_drives(&disk_nodes, "cdrom").into_iter().next(),
            ports: ports.map(|(node, position)| parse_port(node, position)).collect(),
            sources: disk_nodes.iter().flat_map(Node::descendants).filter_map(source).collect(),
            obstacles: find_obstacles(root),
            is_incoming: !select(root, "metadata/incoming").is_empty(),
            boot_kinds: boot_nodes.iter().filter_map(|node| text(*node, "@dev")).collect(),
        })
    }

    /// Returns whether it has a disk's volume, in a drive or as a backing file.
    pub fn uses(&self, disk: &Disk) -> bool {
        self.sources.contains(&disk.source().name())
    }

    /// Returns its boot order, with the names that the disks have in `spec`.
    pub fn boot(&self, spec: &VmSpec) -> Vec<String> {
        let mut devices = Vec::new();
        for disk in &self.disks {
            devices.push(BootDevice {
                name: disk_name(spec, disk),
                kind: "hd",
                order: disk.boot_order,
            });
        }
        if let Some(cd) = &self.cd {
            devices.push(BootDevice {
                name: CDROM.to_owned(),
                kind: "cdrom",
                order: cd.boot_order,
            });
        }
        for port in &self.ports {
            devices.push(BootDevice {
                name: port.nic.name(),
                kind: "network",
                order: port.boot_order,
            });
        }
        devices.sort_by_key(|device| device.order);

        // The order is given by a number on each device, or by a list of kinds. A kind stands for
        // the first device of that kind.
        let numbered = devices.iter().filter(|device| device.order.is_some());
        let mut names: Vec<String> = numbered.map(|device| device.name.clone()).collect();
        for kind in &self.boot_kinds {
            if let Some(device) = devices.iter().find(|device| device.kind == kind) {
                names.push(device.name.clone());
            }
        }
        names
    }

    /// Returns what would change if the domain were defined from `spec`.
    ///
    /// # Errors
    /// The spec has text that XML cannot hold.
    pub fn differences(&self, spec: &VmSpec) -> Result<Vec<PendingChange>> {
        let current = self.summary(spec);
        let next = Self::parse(&domain_xml(spec, ""))?.summary(spec);
        let items: BTreeSet<&String> = current.keys().chain(next.keys()).collect();
        let changes = items.into_iter().map(|item| PendingChange {
            item: item.clone(),
            current: current.get(item).cloned(),
            next: next.get(item).cloned(),
        });
        Ok(changes.filter(|change| change.current != change.next).collect())
    }

    /// Returns the spec of this running domain, which is `spec` without its pending changes.
    pub fn running_spec(&self, spec: &VmSpec) -> VmSpec {
        let Platform { memory, cores, cpu, .. } = self.platform.clone();
        // libvirt has replaced host-model with a model and a list of features.
        let cpu =
            if spec.platform.cpu == CpuModel::HostModel { spec.platform.cpu.clone() } else { cpu };
        let mut disks = spec.disks.clone();
        for disk in &mut disks {
            disk.is_detached = !self.uses(disk);
        }
        let cd = match &spec.cd {
            Some(image) if self.sources.contains(&image.path()) => Some(image.clone()),
            _ => None,
        };
        VmSpec {
            platform: Platform { memory, cores, cpu, ..spec.platform.clone() },
            disks,
            nics: self.ports.iter().map(|port| port.nic.clone()).collect(),
            cd,
            boot: self.boot(spec),
            ..spec.clone()
        }
    }

    /// Returns each item of the hardware as text, so that two domains can be compared.
    fn summary(&self, spec: &VmSpec) -> BTreeMap<String, String> {
        let platform = &self.platform;
        let mut items = BTreeMap::from([
            ("memory".to_owned(), platform.memory.aligned().to_string()),
            ("cores".to_owned(), platform.cores.to_string()),
            ("machine".to_owned(), platform.machine.clone()),
            ("kvm".to_owned(), platform.kvm.to_string()),
            ("uefi".to_owned(), (platform.firmware != Firmware::Bios).to_string()),
            ("tpm".to_owned(), platform.tpm.to_string()),
            ("localtime".to_owned(), (platform.os == OsType::Windows).to_string()),
            ("boot".to_owned(), self.boot(spec).join(",")),
        ]);
        // libvirt replaces host-model with a model when the domain starts.
        if spec.platform.cpu != CpuModel::HostModel {
            items.insert("cpu".to_owned(), platform.cpu.to_string());
        }

        if let Some(cd) = &self.cd
            && !cd.path.is_empty()
        {
            items.insert(CDROM.to_owned(), cd.path.clone());
        }
        for disk in &self.disks {
            items.insert(disk_name(spec, disk), format!("{},bus={}", disk.path, disk.bus));
        }
        for port in &self.ports {
            items.insert(port.nic.name(), nic_summary(&port.nic));
        }
        items
    }
}

fn nic_summary(nic: &Nic) -> String {
    let tag = nic.tag.map(|tag| format!(",tag={tag}")).unwrap_or_default();
    let mtu = nic.mtu.map(|mtu| format!(",mtu={mtu}")).unwrap_or_default();
    format!("{}{tag}{mtu},{}={}", nic.network, nic.model, nic.mac)
}

/// Returns the name of a drive in `spec`, or its name in libvirt if the spec lacks the drive.
fn disk_name(spec: &VmSpec, drive: &Drive) -> String {
    match spec.disk_with_source(&drive.path) {
        Some(disk) => disk.name(),
        None => drive.target.clone(),
    }
}

fn text(node: Node<'_, '_>, path: &str) -> Option<String> {
    value(node, path).map(str::to_owned)
}

fn number<T: std::str::FromStr>(node: Node<'_, '_>, path: &str) -> Option<T> {
    value(node, path)?.parse().ok()
}

fn source(node: Node<'_, '_>) -> Option<String> {
    text(node, "source@file").or_else(|| text(node, "source@dev"))
}

fn parse_platform(root: Node<'_, '_>) -> Platform {
    let has_value = |path, expected| value(root, path) == Some(expected);

    let loader = parse_firmware_file(root, "os/loader");
    let is_uefi = has_value("os@firmware", "efi") || loader.is_some();
    // Without a choice, libvirt selects a firmware with Secure Boot.
    let is_secure = has_value("os/loader@secure", "yes")
        || (loader.is_none() && !has_value("os/firmware/feature@enabled", "no"));
    let firmware = if !is_uefi {
        Firmware::Bios
    } else if is_secure {
        Firmware::UefiSecure
    } else {
        Firmware::Uefi
    };

    let memory_kib: u64 = number(root, "memory").unwrap_or(0);
    let cpu = match value(root, "cpu@mode") {
        Some("host-passthrough") => CpuModel::Host,
        Some("host-model") => CpuModel::HostModel,
        _ => value(root, "cpu/model").unwrap_or("qemu64").into(),
    };
    Platform {
        memory: ByteSize(memory_kib.saturating_mul(1024)),
        cores: number(root, "vcpu").unwrap_or(1),
        cpu,
        machine: text(root, "os/type@machine").unwrap_or_default(),
        kvm: has_value("@type", "kvm"),
        os: if has_value("clock@offset", "localtime") { OsType::Windows } else { OsType::Linux },
        firmware,
        nvram: parse_firmware_file(root, "os/nvram"),
        loader,
        nvram_template: text(root, "os/nvram@template"),
        tpm: !select(root, "devices/tpm").is_empty(),
    }
}

fn parse_firmware_file(root: Node<'_, '_>, path: &str) -> Option<FirmwareFile> {
    let node = *select(root, path).first()?;
    Some(FirmwareFile { path: text(node, "")?, format: text(node, "@format") })
}

/// Parses the `<disk>` elements of one kind of device, except the cloud-init disk.
fn parse_drives(nodes: &[Node<'_, '_>], device: &str) -> Vec<Drive> {
    let mut drives = Vec::new();
    for &node in nodes {
        let is_seed = value(node, "alias@name") == Some(SEED_ALIAS);
        if node.attribute("device") == Some(device) && !is_seed {
            drives.push(parse_drive(node));
        }
    }
    drives
}

fn parse_drive(node: Node<'_, '_>) -> Drive {
    let is_qcow2 = value(node, "driver@type") == Some("qcow2");
    Drive {
        path: source(node).unwrap_or_default(),
        format: if is_qcow2 { ImageFormat::Qcow2 } else { ImageFormat::Raw },
        target: text(node, "target@dev").unwrap_or_default(),
        bus: value(node, "target@bus").unwrap_or_default().into(),
        address: parse_pci_address(node),
        boot_order: number(node, "boot@order"),
    }
}

/// Parses an `<interface>`. An alias such as `ua-net1-vlan20` gives the index and the VLAN of the
/// card. A card without such an alias gets `position` as its index.
fn parse_port(node: Node<'_, '_>, position: u8) -> Port {
    let alias = value(node, "alias@name").unwrap_or_default();
    let suffix = alias.strip_prefix("ua-net").unwrap_or_default();
    let (index, tag) = suffix.split_once(VLAN_MARK).unwrap_or((suffix, ""));
    let network = text(node, "source@network");
    let nic = Nic {
        index: index.parse().unwrap_or(position),
        is_libvirt_network: network.is_some(),
        network: network.or_else(|| text(node, "source@bridge")).unwrap_or_default(),
        tag: tag.parse().ok(),
        mac: text(node, "mac@address").unwrap_or_default(),
        mtu: number(node, "mtu@size"),
        model: value(node, "model@type").unwrap_or_default().into(),
        address: parse_pci_address(node),
    };
    Port { nic, tap: text(node, "target@dev"), boot_order: number(node, "boot@order") }
}

fn parse_pci_address(node: Node<'_, '_>) -> Option<PciAddress> {
    let hex_byte = |path| {
        let digits = value(node, path)?.strip_prefix("0x")?;
        u8::from_str_radix(digits, 16).ok()
    };
    Some([hex_byte("address@bus")?, hex_byte("address@slot")?, hex_byte("address@function")?])
}
