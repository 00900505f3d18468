//! Applies a user's [`HardwareSettings`] to a platform, reports them, and checks them.

use std::ops::RangeInclusive;

use peerage_guest::vm::hardware::Enlightenment::{
    self, Ipi, Relaxed, Reset, Runtime, Spinlocks, Stimer, Synic, Time, Vapic, Vpindex,
};
use peerage_guest::vm::hardware::{
    ClockBase, DisplayModel, FIRST_REVISION, GenerationId, HardwareSettings, HyperV,
    NEWEST_REVISION, ScsiController, TpmModel,
};
use peerage_guest::vm::{ByteSize, HardwareItem, OsType, VmId};

use crate::host::capabilities::Capabilities;
use crate::settings::DEFAULT_DISPLAY_MEMORY;
use crate::spec::{Platform, USB_PORTS_MAX};
use crate::{Result, fail_at};

/// The enlightenments of Windows in revision 1.
const BASIC_HYPERV: &[Enlightenment] = &[Relaxed, Vapic, Spinlocks, Time];

/// Those in revision 2, as in Proxmox VE. They work on Intel and AMD, and across a migration.
/// Without synthetic timers, Windows keeps a processor busy with the RTC.
const FULL_HYPERV: &[Enlightenment] =
    &[Relaxed, Vapic, Spinlocks, Time, Vpindex, Runtime, Synic, Stimer, Reset, Ipi];

pub(crate) const USB_REDIRECTIONS_MAX: u8 = 4;

/// The least memory of a VM.
pub(crate) const MEMORY_MIN: ByteSize = ByteSize::mib(32);

/// A setting that a host cannot provide.
pub(crate) struct UnsupportedSetting {
    pub(crate) item: HardwareItem,
    pub(crate) value: String,
}

/// Sets a field if the user has given a value for it.
fn update<T: Clone>(field: &mut T, requested: &Option<T>) {
    if let Some(value) = requested {
        field.clone_from(value);
    }
}

impl Platform {
    /// Gives a platform of revision 1 the newest one. Its devices keep their places.
    pub(crate) fn upgrade(&mut self, capabilities: &Capabilities, random: u128) {
        self.revision = NEWEST_REVISION;
        if self.os == OsType::Windows {
            let mut hyperv = self.hyperv();
            let offered =
                FULL_HYPERV.iter().filter(|&&feature| capabilities.has_enlightenment(feature));
            hyperv.enlightenments.extend(offered);
            remove_incomplete(&mut hyperv);
            self.settings.hyperv = Some(hyperv);
        }
        let settings = &mut self.settings;
        settings.free_page_reporting = settings.balloon;
        settings.generation_id.get_or_insert(VmId::from_random(random));
    }

    /// Gives a new VM what an upgrade leaves out, because it would change devices that are in use.
    pub(super) fn use_newest_controllers(&mut self) {
        self.settings.scsi_controller = ScsiController::VirtioScsiSingle;
        self.settings.usb_ports = Some(USB_PORTS_MAX);
    }

    /// Gives the VM another generation ID, if it has one. Its guest then knows that it is a copy,
    /// or has gone back in time.
    pub fn renew_generation_id(&mut self, random: u128) {
        if let Some(id) = &mut self.settings.generation_id {
            *id = VmId::from_random(random);
        }
    }

    /// Returns the enlightenments that it has whenever it uses KVM.
    pub(crate) fn hyperv(&self) -> HyperV {
        self.settings.hyperv.clone().unwrap_or_else(|| self.default_hyperv())
    }

    fn default_hyperv(&self) -> HyperV {
        match self.os {
            OsType::Windows => HyperV::of(BASIC_HYPERV),
            OsType::Linux => HyperV::default(),
        }
    }

    pub(crate) fn clock(&self) -> ClockBase {
        self.settings.clock.unwrap_or(self.default_clock())
    }

