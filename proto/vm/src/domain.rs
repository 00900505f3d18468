//! Reads the XML that libvirt prints for a domain, to compare it with a spec or to adopt it.

use std::collections::{BTreeMap, BTreeSet};

use peerage_guest::vm::{ByteSize, Firmware, ImageFormat, OsType, PendingChange};
use roxmltree::Node;

use crate::Result;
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
    pub bus: String,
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

impl Domain {
    /// Parses the XML.
    ///
    /// # Errors
    /// It is not well-formed.
    pub fn parse(xml: &str) -> Result<Self> {
        let document = parse(xml)?;
        let root = document.root_element();
        let all = select(root, "devices/disk");
        let drives = |kind| {
            let found = all.iter().filter(move |it| it.attribute("device") == Some(kind));
            found.filter(|it| value(**it, "alias@name") != Some(SEED_ALIAS)).map(|it| drive(*it))
        };
        let ports = select(root, "devices/interface").into_iter().zip(0..=u8::MAX);
        Ok(Self {
            name: text(root, "name").unwrap_or_default(),
            title: text(root, "title"),
            description: text(root, "description"),
            platform: platform(root),
            disks: drives("disk").collect(),
            cd: drives("cdrom").next(),
            ports: ports.map(|(node, position)| port(node, position)).collect(),
            sources: all.iter().flat_map(Node::descendants).filter_map(source).collect(),
            obstacles: find_obstacles(root),
            is_incoming: !select(root, "metadata/incoming").is_empty(),
            boot_kinds: select(root, "os/boot").iter().filter_map(|it| text(*it, "@dev")).collect(),
        })
    }

    /// Returns its boot order, with the names that the disks have in `spec`.
    pub fn boot(&self, spec: &VmSpec) -> Vec<String> {
        let disks = self.disks.iter().map(|it| (it.boot_order, "hd", disk_name(spec, it)));
        let cd = self.cd.iter().map(|it| (it.boot_order, "cdrom", CDROM.to_owned()));
        let nics = self.ports.iter().map(|it| (it.boot_order, "network", it.nic.name()));
        let mut devices = Vec::from_iter(disks.chain(cd).chain(nics));
        devices.sort_by_key(|(order, ..)| *order);
        let by_kind =
            self.boot_kinds.iter().filter_map(|kind| devices.iter().find(|it| it.1 == kind));
        devices.iter().filter(|it| it.0.is_some()).chain(by_kind).map(|it| it.2.clone()).collect()
    }

    /// Returns what would change if the domain were defined from `spec`.
    ///
    /// # Errors
    /// The spec has text that XML cannot hold.
    pub fn differences(&self, spec: &VmSpec) -> Result<Vec<PendingChange>> {
        let current = self.summary(spec);
        let next = Self::parse(&domain_xml(spec, ""))?.summary(spec);
        let items = BTreeSet::from_iter(current.keys().chain(next.keys()));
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
        let cpu = if spec.platform.cpu == "host-model" { spec.platform.cpu.clone() } else { cpu };
        let disk =
            |it: &Disk| Disk { is_detached: !self.sources.contains(&it.path()), ..it.clone() };
        VmSpec {
            platform: Platform { memory, cores, cpu, ..spec.platform.clone() },
            disks: spec.disks.iter().map(disk).collect(),
            nics: self.ports.iter().map(|it| it.nic.clone()).collect(),
            cd: spec.cd.clone().filter(|it| self.sources.contains(&it.path())),
            boot: self.boot(spec),
            ..spec.clone()
        }
    }

