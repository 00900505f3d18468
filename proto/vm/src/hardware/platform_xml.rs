//! Reads a [`Platform`] from libvirt's XML, and compares it with the configured one.

use std::collections::BTreeMap;

use peerage_guest::vm::hardware::{
    ClockBase, CpuFlags, DisplayModel, Enlightenment, FIRST_REVISION, HyperV, NEWEST_REVISION,
    SMBIOS_STRINGS, ScsiController, Smbios, SoundModel, TpmModel, WatchdogAction,
};
use peerage_guest::vm::{ByteSize, Firmware, HardwareItem, OsType};
use roxmltree::Node;

use super::cpu::{parse_cpu, without_removed_flags};
use super::disk::parse_emulated_scsi;
use super::firmware::{parse_firmware_file, parse_firmware_kind};
use super::machine::has_adjustable_memory;
use super::pci_xml::{parse_built_in_addresses, parse_controllers};
use crate::models::CpuModel;
use crate::quirks::parse_quirks;
use crate::settings::{DEFAULT_DISPLAY_MEMORY, MachineSettings, SpicePort};
use crate::spec::Platform;
use crate::xml::{exists, find, parse_at, select, text, value};

impl Platform {
    /// Reads the platform of a `<domain>`.
    pub(crate) fn parse(root: Node<'_, '_>) -> Self {
        let loader = parse_firmware_file(root, "os/loader");
        let firmware = parse_firmware_kind(root, loader.as_ref());
        let memory_kib: u64 = parse_at(root, "memory").unwrap_or(0);
        let cores = parse_at(root, "vcpu").unwrap_or(1);
        let kvm = value(root, "@type") == Some("kvm");
        let (cpu, cpu_flags) = parse_cpu(root);

        let mut settings = MachineSettings { cpu_flags, ..parse_settings(root, cores) };
        settings.quirks = parse_quirks(root, firmware == Firmware::Uefi);
        // Only Windows gets local time or enlightenments by default, so they identify it.
        let is_windows =
            settings.clock == Some(ClockBase::Localtime) || exists(root, "features/hyperv");
        if !kvm {
            settings.hyperv = None;
        }
        // All else that revision 2 brings is among the settings.
        let has_io_threads = exists(root, "iothreads");

        let mut platform = Self {
            memory: ByteSize(memory_kib.saturating_mul(1024)),
            cores,
            cpu,
            machine: text(root, "os/type@machine").unwrap_or_default(),
            kvm,
            os: if is_windows { OsType::Windows } else { OsType::Linux },
            firmware,
            nvram: parse_firmware_file(root, "os/nvram"),
            loader,
            nvram_template: text(root, "os/nvram@template"),
            tpm: exists(root, "devices/tpm"),
            revision: if has_io_threads { NEWEST_REVISION } else { FIRST_REVISION },
            settings,
        };
        platform.normalize();
        platform
    }

    /// Replaces what libvirt completes at a start with what was requested, which the migratable
    /// `<domain>` still has.
    pub(crate) fn use_requested_values(&mut self, migratable: Node<'_, '_>) {
        // For host-model, libvirt 11.3 names the model that the guest runs only in the live XML.
        let (cpu, cpu_flags) = parse_cpu(migratable);
        if cpu != CpuModel::HostModel {
            self.cpu = cpu;
            self.settings.cpu_flags = cpu_flags;
        }
        let spice = find(migratable, "devices/graphics", "type", "spice");
        self.settings.spice_port = spice.and_then(parse_spice_port);
    }

    /// Completes a parsed platform with what XML does not show of the `configured` one.
    pub(crate) fn complete_from(&mut self, configured: &Self) {
        let hyperv = if self.kvm { self.hyperv() } else { configured.hyperv() };
        self.settings.hyperv = Some(hyperv);
        self.settings.clock = Some(self.clock());
        self.os = configured.os;

        let minimum = if self.settings.balloon { configured.settings.min_memory } else { None };
        self.settings.min_memory = minimum.map(|minimum| minimum.min(self.memory));
        // A flag that libvirt turns off by itself stays only if it was configured.
        let flags = &mut self.settings.cpu_flags;
        let kept = without_removed_flags(flags);
        flags.retain(|name, _| {
            kept.get(name).is_some() || configured.settings.cpu_flags.get(name).is_some()
        });
        self.normalize();
    }

