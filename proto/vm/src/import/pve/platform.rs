//! Translates the machine type, the processor, the memory, the firmware and SMBIOS.

use data_encoding::BASE64;
use peerage_guest::vm::hardware::Enlightenment::{
    Evmcs, Ipi, Relaxed, Reset, Runtime, Spinlocks, Stimer, Synic, Time, Tlbflush, Vapic, Vpindex,
};
use peerage_guest::vm::hardware::{ClockBase, FirmwareSize, HyperV, SMBIOS_STRINGS, TpmModel};
use peerage_guest::vm::import::pve_config::{EFI_DISK, Properties, TPM_STATE, parse_uuid};
use peerage_guest::vm::{ByteSize, Difference, Firmware, OsType};

use super::layout::Chipset;
use super::leftovers::NO_EQUIVALENT;
use super::{Translation, UNPINNED_VERSION, parse_number};
use crate::Result;
use crate::models::CpuModel;
use crate::quirks::Quirk;

const DEFAULT_CPU: &str = "kvm64";
/// The last version of q35 on which Linux names an interface after its slot.
const LAST_Q35_WITH_SLOT_NAMES: &str = "pc-q35-6.0";

impl Translation {
    pub(super) fn take_platform(&mut self) -> Result<()> {
        let os = self.take("ostype").unwrap_or_default();
        self.windows_version = match os.as_str() {
            "wxp" | "w2k" | "w2k3" => 5,
            "w2k8" | "wvista" => 6,
            other => other.strip_prefix("win").and_then(|number| number.parse().ok()).unwrap_or(0),
        };
        if self.windows_version > 0 {
            self.vm.platform.os = OsType::Windows;
        }
        self.take_machine(&os);
        self.vm.platform.kvm = self.take_flag("kvm").unwrap_or(true);
        let is_linux = os.starts_with("l2");
        self.take_timers(is_linux);
        self.take_firmware();
        self.take_tpm();
        self.take_smbios();
        self.take_cpu();
        self.take_topology()?;
        self.take_memory()
    }

    fn take_machine(&mut self, os: &str) {
        let mut machine = self.take_properties("machine", "type");
        let name = machine.take("type").unwrap_or_default();
        if name.contains("q35") {
            self.chipset = Chipset::Q35;
        }
        self.choose_machine_version(&name, os);
        self.take_machine_quirks(&name, machine);
    }

    /// Sets the machine type for the type `name` in the configuration, which may lack a version.
    fn choose_machine_version(&mut self, name: &str, os: &str) {
        let family = if self.chipset == Chipset::Q35 { "q35" } else { "i440fx" };

        // Windows would see other network cards after QEMU 5.2 changed the ACPI tables.
        let created = self.take_properties("meta", "").take_with("creation-qemu", parse_version);
        let version_for_windows = created.filter(|version| *version >= [9, 1]).unwrap_or([5, 1]);
        let pinned = name.rsplit('-').next().and_then(parse_version);
        let implied = (self.windows_version > 0).then_some(version_for_windows);
        self.vm.platform.machine = match pinned.or(implied) {
            Some([major, minor]) => {
                self.version = [major, minor];
                format!("pc-{family}-{major}.{minor}")
            }
            None => family.to_owned(),
        };
        // Proxmox VE turns the ACPI hotplug of later versions off for these guests, because it would
        // rename `ens18` to `enp6s18` (`qemu_created_version_fixups`). libvirt has no such setting.
        let predates_acpi_hotplug = created.is_none_or(|version| version < [6, 1]);
        if name == "q35" && os == "l26" && predates_acpi_hotplug {
            self.vm.platform.machine = LAST_Q35_WITH_SLOT_NAMES.to_owned();
            let effect = "this version keeps the names of the guest's interfaces";
            let difference = Difference::minor("machine", name, effect);
            self.vm.note(difference.replaced_by(LAST_Q35_WITH_SLOT_NAMES));
        }
    }

    fn take_machine_quirks(&mut self, name: &str, mut machine: Properties) {
        let is_plain_9_2 = self.version == [9, 2] && !name.contains("+pve1");
        let sleeps_by_default = self.version < [9, 2] || is_plain_9_2;
        let sleep_states = ["enable-s3", "enable-s4"]
            .map(|key| machine.take_flag(key).unwrap_or(sleeps_by_default));
        let lacks_acpi = self.take_flag("acpi") == Some(false);
        self.set_quirk(Quirk::Suspend, sleep_states.contains(&true));
        self.set_quirk(Quirk::NoAcpi, lacks_acpi);
        self.set_quirk(Quirk::Vmport, true);
        self.set_quirk(Quirk::BootMenu, true);
        self.list_properties("machine", machine);
    }

