//! Creates and checks a [`Disk`], which is peerage's stored description of a disk, and parses a
//! [`Drive`], which is a disk or a CD drive as it appears in libvirt's XML.

use peerage_guest::vm::hardware::{CacheMode, PciLocation, ScsiController};
use peerage_guest::vm::{ImageFormat, OsType};
use roxmltree::Node;

use crate::models::{DiskBus, DriveAddress, EMULATED_SCSI};
use crate::rbd;
use crate::render::{CD_ALIAS_PREFIX, medium_xml};
use crate::settings::DiskSettings;
use crate::spec::{Chain, Disk, DrivePort, FileRef, PciAddress, VmSpec};
use crate::xml::{find, parse_at, parse_pci_address, text, value};

/// The state of a block copy, in which QEMU mirrors a disk to another volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mirror {
    /// It is copying, or ending.
    Busy,
    /// It has copied everything, and follows the guest's writes.
    Ready,
}

/// A disk or a CD drive.
#[derive(Debug, Clone)]
pub struct Drive {
    /// Its file or device. Empty if it has none.
    pub path: String,
    /// The storage pool of libvirt by which the XML names it, if any.
    pub pool: Option<String>,
    /// Its format.
    pub format: ImageFormat,
    /// The state of its block copy, if it has one.
    pub mirror: Option<Mirror>,
    /// The path and the format of each backing file that the XML lists, from the top down.
    pub bases: Vec<(String, ImageFormat)>,
    /// Its name in libvirt, such as `vda`.
    pub target: String,
    /// Its bus.
    pub bus: DiskBus,
    /// The address of a VirtIO disk.
    pub address: Option<PciAddress>,
    /// Its place in the boot order.
    pub boot_order: Option<u32>,
    /// The index of a CD drive in a spec.
    pub cd_index: Option<u8>,
    /// Its port and its other settings, as far as the XML states them.
    settings: DiskSettings,
    /// Its address on a bus that has ports.
    drive_address: Option<DriveAddress>,
    /// The model of the domain's SCSI controller, unless that is VirtIO.
    emulated_scsi: Option<ScsiController>,
}

impl Disk {
    /// Returns a new disk for `vm`, with its data in `chain`. The caller assigns its `instance`
    /// number, and its port or PCI address.
    pub(crate) fn new(vm: &VmSpec, index: u8, chain: Chain) -> Self {
        let bus = match vm.disks.first() {
            // The guest has a driver for the bus of its first disk.
            Some(first_disk) => first_disk.bus.clone(),
            None if vm.platform.os == OsType::Windows => DiskBus::Sata,
            None => DiskBus::Virtio,
        };
        Self {
            index,
            instance: None,
            chain,
            bus,
            address: None,
            is_direct: true,
            is_detached: false,
            settings: DiskSettings::default(),
        }
    }

    /// Returns whether the disk's bus is supported. A restore and a migration check this, because
    /// they get the disk from outside, where it could have been forged.
    pub(crate) fn has_valid_settings(&self) -> bool {
        self.bus.is_supported()
    }

    /// Returns the port that follows from its index. Port 0 of SATA is the CD drive's.
    pub(crate) fn default_port(&self) -> u8 {
        if self.bus == DiskBus::Sata { self.index.saturating_add(1) } else { self.index }
    }

    /// Returns its port, unless it is a VirtIO disk.
    pub(crate) fn port(&self) -> Option<DrivePort> {
        let port = self.settings.port.unwrap_or(self.default_port());
        self.bus.has_ports().then(|| DrivePort { bus: self.bus.clone(), port })
    }

    /// Stores the port, unless it is the default for this disk.
    pub(crate) fn set_port(&mut self, port: Option<u8>) {
        self.settings.port = port.filter(|port| *port != self.default_port());
    }

    /// Returns the cache mode in effect. Direct I/O gives way where the storage does not allow it.
    pub fn cache(&self) -> CacheMode {
        match self.settings.cache.unwrap_or(CacheMode::None) {
            CacheMode::None if !self.is_direct => CacheMode::Writeback,
            CacheMode::Directsync if !self.is_direct => CacheMode::Writethrough,
            mode => mode,
        }
    }

    /// Sets the cache mode, unless it is the one that the disk has by default.
    pub(crate) fn set_cache(&mut self, mode: CacheMode) {
        // This is cleared first, so that `cache()` returns the default.
        self.settings.cache = None;
        if mode != CacheMode::None && mode != self.cache() {
            self.settings.cache = Some(mode);
        }
    }
}

impl Drive {
    /// Reads a `<disk>`.
    pub(crate) fn parse(node: Node<'_, '_>) -> Self {
        let is_qcow2 = value(node, "driver@type") == Some("qcow2");
        let bus: DiskBus = value(node, "target@bus").unwrap_or_default().into();
        let target = text(node, "target@dev").unwrap_or_default();
        let address = parse_drive_address(node);
        let port = match &address {
            Some(address) => bus.port_at(address),
            None => port_of_target(&target).filter(|_| bus.has_ports()),
        };
        let alias = value(node, "alias@name").unwrap_or_default();

        Self {
            path: source(node).unwrap_or_default(),
            pool: text(node, "source@pool"),
            format: if is_qcow2 { ImageFormat::Qcow2 } else { ImageFormat::Raw },
            bases: node.descendants().filter_map(parse_base).collect(),
            target,
            bus,
            address: parse_pci_address(node),
            boot_order: parse_at(node, "boot@order"),
            cd_index: alias.strip_prefix(CD_ALIAS_PREFIX).and_then(|index| index.parse().ok()),
            settings: DiskSettings {
                port,
                serial: text(node, "serial"),
                cache: parse_at(node, "driver@cache"),
                discard: value(node, "driver@discard") == Some("unmap"),
                ssd: value(node, "target@rotation_rate") == Some("1"),
                backup: true,
            },
            mirror: find(node, "mirror", "job", "copy").map(parse_mirror),
            drive_address: address,
            emulated_scsi: node.parent().and_then(parse_emulated_scsi),
        }
    }