    fn default_clock(&self) -> ClockBase {
        match self.os {
            OsType::Windows => ClockBase::Localtime,
            OsType::Linux => ClockBase::Utc,
        }
    }

    /// Gives equal hardware equal settings, so that a VM that needs nothing new keeps its format.
    pub(crate) fn normalize(&mut self) {
        let default_hyperv = self.default_hyperv();
        let default_clock = self.default_clock();
        let settings = &mut self.settings;
        settings.hyperv.take_if(|hyperv| *hyperv == default_hyperv);
        settings.clock.take_if(|clock| *clock == default_clock);
        settings.min_memory.take_if(|memory| memory.0 == 0);
        if !self.tpm || settings.tpm_model == TpmModel::None {
            settings.tpm_model = TpmModel::Crb;
        }
        if !settings.spice {
            settings.spice_port = None;
        }
    }

    /// Applies the settings that need neither the host nor the VM's devices.
    pub(super) fn apply_settings(&mut self, requested: &HardwareSettings, random: u128) {
        let settings = &mut self.settings;
        // What depends on a device goes with it, unless the user asks for both.
        if requested.balloon == Some(false) {
            settings.free_page_reporting = false;
            settings.min_memory = None;
        }
        if requested.spice == Some(false) {
            settings.usb_redirection = 0;
        }
        if requested.display.is_some_and(|model| !has_adjustable_memory(model)) {
            settings.display_memory = DEFAULT_DISPLAY_MEMORY;
        }

        update(&mut settings.numa, &requested.numa);
        update(&mut settings.cpu_flags, &requested.cpu_flags);
        update(&mut settings.hide_kvm, &requested.hide_kvm);
        update(&mut settings.balloon, &requested.balloon);
        update(&mut settings.free_page_reporting, &requested.free_page_reporting);
        update(&mut settings.scsi_controller, &requested.scsi_controller);
        update(&mut settings.display, &requested.display);
        update(&mut settings.display_memory, &requested.display_memory);
        update(&mut settings.tablet, &requested.tablet);
        update(&mut settings.spice, &requested.spice);
        update(&mut settings.sound, &requested.sound);
        update(&mut settings.usb_redirection, &requested.usb_redirection);
        update(&mut settings.hpet, &requested.hpet);
        update(&mut settings.watchdog, &requested.watchdog);
        update(&mut settings.smbios, &requested.smbios);
        update(&mut settings.pci_controllers, &requested.pci_controllers);
        settings.hyperv = requested.hyperv.clone().or(settings.hyperv.take());
        settings.clock = requested.clock.or(settings.clock);
        settings.min_memory = requested.min_memory.map(ByteSize::aligned).or(settings.min_memory);

        if let Some(model) = requested.tpm {
            self.tpm = model != TpmModel::None;
            settings.tpm_model = model;
        }
        match &requested.generation_id {
            Some(GenerationId::None) => settings.generation_id = None,
            Some(GenerationId::New) => settings.generation_id = Some(VmId::from_random(random)),
            Some(GenerationId::Fixed(id)) => settings.generation_id = Some(id.clone()),
            None => {}
        }
        match &requested.pci_addresses {
            Some(addresses) if addresses.0.is_empty() => settings.pci_addresses.0.clear(),
            Some(addresses) => settings.pci_addresses.0.extend(&addresses.0),
            None => {}
        }
        self.normalize();
    }

