//! Builds libvirt's XML for a VM from its spec, which is peerage's stored description of the VM.
//! libvirt's `formatdomain.rst` documents the elements.
//!
//! The *hook* is peerage's program that libvirt runs when a VM starts. The *seed* is the small disk
//! from which cloud-init reads its settings.

use peerage_guest::vm::{Firmware, OsType};

use crate::models::{CpuModel, DiskBus};
use crate::spec::{CDROM, Disk, FileRef, FirmwareFile, Nic, PciAddress, Platform, VmSpec};
use crate::storage::DiskSource;
use crate::xml::{Element, element};

/// The alias of the cloud-init disk.
pub(crate) const SEED_ALIAS: &str = "ua-cloud-init";

/// Precedes the VLAN tag in the alias of a network card, as in `ua-net1-vlan20`. The hook applies
/// the tag, because libvirt before 11.0 cannot tag the port of a Linux bridge.
pub(crate) const VLAN_MARK: &str = "-vlan";

/// The address of the cloud-init disk. It comes after every other disk, so that adding a disk
/// renames none. The seed is a VirtIO disk and not a CD, because Debian's cloud kernel has no SATA
/// driver.
const SEED_ADDRESS: PciAddress = [0, 0x1c, 0];

/// The devices that every VM has. VNC listens on no port, because libvirt hands each console a file
/// descriptor. The tablet has a fixed USB address, because libvirt does not assign one to a VM that
/// arrives by migration.
const COMMON_DEVICES: &str = "<controller type='usb' model='qemu-xhci'/><serial type='pty'/>\
    <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>\
    <input type='tablet' bus='usb'><address type='usb' bus='0' port='1'/></input>\
    <graphics type='vnc'><listen type='none'/></graphics>\
    <video><model type='vga'/></video><memballoon model='virtio'/>\
    <rng model='virtio'><backend model='random'>/dev/urandom</backend></rng>";

const TIMERS: &str = "<timer name='rtc' tickpolicy='catchup'/>\
    <timer name='pit' tickpolicy='delay'/>\
    <timer name='hpet' present='no'/>";

const HYPER_V: &str = "<hyperv><relaxed state='on'/><vapic state='on'/>\
    <spinlocks state='on' retries='8191'/></hyperv>";

/// Returns the definition of a VM, whose cloud-init disk is at `seed_path`.
pub fn domain_xml(spec: &VmSpec, seed_path: &str) -> String {
    const TEMPLATE: &str = "<metadata><peerage:template xmlns:peerage='urn:peerage'/></metadata>";
    domain_element(spec, seed_path).markup_if(spec.template, TEMPLATE).to_string()
}

/// Returns the XML with which the target of a migration starts the VM. Its metadata tells the hook
/// that this is not an ordinary start.
pub fn incoming_xml(spec: &VmSpec, seed_path: &str) -> String {
    const INCOMING: &str = "<metadata><peerage:incoming xmlns:peerage='urn:peerage'/></metadata>";
    domain_element(spec, seed_path).markup(INCOMING).to_string()
}

fn domain_element(spec: &VmSpec, seed_path: &str) -> Element {
    let platform = &spec.platform;
    let is_windows = platform.os == OsType::Windows;
    let has_hyper_v = is_windows && platform.kvm;
    let has_smm = platform.firmware != Firmware::Bios && platform.machine.contains("q35");
    let features = element("features")
        .markup("<acpi/><apic/><vmport state='off'/>")
        .markup_if(has_hyper_v, HYPER_V)
        .markup_if(has_smm, "<smm state='on'/>");
    let clock = element("clock")
        .set("offset", if is_windows { "localtime" } else { "utc" })
        .markup(TIMERS)
        .markup_if(has_hyper_v, "<timer name='hypervclock' present='yes'/>");

    element("domain")
        .set("type", if platform.kvm { "kvm" } else { "qemu" })
        .child(element("name").text(&spec.name))
        .child(element("uuid").text(&spec.id))
        .children(spec.title.as_ref().map(|text| element("title").text(text)))
        .children(spec.description.as_ref().map(|text| element("description").text(text)))
        .child(element("memory").set("unit", "KiB").text(platform.memory.0 / 1024))
        .child(element("vcpu").text(platform.cores))
        .children([os_element(platform), features, cpu_element(platform), clock])
        .markup("<pm><suspend-to-mem enabled='no'/><suspend-to-disk enabled='no'/></pm>")
        .child(devices_element(spec, seed_path))
}