    fn summary(&self, spec: &VmSpec) -> BTreeMap<String, String> {
        let platform = &self.platform;
        let items = [
            ("memory", Some(platform.memory.aligned().to_string())),
            ("cores", Some(platform.cores.to_string())),
            // libvirt replaces host-model with a model when the domain starts.
            ("cpu", Some(platform.cpu.clone()).filter(|_| spec.platform.cpu != "host-model")),
            ("machine", Some(platform.machine.clone())),
            ("kvm", Some(platform.kvm.to_string())),
            ("uefi", Some((platform.firmware != Firmware::Bios).to_string())),
            ("tpm", Some(platform.tpm.to_string())),
            ("localtime", Some((platform.os == OsType::Windows).to_string())),
            ("boot", Some(self.boot(spec).join(","))),
            (CDROM, self.cd.as_ref().map(|it| it.path.clone()).filter(|it| !it.is_empty())),
        ];
        let disks = self
            .disks
            .iter()
            .map(|it| (disk_name(spec, it), format!("{},bus={}", it.path, it.bus)));
        let nics = self.ports.iter().map(|Port { nic, .. }| {
            let tag = nic.tag.map(|it| format!(",tag={it}")).unwrap_or_default();
            let mtu = nic.mtu.map(|it| format!(",mtu={it}")).unwrap_or_default();
            (nic.name(), format!("{}{tag}{mtu},{}={}", nic.network, nic.model, nic.mac))
        });
        let items = items.into_iter().filter_map(|(item, value)| Some((item.to_owned(), value?)));
        items.chain(disks).chain(nics).collect()
    }
}

fn disk_name(spec: &VmSpec, drive: &Drive) -> String {
    spec.disk_at(&drive.path).map_or_else(|| drive.target.clone(), |disk| disk.name())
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

fn platform(root: Node<'_, '_>) -> Platform {
    let is = |path, wanted| value(root, path) == Some(wanted);
    let flash = |path| {
        let node = *select(root, path).first()?;
        Some(FirmwareFile { path: text(node, "")?, format: text(node, "@format") })
    };
    let loader = flash("os/loader");
    // Without a choice, libvirt selects a firmware with Secure Boot.
    let is_secure = is("os/loader@secure", "yes")
        || (loader.is_none() && !is("os/firmware/feature@enabled", "no"));
    let firmware = match (is("os@firmware", "efi") || loader.is_some(), is_secure) {
        (false, _) => Firmware::Bios,
        (true, false) => Firmware::Uefi,
        (true, true) => Firmware::UefiSecure,
    };
    let cpu = match value(root, "cpu@mode") {
        Some("host-passthrough") => "host",
        Some("host-model") => "host-model",
        _ => value(root, "cpu/model").unwrap_or("qemu64"),
    };
    Platform {
        memory: ByteSize(number(root, "memory").unwrap_or(0u64).saturating_mul(1024)),
        cores: number(root, "vcpu").unwrap_or(1),
        cpu: cpu.to_owned(),
        machine: text(root, "os/type@machine").unwrap_or_default(),
        kvm: is("@type", "kvm"),
        os: if is("clock@offset", "localtime") { OsType::Windows } else { OsType::Linux },
        firmware,
        nvram: flash("os/nvram"),
        loader,
        nvram_template: text(root, "os/nvram@template"),
        tpm: !select(root, "devices/tpm").is_empty(),
    }
}

fn drive(node: Node<'_, '_>) -> Drive {
    let is_qcow2 = value(node, "driver@type") == Some("qcow2");
    Drive {
        path: source(node).unwrap_or_default(),
        format: if is_qcow2 { ImageFormat::Qcow2 } else { ImageFormat::Raw },
        target: text(node, "target@dev").unwrap_or_default(),
        bus: text(node, "target@bus").unwrap_or_default(),
        address: pci_address(node),
        boot_order: number(node, "boot@order"),
    }
}

fn port(node: Node<'_, '_>, position: u8) -> Port {
    let alias = value(node, "alias@name").and_then(|it| it.strip_prefix("ua-net")).unwrap_or("");
    let (index, tag) = alias.split_once(VLAN_MARK).unwrap_or((alias, ""));
    let network = text(node, "source@network");
    let nic = Nic {
        index: index.parse().unwrap_or(position),
        is_libvirt_network: network.is_some(),
        network: network.or_else(|| text(node, "source@bridge")).unwrap_or_default(),
        tag: tag.parse().ok(),
        mac: text(node, "mac@address").unwrap_or_default(),
        mtu: number(node, "mtu@size"),
        model: text(node, "model@type").unwrap_or_default(),
        address: pci_address(node),
    };
    Port { nic, tap: text(node, "target@dev"), boot_order: number(node, "boot@order") }
}

fn pci_address(node: Node<'_, '_>) -> Option<PciAddress> {
    let part = |path| u8::from_str_radix(value(node, path)?.strip_prefix("0x")?, 16).ok();
    Some([part("address@bus")?, part("address@slot")?, part("address@function")?])
}