    /// Returns all settings as users see them.
    pub(crate) fn to_settings(&self) -> HardwareSettings {
        let settings = self.settings.clone();
        let generation_id = settings.generation_id.map_or(GenerationId::None, GenerationId::Fixed);
        HardwareSettings {
            machine: Some(self.machine.clone()),
            kvm: Some(self.kvm),
            sockets: Some(settings.sockets),
            threads: Some(settings.threads),
            numa: Some(settings.numa),
            cpu_flags: Some(settings.cpu_flags),
            hide_kvm: Some(settings.hide_kvm),
            hyperv: Some(self.hyperv()),
            balloon: Some(settings.balloon),
            min_memory: Some(settings.min_memory.unwrap_or(ByteSize(0))),
            free_page_reporting: Some(settings.free_page_reporting),
            firmware_size: self.firmware_size(),
            tpm: Some(if self.tpm { settings.tpm_model } else { TpmModel::None }),
            scsi_controller: Some(settings.scsi_controller),
            display: Some(settings.display),
            display_memory: Some(settings.display_memory),
            tablet: Some(settings.tablet),
            spice: Some(settings.spice),
            sound: Some(settings.sound),
            usb_redirection: Some(settings.usb_redirection),
            clock: Some(self.clock()),
            hpet: Some(settings.hpet),
            watchdog: Some(settings.watchdog),
            smbios: Some(settings.smbios),
            generation_id: Some(generation_id),
            pci_controllers: Some(settings.pci_controllers),
            pci_addresses: Some(settings.pci_addresses),
        }
    }

    /// Checks that the settings fit together.
    pub(super) fn check_settings(&self) -> Result<()> {
        if !(FIRST_REVISION..=NEWEST_REVISION).contains(&self.revision) {
            fail_at!(
                "hardware_revision",
                Invalid,
                "the hardware revision must be between {FIRST_REVISION} and {NEWEST_REVISION}"
            );
        }
        if self.settings.generation_id.is_some() && self.lacks_generation_id_support() {
            fail_at!(
                "generation_id",
                Invalid,
                "the machine type {machine} is too old for a generation ID: choose a newer one, or \
                 add --generation-id none",
                machine = self.machine
            );
        }
        self.check_processor_settings()?;
        self.check_memory_settings()?;
        self.check_display_settings()
    }

    /// The ID needs DMA in QEMU's fw_cfg, which the machine types have from 2.5 on.
    fn lacks_generation_id_support(&self) -> bool {
        let version = self.machine.rsplit('-').next().unwrap_or_default();
        let numbers: Vec<u32> = version.split('.').map_while(|part| part.parse().ok()).collect();
        matches!(numbers[..], [1, _] | [2, 0..=4])
    }

    fn check_processor_settings(&self) -> Result<()> {
        if !self.has_valid_topology() {
            fail_at!(
                "sockets",
                Invalid,
                "--cores counts all sockets together, so it must be a multiple of the sockets \
                 ({sockets}) times the threads ({threads}), and is {cores}",
                cores = self.cores,
                sockets = self.settings.sockets,
                threads = self.settings.threads
            );
        }
        let enlightenments = self.hyperv().enlightenments;
        for enlightenment in &enlightenments {
            let mut requirements = enlightenment.requirements().iter();
            if let Some(missing) = requirements.find(|feature| !enlightenments.contains(feature)) {
                fail_at!("hyperv", Invalid, "Hyper-V's {enlightenment} also needs {missing}");
            }
        }
        Ok(())
    }

    fn check_memory_settings(&self) -> Result<()> {
        let settings = &self.settings;
        if settings.numa && self.memory < ByteSize::mib(settings.sockets.into()) {
            fail_at!("numa", Invalid, "each NUMA node needs at least 1 MiB of memory");
        }
        if !settings.balloon && (settings.free_page_reporting || settings.min_memory.is_some()) {
            fail_at!(
                "balloon",
                Invalid,
                "a minimum of memory and free page reporting need the balloon: add --balloon true"
            );
        }
        if settings.min_memory.is_some_and(|minimum| minimum < MEMORY_MIN) {
            fail_at!("min_memory", Invalid, "the minimum must be 0, or at least {MEMORY_MIN}");
        }
        if let Some(minimum) = settings.min_memory
            && minimum > self.memory
        {
            fail_at!(
                "min_memory",
                Invalid,
                "the minimum of {minimum} is more than the VM's memory of {memory}: lower it with \
                 --min-memory",
                memory = self.memory
            );
        }
        Ok(())
    }