    pub(super) fn set_quirk(&mut self, quirk: Quirk, applies: bool) {
        if applies {
            self.vm.platform.settings.quirks.insert(quirk);
        }
    }

    fn take_timers(&mut self, is_linux: bool) {
        let is_local = self.take_flag("localtime").unwrap_or(self.windows_version > 0);
        let fixes_drift = self.take_flag("tdf").unwrap_or(self.windows_version > 0);
        self.set_quirk(Quirk::DefaultTimers, !fixes_drift);
        let settings = &mut self.vm.platform.settings;
        settings.clock = Some(if is_local { ClockBase::Localtime } else { ClockBase::Utc });
        // Linux loses the timer with 10.1. Without a version, it may have had one, which does no harm.
        let has_lost_hpet = is_linux && ([10, 1]..UNPINNED_VERSION).contains(&self.version);
        settings.hpet = self.windows_version < 6 && !has_lost_hpet;
    }

    fn take_firmware(&mut self) {
        let has_volume = self.sizes.remove(EFI_DISK).is_some();
        let mut disk = self.take_properties(EFI_DISK, "file");
        let volume = disk.take_volume();
        if self.take("bios").as_deref() != Some("ovmf") {
            if has_volume {
                self.vm.note(Difference::minor(EFI_DISK, volume, super::leftovers::UNUSED));
            }
            return;
        }
        self.vm.platform.firmware = Firmware::Uefi;
        if !has_volume {
            if volume != "none" {
                let effect =
                    "the UEFI variables are reset, so you may have to add the boot entry again";
                self.vm.note(Difference::visible(EFI_DISK, volume, effect));
            }
            return;
        }

        let is_large = disk.take("efitype").as_deref() == Some("4m");
        self.vm.firmware_size =
            Some(if is_large { FirmwareSize::FourMib } else { FirmwareSize::TwoMib });
        // This build can do Secure Boot. The variables decide whether it is turned on.
        if is_large && self.chipset == Chipset::Q35 {
            self.vm.platform.firmware = Firmware::UefiSecure;
        } else if is_large && disk.take_flag("pre-enrolled-keys") == Some(true) {
            let effect =
                "Secure Boot is turned off, because peerage has it only with the chipset q35";
            self.vm.note(Difference::visible(EFI_DISK, "pre-enrolled-keys=1", effect));
        }
    }

    fn take_tpm(&mut self) {
        let has_volume = self.sizes.remove(TPM_STATE).is_some();
        let Some(setting) = self.take(TPM_STATE) else { return };
        if !has_volume || !setting.contains("version=v2.0") {
            self.vm.note(Difference::visible(
                TPM_STATE,
                setting,
                "the VM loses its TPM, so a disk that BitLocker has encrypted needs its \
                 recovery key",
            ));
            return;
        }
        self.vm.platform.tpm = true;
        self.vm.platform.settings.tpm_model = TpmModel::Tis;
        self.vm.note(Difference::visible(
            TPM_STATE,
            "",
            "the TPM keeps its keys, but measures another build of the firmware: have \
             BitLocker's recovery key ready",
        ));
    }

    fn take_smbios(&mut self) {
        let mut strings = self.take_properties("smbios1", "");
        strings.take_with("uuid", parse_uuid);
        let is_encoded = strings.take_flag("base64") == Some(true);
        let settings = &mut self.vm.platform.settings;
        for string in SMBIOS_STRINGS.iter().filter(|string| string.block == "system") {
            strings.take_with(string.key, |text| {
                let bytes =
                    if is_encoded { BASE64.decode(text.as_bytes()).ok()? } else { text.into() };
                settings.smbios.set(string, str::from_utf8(&bytes).ok()?).ok()
            });
        }
        settings.generation_id = self.config.get("vmgenid").and_then(parse_uuid);
        if settings.generation_id.is_some() {
            self.take("vmgenid");
        }
        self.list_properties("smbios1", strings);
    }

