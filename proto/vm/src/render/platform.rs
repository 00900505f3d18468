//! The elements of a domain for its firmware, processor, clock and SMBIOS.

use peerage_guest::vm::hardware::{Enlightenment, HyperV, SMBIOS_STRINGS, Smbios};
use peerage_guest::vm::{ByteSize, Firmware};

use super::passthrough::fills_pci_window;
use crate::host::capabilities::enlightenment_name;
use crate::models::{CpuModel, LEVEL_BASE_MODEL};
use crate::passthrough::Assignment;
use crate::quirks::Quirk;
use crate::spec::{FirmwareFile, Platform};
use crate::xml::{Element, element};

/// The most memory that fits into the 40 bits of a named CPU model's addresses, beside the
/// chipset's windows for PCI. QEMU refuses to start with more.
pub(crate) const Q35_MEMORY_IN_40_BITS: ByteSize = ByteSize::gib(990);
const I440FX_MEMORY_IN_40_BITS: ByteSize = ByteSize::gib(1021);

/// What lies below and above a large VM's memory: on AMD it starts at 1 TiB, and PCI follows it.
const ADDRESS_SPACE_OVERHEAD: ByteSize = ByteSize::gib(1024 + 64);

pub(super) fn os_element(platform: &Platform) -> Element {
    let machine = element("type").set("arch", "x86_64").set("machine", &platform.machine);
    let has_smbios = !platform.settings.smbios.is_empty();
    let mut os = element("os")
        .child(machine.text("hvm"))
        .markup_if(has_smbios, "<smbios mode='sysinfo'/>")
        .markup_if(platform.settings.has(Quirk::BootMenu), "<bootmenu enable='yes'/>");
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

pub(super) fn sysinfo_element(smbios: &Smbios) -> Option<Element> {
    if smbios.is_empty() {
        return None;
    }
    let mut sysinfo = element("sysinfo").set("type", "smbios");
    for block in SMBIOS_STRINGS.chunk_by(|first, second| first.block == second.block) {
        let mut entries = Vec::new();
        for string in block {
            if let Some(text) = smbios.get(string) {
                entries.push(element("entry").set("name", string.entry).text(text));
            }
        }
        if !entries.is_empty() {
            sysinfo = sysinfo.child(element(block[0].block).children(entries));
        }
    }
    Some(sysinfo)
}

/// Returns the enlightenments in effect. Emulation has none.
fn active_hyperv(platform: &Platform) -> HyperV {
    if platform.kvm { platform.hyperv() } else { HyperV::default() }
}

pub(super) fn features_element(platform: &Platform) -> Element {
    let settings = &platform.settings;
    let has_smm = platform.firmware != Firmware::Bios && platform.is_q35();
    element("features")
        .markup_if(!settings.has(Quirk::NoAcpi), "<acpi/>")
        .markup_if(!settings.has(Quirk::NoApic), "<apic/>")
        .markup_if(settings.has(Quirk::Pae), "<pae/>")
        .markup_if(!settings.has(Quirk::Vmport), "<vmport state='off'/>")
        .children(hyperv_element(&active_hyperv(platform)))
        .markup_if(settings.hide_kvm, "<kvm><hidden state='on'/></kvm>")
        .markup_if(has_smm && !settings.has(Quirk::ImplicitSmm), "<smm state='on'/>")
}

fn hyperv_element(hyperv: &HyperV) -> Option<Element> {
    let has_direct_timers = hyperv.enlightenments.contains(&Enlightenment::StimerDirect);
    let mut features = Vec::new();
    for enlightenment in &hyperv.enlightenments {
        let Some(name) = enlightenment_name(*enlightenment) else { continue };
        let feature = element(name).set("state", "on");
        features.push(match enlightenment {
            Enlightenment::Spinlocks => feature.set("retries", 8191),
            Enlightenment::Stimer => feature.markup_if(has_direct_timers, "<direct state='on'/>"),
            _ => feature,
        });
    }
    if let Some(vendor) = hyperv.vendor_id() {
        features.push(element("vendor_id").set("state", "on").set("value", vendor));
    }
    if features.is_empty() { None } else { Some(element("hyperv").children(features)) }
}

pub(super) fn clock_element(platform: &Platform) -> Element {
    const TIMERS: &str =
        "<timer name='rtc' tickpolicy='catchup'/><timer name='pit' tickpolicy='delay'/>";
    let has_hyperv_clock = active_hyperv(platform).enlightenments.contains(&Enlightenment::Time);
    element("clock")
        .set("offset", platform.clock())
        .markup_if(!platform.settings.has(Quirk::DefaultTimers), TIMERS)
        .markup_if(!platform.settings.hpet, "<timer name='hpet' present='no'/>")
        .markup_if(has_hyperv_clock, "<timer name='hypervclock' present='yes'/>")
}

pub(super) fn cpu_element(platform: &Platform, assignments: &[Assignment<'_>]) -> Element {
    let settings = &platform.settings;
    let cpu = match &platform.cpu {
        CpuModel::Host => element("cpu").set("mode", "host-passthrough"),
        CpuModel::HostModel => element("cpu").set("mode", "host-model"),
        CpuModel::Maximum => element("cpu").set("mode", "maximum"),
        CpuModel::Level(_) => custom_cpu(LEVEL_BASE_MODEL),
        CpuModel::Named(model) => custom_cpu(model),
    };

    let mut flags: Vec<(&str, bool)> = settings.cpu_flags.iter().collect();
    if let CpuModel::Level(level) = platform.cpu {
        let unmentioned = level.flags().filter(|flag| settings.cpu_flags.get(flag).is_none());
        flags.extend(unmentioned.map(|flag| (flag, true)));
    }
    let features = flags.into_iter().map(|(name, is_on)| {
        element("feature")
            .set("policy", if is_on { "require" } else { "disable" })
            .set("name", name)
    });

    let sockets_times_threads = settings.sockets.saturating_mul(settings.threads).max(1);
    // The platform's `cores` counts all vCPUs, and libvirt's the cores of one socket.
    let topology = element("topology")
        .set("sockets", settings.sockets)
        .set("cores", platform.cores / sockets_times_threads)
        .set("threads", settings.threads);
    cpu.child(topology)
        .children(address_width_element(platform, assignments))
        .children(features)
        .children(settings.numa.then(|| numa_element(platform)))
}

/// libvirt's check is turned off. peerage has already looked the model up in the host's list of
/// usable models, which is more exact.
fn custom_cpu(model: &str) -> Element {
    element("cpu")
        .set("mode", "custom")
        .set("check", "none")
        .child(element("model").set("fallback", "forbid").text(model))
}

/// Widens the physical addresses of a VM that could not start otherwise. The host's own CPU has
/// the host's width.
fn address_width_element(platform: &Platform, assignments: &[Assignment<'_>]) -> Option<Element> {
    if platform.cpu == CpuModel::Host {
        return None;
    }
    // OVMF makes its PCI window an eighth of the addresses. Such a VM never migrates while it runs.
    if platform.kvm && platform.firmware != Firmware::Bios && fills_pci_window(assignments) {
        return Some(element("maxphysaddr").set("mode", "passthrough"));
    }

    let limit = if platform.is_q35() { Q35_MEMORY_IN_40_BITS } else { I440FX_MEMORY_IN_40_BITS };
    if platform.memory <= limit {
        return None;
    }
    let space = platform.memory.0.saturating_add(ADDRESS_SPACE_OVERHEAD.0);
    let bits = space.ilog2() + 1;
    Some(element("maxphysaddr").set("mode", "emulate").set("bits", bits))
}

/// Returns a NUMA node for each socket. The first also gets the memory that cannot be divided.
fn numa_element(platform: &Platform) -> Element {
    let nodes = platform.settings.sockets.clamp(1, platform.cores.max(1));
    let cores_per_node = (platform.cores / nodes).max(1);
    let total_mib = platform.memory.aligned().0 / ByteSize::mib(1).0;

    let mut numa = element("numa");
    for node in 0..nodes.min(u8::MAX.into()) {
        let remainder = if node == 0 { total_mib % u64::from(nodes) } else { 0 };
        let first_core = node * cores_per_node;
        let cell = element("cell")
            .set("id", node)
            .set("cpus", format_args!("{first_core}-{}", first_core + (cores_per_node - 1)))
            .set("memory", total_mib / u64::from(nodes) + remainder)
            .set("unit", "MiB");
        numa = numa.child(cell);
    }
    numa
}