    fn check_display_settings(&self) -> Result<()> {
        let settings = &self.settings;
        let memory = settings.display_memory;
        let sizes = display_memory_sizes(settings.display);
        if !has_adjustable_memory(settings.display) && !sizes.contains(&memory) {
            let model = settings.display;
            fail_at!("display_memory", Invalid, "the memory of the display {model} cannot be set");
        }
        if !memory.is_power_of_two() || !sizes.contains(&memory) {
            fail_at!(
                "display_memory",
                Invalid,
                "the memory of the display {model} must be a power of two from {least} to {most} MiB",
                model = settings.display,
                least = sizes.start(),
                most = sizes.end()
            );
        }
        let redirections_max = if settings.spice { USB_REDIRECTIONS_MAX } else { 0 };
        if settings.usb_redirection > redirections_max {
            fail_at!(
                "usb_redirection",
                Invalid,
                "USB redirection needs --spice true, and has at most {USB_REDIRECTIONS_MAX} channels"
            );
        }
        Ok(())
    }

    /// Removes the settings that a host cannot provide, and returns them.
    pub(crate) fn remove_unsupported(
        &mut self,
        capabilities: &Capabilities,
    ) -> Vec<UnsupportedSetting> {
        let mut removed = Vec::new();
        let settings = &mut self.settings;

        let mut missing_flags = settings.cpu_flags.clone();
        missing_flags.retain(|name, is_on| is_on && capabilities.processor.lacks(name));
        if !missing_flags.is_empty() {
            let value = missing_flags.to_string();
            removed.push(UnsupportedSetting { item: HardwareItem::CpuFlags, value });
            settings.cpu_flags.retain(|name, is_on| !is_on || !capabilities.processor.lacks(name));
        }

        if let Some(hyperv) = &mut settings.hyperv
            && self.kvm
        {
            let mut missing = HyperV::default();
            missing.enlightenments.clone_from(&hyperv.enlightenments);
            missing.enlightenments.retain(|&feature| !capabilities.has_enlightenment(feature));
            if !missing.enlightenments.is_empty() {
                let value = missing.to_string();
                removed.push(UnsupportedSetting { item: HardwareItem::Hyperv, value });
                hyperv.enlightenments.retain(|feature| !missing.enlightenments.contains(feature));
                remove_incomplete(hyperv);
            }
        }

        if settings.spice && !capabilities.spice {
            removed.push(UnsupportedSetting { item: HardwareItem::Spice, value: true.to_string() });
            settings.spice = false;
            settings.spice_port = None;
            settings.usb_redirection = 0;
        }
        if !capabilities.has_display(settings.display) {
            let value = settings.display.to_string();
            removed.push(UnsupportedSetting { item: HardwareItem::Display, value });
            settings.display = DisplayModel::Vga;
        }
        removed
    }
}

/// Removes each enlightenment that lacks one which it needs. Those come earlier in the order.
fn remove_incomplete(hyperv: &mut HyperV) {
    for enlightenment in Enlightenment::ALL {
        let requirements = enlightenment.requirements();
        if !requirements.iter().all(|feature| hyperv.enlightenments.contains(feature)) {
            hyperv.enlightenments.remove(enlightenment);
        }
    }
}

/// Returns the sizes in MiB that QEMU gives a graphics card without changing them.
pub(crate) fn display_memory_sizes(model: DisplayModel) -> RangeInclusive<u32> {
    match model {
        DisplayModel::Vga | DisplayModel::Vmvga => 1..=512,
        DisplayModel::Qxl => 8..=256,
        DisplayModel::Bochs => 4..=256,
        _ => DEFAULT_DISPLAY_MEMORY..=DEFAULT_DISPLAY_MEMORY,
    }
}

pub(super) fn has_adjustable_memory(model: DisplayModel) -> bool {
    display_memory_sizes(model).count() > 1
}