    fn take_cpu(&mut self) {
        let mut cpu = self.take_properties("cpu", "cputype");
        let model = cpu.take("cputype").unwrap_or_else(|| DEFAULT_CPU.to_owned());
        let mut hyperv = self.default_hyperv();
        cpu.take_with("hv-vendor-id", |id| hyperv.set_vendor_id(id).ok());
        let platform = &mut self.vm.platform;
        platform.settings.hide_kvm = cpu.take_flag("hidden") == Some(true);
        platform.cpu = if model == "max" { CpuModel::Host } else { model.as_str().into() };

        // Windows 8.1 needs a flag that QEMU's kvm64 lacks.
        let implied = (model == DEFAULT_CPU).then_some("+lahf_lm");
        let flags = cpu.take("flags").unwrap_or_default();
        let mut lost = Vec::new();
        for flag in implied.into_iter().chain(flags.split_terminator(';')) {
            match flag {
                "+hv-tlbflush" => hyperv.enlightenments.extend([Tlbflush, Vpindex]),
                "+hv-evmcs" => hyperv.enlightenments.extend([Evmcs, Vapic]),
                "-hv-tlbflush" | "-hv-evmcs" => {}
                _ => {
                    let name = flag.strip_prefix(['+', '-']).unwrap_or_default();
                    if platform.settings.cpu_flags.set(name, flag.starts_with('+')).is_err() {
                        lost.push(flag);
                    }
                }
            }
        }
        platform.settings.hyperv = Some(hyperv);
        if !lost.is_empty() {
            self.vm.note(Difference::visible("cpu", lost.join(";"), NO_EQUIVALENT));
        }
        self.list_properties("cpu", cpu);
    }

    fn default_hyperv(&self) -> HyperV {
        let is_uefi = self.vm.platform.firmware != Firmware::Bios;
        let first_enlightened_version = if is_uefi { 8 } else { 6 };
        if self.windows_version < first_enlightened_version {
            return HyperV::default();
        }
        let mut hyperv = HyperV::of(&[Spinlocks, Vapic, Time, Reset, Vpindex, Runtime]);
        if self.windows_version >= 7 {
            hyperv.enlightenments.extend([Relaxed, Synic, Stimer, Ipi]);
        }
        hyperv
    }

    fn take_topology(&mut self) -> Result<()> {
        let legacy_sockets = self.take_number("smp")?;
        let sockets = self.take_number("sockets")?.or(legacy_sockets).unwrap_or(1).max(1);
        let cores = self.take_number("cores")?.unwrap_or(1).max(1).saturating_mul(sockets);
        if let Some(plugged) = self.take_number("vcpus")?
            && plugged != 0
            && plugged != cores
        {
            let effect = "the guest gets all of its cores";
            self.vm.note(Difference::visible("vcpus", plugged, effect).replaced_by(cores));
        }
        self.vm.platform.cores = cores;
        self.vm.platform.settings.sockets = sockets;
        self.vm.platform.settings.numa = self.take_flag("numa") == Some(true);
        Ok(())
    }

    fn take_memory(&mut self) -> Result<()> {
        let mut memory = self.take_properties("memory", "current");
        if let Some(mebibytes) = memory.take("current") {
            self.vm.platform.memory =
                ByteSize::mib(parse_number::<u32>("memory", &mebibytes)?.into());
        }
        self.list_properties("memory", memory);

        let minimum = self.take_number("balloon")?.map(|mebibytes| ByteSize::mib(mebibytes.into()));
        let may_shrink = self.config.get("shares") != Some("0");
        let platform = &mut self.vm.platform;
        let settings = &mut platform.settings;
        settings.balloon = minimum != Some(ByteSize(0));
        settings.free_page_reporting = settings.balloon && self.version >= [6, 2];
        // `balloon: 1` was once a way to ask only for the statistics.
        let valid_minimums = ByteSize::mib(32)..platform.memory;
        settings.min_memory =
            minimum.filter(|minimum| may_shrink && valid_minimums.contains(minimum));
        Ok(())
    }
}

/// Parses the start of a version such as `9.2+pve1` or `8.1.5`.
pub(crate) fn parse_version(text: &str) -> Option<[u32; 2]> {
    let mut parts = text.split(['.', '+']);
    Some([parts.next()?.parse().ok()?, parts.next()?.parse().ok()?])
}