fn devices_element(spec: &VmSpec, seed_path: &str) -> Element {
    const SCSI_CONTROLLER: &str = "<controller type='scsi' model='virtio-scsi'/>";
    const TPM: &str = "<tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>";

    let mut devices = Vec::new();
    for disk in spec.attached_disks() {
        devices.push(hard_disk(disk).children(boot_order(spec, &disk.name())));
    }
    if spec.cloud_init.is_some() {
        devices.push(seed_disk(seed_path));
    }
    let cd = if spec.platform.machine.contains("q35") {
        cd_drive(spec.cd.as_ref(), "sda", "sata")
    } else {
        cd_drive(spec.cd.as_ref(), "hdc", "ide")
    };
    devices.push(cd.children(boot_order(spec, CDROM)));
    for nic in &spec.nics {
        devices.push(interface(nic).children(boot_order(spec, &nic.name())));
    }

    let has_scsi = spec.attached_disks().any(|disk| disk.bus == DiskBus::Scsi);
    element("devices")
        .children(devices)
        .markup_if(has_scsi, SCSI_CONTROLLER)
        .markup_if(spec.platform.tpm, TPM)
        .markup(COMMON_DEVICES)
}

/// Returns the XML that changes the medium in the drive of a running VM.
pub fn medium_xml(
    file: Option<&FileRef>,
    target: &str,
    bus: &DiskBus,
    order: Option<u32>,
) -> String {
    cd_drive(file, target, bus.as_str())
        .children(order.map(|order| element("boot").set("order", order)))
        .to_string()
}

fn os_element(platform: &Platform) -> Element {
    let machine = element("type").set("arch", "x86_64").set("machine", &platform.machine);
    let mut os = element("os").child(machine.text("hvm"));
    let secure = match platform.firmware {
        Firmware::Bios => return os,
        Firmware::Uefi => "no",
        Firmware::UefiSecure => "yes",
    };

    if let Some(file) = &platform.loader {
        let loader = firmware_element("loader", file)
            .set("readonly", "yes")
            .set("secure", secure)
            .set("type", "pflash");
        os = os.child(loader);
    } else {
        // libvirt selects a firmware that has these features.
        let features = ["enrolled-keys", "secure-boot"]
            .map(|name| element("feature").set("enabled", secure).set("name", name));
        os = os.set("firmware", "efi").child(element("firmware").children(features));
    }

    if let Some(file) = &platform.nvram {
        let mut nvram = firmware_element("nvram", file);
        if let Some(template) = &platform.nvram_template {
            nvram =
                nvram.set("template", template).set_some("templateFormat", file.format.as_ref());
        }
        os = os.child(nvram);
    }
    os
}

fn firmware_element(name: &'static str, file: &FirmwareFile) -> Element {
    element(name).set_some("format", file.format.as_ref()).text(&file.path)
}

fn cpu_element(platform: &Platform) -> Element {
    let cpu = match &platform.cpu {
        CpuModel::Host => element("cpu").set("mode", "host-passthrough"),
        CpuModel::HostModel => element("cpu").set("mode", "host-model"),
        // libvirt's check is turned off. peerage has already looked the model up in the host's list
        // of usable models, which is more exact.
        CpuModel::Named(model) => element("cpu")
            .set("mode", "custom")
            .set("check", "none")
            .child(element("model").set("fallback", "forbid").text(model)),
    };
    // Windows uses at most two sockets.
    cpu.child(element("topology").set("sockets", 1).set("cores", platform.cores).set("threads", 1))
}