    /// Returns the XML that puts `file` into this CD drive of a running VM, or empties it.
    pub fn medium_xml(&self, file: Option<&FileRef>) -> String {
        medium_xml(file, &self.target, &self.bus, self.boot_order, self.drive_address.as_ref())
    }

    /// Returns its port, if it is on a bus that has ports.
    pub fn port(&self) -> Option<DrivePort> {
        Some(DrivePort { bus: self.bus.clone(), port: self.settings.port? })
    }

    /// Returns the cache mode in effect.
    pub(crate) fn cache(&self) -> CacheMode {
        self.settings.cache.unwrap_or(CacheMode::Writeback)
    }

    /// Returns whether it bypasses the host's page cache.
    pub fn is_direct(&self) -> bool {
        matches!(self.cache(), CacheMode::None | CacheMode::Directsync)
    }

    /// Returns where it is connected, as text.
    pub(crate) fn connection(&self) -> String {
        let mut text = format!("bus={}", self.bus);
        if let Some(port) = self.settings.port {
            text += &format!(",port={port}");
        }
        let controller = self.drive_address.as_ref().map_or(0, |address| address.controller);
        if self.bus == DiskBus::Scsi && controller != 0 {
            text += &format!(",controller={controller}");
        }
        if let Some(model) = self.emulated_scsi.filter(|_| self.bus == DiskBus::Scsi) {
            text += &format!(",controller={model}");
        }
        text
    }

    /// Returns a disk's settings as text. Comparing the text for libvirt's domain with that for the
    /// spec reveals pending changes, and edits with virsh. libvirt chooses the address of a disk
    /// whose `configured` description has none.
    pub(crate) fn summary(&self, configured: Option<&Disk>) -> String {
        let mut parts = vec![self.path.clone(), self.connection()];
        if let Some(address) = self.address
            && configured.is_some_and(|disk| disk.address.is_some())
        {
            parts.push(format!("address={}", PciLocation(address)));
        }
        parts.extend(self.settings.serial.iter().map(|serial| format!("serial={serial}")));
        if self.cache() != CacheMode::None {
            parts.push(format!("cache={}", self.cache()));
        }
        if !self.settings.discard {
            parts.push("discard=false".to_owned());
        }
        if self.settings.ssd {
            parts.push("ssd=true".to_owned());
        }
        parts.join(",")
    }

    /// Gives a disk this drive's place and settings. Without a cache mode, it gets the default.
    pub(crate) fn copy_to(&self, disk: &mut Disk) {
        disk.bus = self.bus.clone();
        disk.address = self.address;
        disk.settings = DiskSettings { backup: disk.settings.backup, ..self.settings.clone() };
        disk.set_port(self.settings.port);
        disk.set_cache(self.settings.cache.unwrap_or(CacheMode::None));
    }

    /// Returns the disk for the spec when peerage adopts a VM that was defined outside it.
    pub fn to_disk(&self, index: u8, chain: Chain, is_direct: bool) -> Disk {
        let mut disk = Disk {
            index,
            instance: None,
            chain,
            bus: self.bus.clone(),
            address: None,
            is_direct,
            is_detached: false,
            settings: DiskSettings::default(),
        };
        self.copy_to(&mut disk);
        disk
    }
}

/// Reads the model of the SCSI controller in `<devices>`, unless that is VirtIO.
pub(crate) fn parse_emulated_scsi(devices: Node<'_, '_>) -> Option<ScsiController> {
    let model = find(devices, "controller", "type", "scsi")?.attribute("model")?;
    EMULATED_SCSI.iter().find(|(_, name)| *name == model).map(|(controller, _)| *controller)
}

fn parse_mirror(node: Node<'_, '_>) -> Mirror {
    if node.attribute("ready") == Some("yes") { Mirror::Ready } else { Mirror::Busy }
}

fn parse_base(node: Node<'_, '_>) -> Option<(String, ImageFormat)> {
    if !node.has_tag_name("backingStore") {
        return None;
    }
    let format = match value(node, "format@type")? {
        "qcow2" => ImageFormat::Qcow2,
        "raw" => ImageFormat::Raw,
        _ => return None,
    };
    Some((source(node)?, format))
}

fn parse_drive_address(node: Node<'_, '_>) -> Option<DriveAddress> {
    if value(node, "address@type") != Some("drive") {
        return None;
    }
    Some(DriveAddress {
        controller: parse_at(node, "address@controller").unwrap_or(0),
        channel: parse_at(node, "address@bus").unwrap_or(0),
        target: parse_at(node, "address@target").unwrap_or(0),
        unit: parse_at(node, "address@unit").unwrap_or(0),
    })
}

/// Returns the port that libvirt gives to a drive without an address: 0 for `sda`, and so on.
fn port_of_target(target: &str) -> Option<u8> {
    match target.as_bytes() {
        [_, b'd', letter] => letter.checked_sub(b'a'),
        _ => None,
    }
}

/// Returns the file, the device or peerage's RBD image of a `<disk>` or a `<backingStore>`.
pub(crate) fn source(node: Node<'_, '_>) -> Option<String> {
    text(node, "source@file")
        .or_else(|| text(node, "source@dev"))
        .or_else(|| rbd::parse_source(node))
}