    /// Returns each setting as text. Comparing two summaries reveals the changes that await a
    /// restart, and edits with virsh. `configured` is the platform that peerage has stored.
    pub(crate) fn summary(&self, configured: &Self) -> BTreeMap<HardwareItem, String> {
        let settings = &self.settings;
        let tpm = if self.tpm { settings.tpm_model } else { TpmModel::None };
        let hyperv = if self.kvm { self.hyperv() } else { HyperV::default() };

        // libvirt places what the spec does not, and may add controllers for it.
        let mut controllers = settings.pci_controllers.clone();
        controllers.0.truncate(configured.settings.pci_controllers.0.len());
        let mut addresses = settings.pci_addresses.clone();
        addresses.0.retain(|device, _| configured.settings.pci_addresses.0.contains_key(device));

        let mut items = BTreeMap::from([
            (HardwareItem::Memory, self.memory.aligned().to_string()),
            (HardwareItem::Cores, self.cores.to_string()),
            (HardwareItem::Machine, self.machine.clone()),
            (HardwareItem::Kvm, self.kvm.to_string()),
            (HardwareItem::Uefi, (self.firmware != Firmware::Bios).to_string()),
            (HardwareItem::Tpm, tpm.to_string()),
            (HardwareItem::HardwareRevision, self.revision.to_string()),
            (HardwareItem::Sockets, settings.sockets.to_string()),
            (HardwareItem::Threads, settings.threads.to_string()),
            (HardwareItem::Numa, settings.numa.to_string()),
            (HardwareItem::HideKvm, settings.hide_kvm.to_string()),
            (HardwareItem::Hyperv, hyperv.to_string()),
            (HardwareItem::Balloon, settings.balloon.to_string()),
            (HardwareItem::FreePageReporting, settings.free_page_reporting.to_string()),
            (HardwareItem::Display, settings.display.to_string()),
            (HardwareItem::DisplayMemory, settings.display_memory.to_string()),
            (HardwareItem::Tablet, settings.tablet.to_string()),
            (HardwareItem::Spice, settings.spice.to_string()),
            (HardwareItem::Sound, settings.sound.to_string()),
            (HardwareItem::UsbRedirection, settings.usb_redirection.to_string()),
            (HardwareItem::Clock, self.clock().to_string()),
            (HardwareItem::Hpet, settings.hpet.to_string()),
            (HardwareItem::Watchdog, settings.watchdog.to_string()),
            (HardwareItem::Smbios, settings.smbios.to_string()),
            (HardwareItem::PciControllers, controllers.to_string()),
            (HardwareItem::PciAddresses, addresses.to_string()),
        ]);
        if !settings.quirks.is_empty() {
            let names: Vec<String> = settings.quirks.iter().map(|quirk| quirk.name()).collect();
            items.insert(HardwareItem::Named("quirks".to_owned()), names.join(","));
        }
        if settings.io_threads {
            items.insert(HardwareItem::Named("io_threads".to_owned()), true.to_string());
        }
        if let Some(port) = settings.spice_port {
            items.insert(HardwareItem::Named("spice_port".to_owned()), port.to_string());
        }
        if let Some(id) = &settings.generation_id {
            items.insert(HardwareItem::GenerationId, id.to_string());
        }

        let (cpu, flags) = self.comparable_cpu(configured);
        items.insert(HardwareItem::Cpu, cpu.to_string());
        items.insert(HardwareItem::CpuFlags, without_removed_flags(&flags).to_string());
        items
    }

    /// Returns the CPU model and its flags. When a VM starts, libvirt replaces host-model with a
    /// model and its differences from the host, which must not look like a change.
    fn comparable_cpu(&self, configured: &Self) -> (CpuModel, CpuFlags) {
        let mut flags = self.settings.cpu_flags.clone();
        let is_expanded = configured.cpu == CpuModel::HostModel
            && matches!(self.cpu, CpuModel::Named(_))
            && flags.get("hypervisor").is_some();
        if !is_expanded {
            return (self.cpu.clone(), flags);
        }
        flags.retain(|name, _| configured.settings.cpu_flags.get(name).is_some());
        (CpuModel::HostModel, flags)
    }
}