/// Returns the `<source>` of a file, with relabelling turned off if the file is on a storage.
///
/// To relabel a file, libvirt makes QEMU's user its owner. It would even follow a symbolic link
/// that another host has put on a shared storage, so peerage sets the owner itself.
fn file_source(file: &FileRef) -> Element {
    let source = element("source").set("file", file.path());
    source.markup_if(file.dir.storage.is_some(), "<seclabel model='dac' relabel='no'/>")
}

fn hard_disk(disk: &Disk) -> Element {
    let (kind, source) = match disk.source() {
        DiskSource::File(file) => ("file", file_source(&file)),
        DiskSource::Block(path) => ("block", element("source").set("dev", path)),
    };
    let driver = element("driver")
        .set("name", "qemu")
        .set("type", disk.chain.format.as_str())
        .set("cache", if disk.is_direct { "none" } else { "writeback" })
        .set("discard", "unmap");
    let target = element("target").set("dev", disk.target()).set("bus", &disk.bus);
    let disk_address = match disk.address {
        Some(pci_address) => Some(pci_address_element(pci_address)),
        // libvirt would put the eighth SCSI disk on a second controller, of another model.
        None if disk.bus == DiskBus::Scsi => {
            Some(element("address").set("type", "drive").set("unit", disk.index))
        }
        None => None,
    };
    element("disk")
        .set("type", kind)
        .set("device", "disk")
        .children([driver, source, backing_chain(disk), target])
        .children(disk_address)
}

/// Returns the nested `<backingStore>` elements of a disk, which are built from the bottom up.
fn backing_chain(disk: &Disk) -> Element {
    // The empty element ends the chain, so that libvirt reads no backing file from a header.
    let mut chain = element("backingStore");
    for base in disk.chain.bases.iter().rev() {
        chain = element("backingStore")
            .set("type", "file")
            .child(element("format").set("type", base.format.as_str()))
            .child(file_source(&base.file))
            .child(chain);
    }
    chain
}

fn seed_disk(path: &str) -> Element {
    element("disk")
        .set("type", "file")
        .set("device", "disk")
        .markup("<driver name='qemu' type='raw'/><target dev='vdz' bus='virtio'/><readonly/>")
        .child(element("source").set("file", path))
        .children([element("alias").set("name", SEED_ALIAS), pci_address_element(SEED_ADDRESS)])
}

fn cd_drive(file: Option<&FileRef>, target: &str, bus: &str) -> Element {
    element("disk")
        .set("type", "file")
        .set("device", "cdrom")
        .markup("<driver name='qemu' type='raw'/><readonly/>")
        // A VM still starts if its CD image has been deleted.
        .children(file.map(|file| file_source(file).set("startupPolicy", "optional")))
        .child(element("target").set("dev", target).set("bus", bus))
}

fn interface(nic: &Nic) -> Element {
    let kind = if nic.is_libvirt_network { "network" } else { "bridge" };
    let vlan = nic.tag.map(|tag| format!("{VLAN_MARK}{tag}")).unwrap_or_default();
    element("interface")
        .set("type", kind)
        .child(element("mac").set("address", &nic.mac))
        .child(element("source").set(kind, &nic.network))
        .child(element("model").set("type", &nic.model))
        .child(element("alias").set("name", format!("ua-{}{vlan}", nic.name())))
        .children(nic.mtu.map(|mtu| element("mtu").set("size", mtu)))
        .children(nic.address.map(pci_address_element))
}

fn pci_address_element(address: PciAddress) -> Element {
    let [bus, slot, function] = address.map(|part| format!("{part:#x}"));
    element("address")
        .set("type", "pci")
        .set("bus", bus)
        .set("slot", slot)
        .set("function", function)
}

/// Returns the `<boot>` element of a device, if the device is in the boot order.
fn boot_order(spec: &VmSpec, device: &str) -> Option<Element> {
    let position = spec.boot.iter().position(|name| name == device)?;
    Some(element("boot").set("order", position + 1))
}