/// Reads all settings but the CPU flags. A device that a spec cannot express counts as the default.
fn parse_settings(root: Node<'_, '_>, cores: u32) -> MachineSettings {
    let other_display =
        if exists(root, "devices/video") { DisplayModel::Vga } else { DisplayModel::None };
    let display = parse_at(root, "devices/video/model@type").unwrap_or(other_display);
    let spice = find(root, "devices/graphics", "type", "spice");
    let watchdog = find(root, "devices/watchdog", "model", "i6300esb");
    let usb = find(root, "devices/controller", "type", "usb");
    let hpet = find(root, "clock/timer", "name", "hpet");
    let is_local = value(root, "clock@offset") == Some("localtime");
    let drivers = [select(root, "devices/disk/driver"), select(root, "devices/controller/driver")];
    let drivers = drivers.concat();
    let is_tis = value(root, "devices/tpm@model") == Some("tpm-tis");

    MachineSettings {
        // Without a topology, each core is a socket.
        sockets: parse_at(root, "cpu/topology@sockets").unwrap_or(cores),
        threads: parse_at(root, "cpu/topology@threads").unwrap_or(1),
        numa: exists(root, "cpu/numa"),
        hide_kvm: value(root, "features/kvm/hidden@state") == Some("on"),
        hyperv: Some(parse_hyperv(root)),
        balloon: value(root, "devices/memballoon@model") != Some("none"),
        free_page_reporting: value(root, "devices/memballoon@freePageReporting") == Some("on"),
        tpm_model: if is_tis { TpmModel::Tis } else { TpmModel::Crb },
        scsi_controller: parse_scsi_controller(root),
        io_threads: drivers.iter().any(|driver| driver.has_attribute("iothread")),
        display,
        display_memory: parse_display_memory(root, display),
        tablet: find(root, "devices/input", "type", "tablet").is_some(),
        spice: spice.is_some(),
        spice_port: spice.and_then(parse_spice_port),
        sound: parse_at(root, "devices/sound@model").unwrap_or(SoundModel::None),
        usb_redirection: u8::try_from(select(root, "devices/redirdev").len()).unwrap_or(u8::MAX),
        usb_ports: usb.and_then(|controller| parse_at(controller, "@ports")),
        clock: Some(if is_local { ClockBase::Localtime } else { ClockBase::Utc }),
        hpet: hpet.and_then(|timer| timer.attribute("present")) != Some("no"),
        watchdog: match watchdog {
            Some(watchdog) => parse_at(watchdog, "@action").unwrap_or(WatchdogAction::Reset),
            None => WatchdogAction::None,
        },
        smbios: parse_smbios(root),
        generation_id: parse_at(root, "genid"),
        pci_controllers: parse_controllers(root),
        pci_addresses: parse_built_in_addresses(root),
        ..MachineSettings::default()
    }
}

fn parse_hyperv(root: Node<'_, '_>) -> HyperV {
    let mut hyperv = HyperV::default();
    for &enlightenment in Enlightenment::ALL {
        let state = match enlightenment {
            Enlightenment::Time => find(root, "clock/timer", "name", "hypervclock")
                .and_then(|timer| timer.attribute("present")),
            Enlightenment::StimerDirect => value(root, "features/hyperv/stimer/direct@state"),
            other => value(root, &format!("features/hyperv/{other}@state")),
        };
        if matches!(state, Some("on" | "yes")) {
            hyperv.enlightenments.insert(enlightenment);
        }
    }
    if let Some(vendor) = value(root, "features/hyperv/vendor_id@value") {
        // A name that is refused here is an obstacle.
        let _ = hyperv.set_vendor_id(vendor);
    }
    hyperv
}

/// Reads the SCSI controller's model. The XML shows one VirtIO controller per drive only through a
/// drive on a controller other than the first.
fn parse_scsi_controller(root: Node<'_, '_>) -> ScsiController {
    if let Some(emulated) = select(root, "devices").into_iter().find_map(parse_emulated_scsi) {
        return emulated;
    }
    if select(root, "devices/disk").iter().any(is_on_further_controller) {
        ScsiController::VirtioScsiSingle
    } else {
        ScsiController::VirtioScsiPci
    }
}

fn is_on_further_controller(drive: &Node<'_, '_>) -> bool {
    value(*drive, "target@bus") == Some("scsi")
        && value(*drive, "address@controller").is_some_and(|index| index != "0")
}

fn parse_display_memory(root: Node<'_, '_>, model: DisplayModel) -> u32 {
    let path = match model {
        DisplayModel::Qxl => "devices/video/model@vgamem",
        _ => "devices/video/model@vram",
    };
    match parse_at::<u32>(root, path) {
        Some(kibibytes) if has_adjustable_memory(model) => (kibibytes / 1024).max(1),
        _ => DEFAULT_DISPLAY_MEMORY,
    }
}

fn parse_spice_port(graphics: Node<'_, '_>) -> Option<SpicePort> {
    if value(graphics, "listen@type").is_some_and(|kind| kind != "address") {
        return None;
    }
    let is_automatic = graphics.attribute("autoport") == Some("yes");
    let port = if is_automatic { None } else { Some(parse_at(graphics, "@port")?) };
    Some(SpicePort { address: parse_at(graphics, "listen@address"), port })
}

fn parse_smbios(root: Node<'_, '_>) -> Smbios {
    let mut smbios = Smbios::default();
    if value(root, "os/smbios@mode") != Some("sysinfo") {
        return smbios;
    }
    for string in SMBIOS_STRINGS {
        let path = format!("sysinfo/{}/entry", string.block);
        if let Some(entry) = find(root, &path, "name", string.entry)
            && let Some(text) = entry.text()
        {
            // A text that is refused here is an obstacle.
            let _ = smbios.set(string, text);
        }
    }
    smbios
}
