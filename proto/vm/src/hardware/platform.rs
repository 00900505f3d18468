//! Builds and changes a [`Platform`], and fits one to another host.
//!
//! A platform is a VM's memory, processor, machine type, firmware and built-in devices. The plans
//! call these functions with the capabilities and the limits of the host on which the VM will run.

use peerage_guest::vm::hardware::{
    FIRST_REVISION, HardwareSettings, NEWEST_REVISION, PciAddresses, PciControllers,
};
use peerage_guest::vm::{ByteSize, Firmware, HardwareItem, OsType, VmChanges, VmOptions};

use super::cpu::default_cpu;
use super::machine::{MEMORY_MIN, UnsupportedSetting};
use crate::host::capabilities::{Capabilities, Limits};
use crate::models::CpuModel;
use crate::settings::MachineSettings;
use crate::spec::Platform;
use crate::{Result, fail, fail_at};

/// The default hardware for an operating system.
struct Preset {
    memory: ByteSize,
    cores: u32,
    firmware: Firmware,
    tpm: bool,
}

impl Preset {
    fn for_os(os: OsType) -> Self {
        match os {
            OsType::Linux => {
                Self { memory: ByteSize::gib(2), cores: 1, firmware: Firmware::Bios, tpm: false }
            }
            OsType::Windows => Self {
                memory: ByteSize::gib(4),
                cores: 2,
                firmware: Firmware::UefiSecure,
                tpm: true,
            },
        }
    }
}

/// What a platform is checked against.
#[derive(Clone, Copy)]
pub(crate) struct HostFacts<'h> {
    pub(crate) capabilities: &'h Capabilities,
    pub(crate) limits: Limits,
    /// The bits for a new generation ID.
    pub(crate) random: u128,
}

impl Platform {
    /// Returns the platform of a new VM.
    pub(crate) fn new(options: &VmOptions, host: HostFacts<'_>) -> Result<Self> {
        let HostFacts { capabilities, limits, random } = host;
        let preset = Preset::for_os(options.os);
        let mut platform = Self {
            memory: preset.memory.min(limits.memory),
            cores: 1,
            cpu: default_cpu(capabilities),
            machine: capabilities.machine.clone(),
            kvm: capabilities.kvm,
            os: options.os,
            firmware: options.firmware.unwrap_or(preset.firmware),
            nvram: None,
            loader: None,
            nvram_template: None,
            tpm: preset.tpm,
            revision: options.hardware_revision.unwrap_or(NEWEST_REVISION),
            settings: MachineSettings::default(),
        };
        if platform.revision == NEWEST_REVISION {
            platform.upgrade(capabilities, random);
            platform.use_newest_controllers();
        }

        // By default, each socket gets at least one core.
        let requested = &options.hardware;
        let vcpu_multiple =
            requested.sockets.unwrap_or(1).saturating_mul(requested.threads.unwrap_or(1));
        let default_cores = preset.cores.min(limits.cores).next_multiple_of(vcpu_multiple.max(1));
        // Defaults go through `change` too, so that they are checked like requested values.
        let changes = VmChanges {
            memory: Some(options.memory.unwrap_or(platform.memory)),
            cores: Some(options.cores.unwrap_or(default_cores)),
            cpu: options.cpu.clone(),
            firmware: Some(platform.firmware),
            hardware: requested.clone(),
            ..VmChanges::default()
        };
        platform.change(&changes, host)?;
        platform.check_tpm(capabilities)?;
        Ok(platform)
    }

    /// Applies a user's changes. The caller provides the files of a new firmware.
    pub(crate) fn change(&mut self, changes: &VmChanges, host: HostFacts<'_>) -> Result<()> {
        let HostFacts { capabilities, limits, random } = host;
        let requested = &changes.hardware;
        if changes.upgrade_hardware {
            self.settings.quirks.retain(|quirk| !quirk.is_missing_device());
        }
        if changes.upgrade_hardware && self.revision == FIRST_REVISION {
            self.upgrade(capabilities, random);
        }

        if let Some(memory) = changes.memory {
            self.set_memory(memory, limits)?;
        }
        let old_cores = self.cores;
        if let Some(cores) = changes.cores {
            self.set_cores(cores, limits)?;
        }
        self.set_topology(requested, old_cores);

        // The CPU model depends on KVM, and the firmware on the machine type.
        self.kvm = requested.kvm.unwrap_or(self.kvm);
        if let Some(cpu) = &changes.cpu {
            self.set_cpu(cpu, capabilities)?;
        }
        if requested.kvm.is_some() {
            self.check_kvm(capabilities)?;
        }
        if let Some(machine) = &requested.machine {
            self.set_machine(machine, capabilities)?;
        }
        self.firmware = changes.firmware.unwrap_or(self.firmware);
        if changes.firmware.is_some() || requested.machine.is_some() {
            self.check_firmware(capabilities)?;
        }

        self.apply_settings(requested, random);
        if requested.tpm.is_some() {
            self.check_tpm(capabilities)?;
        }
        self.check_settings()?;
        self.check_requested_settings(requested, capabilities)
    }

    /// Checks that the host has what the user has just asked for. A setting that was already there
    /// must not block the repair of another.
    fn check_requested_settings(
        &self,
        requested: &HardwareSettings,
        capabilities: &Capabilities,
    ) -> Result<()> {
        for UnsupportedSetting { item, value } in self.clone().remove_unsupported(capabilities) {
            match item {
                HardwareItem::CpuFlags if requested.cpu_flags.is_some() => fail_at!(
                    "cpu_flags",
                    Refused,
                    "this node's processor lacks the CPU flags {value}, or they are misspelled: \
                     leave them out, or choose another node"
                ),
                HardwareItem::Hyperv if requested.hyperv.is_some() => fail_at!(
                    "hyperv",
                    Refused,
                    "this node's KVM lacks Hyper-V's {value}: leave that out"
                ),
                HardwareItem::Spice if requested.spice.is_some() => fail_at!(
                    "spice",
                    Refused,
                    "this node's QEMU has no SPICE: on Debian, install the package \
                     qemu-system-modules-spice"
                ),
                HardwareItem::Display if requested.display.is_some() => fail_at!(
                    "display",
                    Refused,
                    "this node's QEMU lacks the display {value}: choose another, or install its \
                     module (for qxl on Debian, the package qemu-system-modules-spice)"
                ),
                _ => {}
            }
        }
        Ok(())
    }

    /// Lets the disks use their I/O threads if the revision has them, and the host's QEMU allows it.
    pub fn choose_io_threads(&mut self, capabilities: &Capabilities) {
        self.settings.io_threads =
            self.revision != FIRST_REVISION && capabilities.has_safe_io_threads();
    }

    /// Checks a clone's copy of a platform against the limits for new VMs, by passing its
    /// values through the setters again. That also rounds the memory up to whole mebibytes.
    pub(crate) fn prepare_clone(&mut self, host: HostFacts<'_>) -> Result<()> {
        self.renew_generation_id(host.random);
        self.settings.spice_port = None;
        self.set_memory(self.memory, host.limits)?;
        self.set_cores(self.cores, host.limits)
    }

    /// Reduces or replaces the hardware of a backup that this host cannot provide. Returns a
    /// warning for each change.
    pub(crate) fn prepare_restore(
        &mut self,
        capabilities: &Capabilities,
        limits: Limits,
    ) -> Result<Vec<String>> {
        let saved = self.clone();
        self.check_tpm(capabilities)?;

        self.set_memory(saved.memory.min(limits.memory), limits)?;
        self.settings.min_memory = saved.settings.min_memory.map(|least| least.min(self.memory));
        self.set_cores(saved.cores.min(limits.cores), limits)?;
        if !self.has_valid_topology() {
            self.settings.sockets = 1;
            self.settings.threads = 1;
        }
        self.kvm = saved.kvm && capabilities.kvm;

        let can_run_cpu = matches!(saved.cpu, CpuModel::HostModel | CpuModel::Maximum)
            || capabilities.can_run(&saved.cpu);
        if !can_run_cpu {
            self.cpu = default_cpu(capabilities);
        }
        if !capabilities.machines.contains(&saved.machine) {
            // Only another version of the same chipset has the same PCI addresses.
            let chipset = if saved.is_q35() { "q35" } else { "i440fx" };
            self.set_machine(chipset, capabilities)?;
        }

        let mut warnings = self.replacement_warnings(&saved);
        for UnsupportedSetting { item, value } in self.remove_unsupported(capabilities) {
            warnings.push(format!("this node cannot provide {item}={value}, so the VM loses that"));
        }
        Ok(warnings)
    }

    /// Returns the items that a host may have to reduce or replace, as text.
    fn describe_resources(&self) -> [(HardwareItem, String); 6] {
        [
            (HardwareItem::Memory, self.memory.aligned().to_string()),
            (HardwareItem::Cores, self.cores.to_string()),
            (HardwareItem::Sockets, self.settings.sockets.to_string()),
            (HardwareItem::Kvm, self.kvm.to_string()),
            (HardwareItem::Cpu, self.cpu.to_string()),
            (HardwareItem::Machine, self.machine.clone()),
        ]
    }

    /// Returns a warning for each item that differs from the platform in the backup.
    fn replacement_warnings(&self, saved: &Self) -> Vec<String> {
        let mut warnings = Vec::new();
        for ((item, old), (_, new)) in
            saved.describe_resources().into_iter().zip(self.describe_resources())
        {
            if old != new {
                warnings.push(format!(
                    "this node cannot provide the backup's {item}={old}, so the VM gets {new}"
                ));
            }
        }
        warnings
    }

    /// Checks that the target of a migration can emulate the machine and its built-in devices.
    pub(crate) fn check_migration_target(&self, capabilities: &Capabilities) -> Result<()> {
        let machine = &self.machine;
        if !capabilities.machines.contains(machine) {
            let newest =
                capabilities.newest_machine(self.is_q35()).unwrap_or(&capabilities.machine);
            fail!(
                Refused,
                "the target's QEMU does not have the machine type {machine}, and its newest is \
                 {newest}: choose one that both nodes have with `peerage guest set --machine`, and \
                 then stop the VM"
            );
        }
        if self.tpm && !capabilities.tpm {
            fail!(Refused, "the target cannot emulate a TPM: install the package swtpm-tools");
        }
        if let Some(UnsupportedSetting { item, value }) =
            self.clone().remove_unsupported(capabilities).pop()
        {
            fail!(
                Refused,
                "the target cannot provide {item}={value}: choose another node, or change that \
                 with `peerage guest set` and then stop the VM"
            );
        }
        Ok(())
    }

    fn set_memory(&mut self, memory: ByteSize, limits: Limits) -> Result<()> {
        let memory = memory.aligned();
        let limit = limits.memory;
        if !(MEMORY_MIN..=limit).contains(&memory) {
            fail_at!(
                "memory",
                Invalid,
                "the memory must be between {MEMORY_MIN} and {limit} on this node, and is {memory}"
            );
        }
        self.memory = memory;
        Ok(())
    }

    fn set_cores(&mut self, cores: u32, limits: Limits) -> Result<()> {
        let limit = limits.cores;
        if !(1..=limit).contains(&cores) {
            fail_at!(
                "cores",
                Invalid,
                "the number of cores must be between 1 and {limit} on this node, and is {cores}"
            );
        }
        self.cores = cores;
        Ok(())
    }

    /// Sets the machine type. A name without a version stands for the newest one, which is stored,
    /// so that an upgrade of QEMU changes nothing.
    pub(crate) fn set_machine(&mut self, name: &str, capabilities: &Capabilities) -> Result<()> {
        // Proxmox VE appends its own patch level, as in `pc-q35-9.2+pve1`.
        let (name, _patch_level) = name.split_once("+pve").unwrap_or((name, ""));
        let machine = match name {
            "q35" | "i440fx" | "pc" => {
                let is_q35 = name == "q35";
                capabilities.newest_machine(is_q35)
            }
            _ => capabilities.versioned_machines().find(|machine| *machine == name),
        };
        let Some(machine) = machine else {
            let newest = [true, false].map(|is_q35| capabilities.newest_machine(is_q35));
            let known: Vec<&str> = newest.into_iter().flatten().map(String::as_str).collect();
            fail_at!(
                "machine",
                Invalid,
                "this node does not have the machine type {name:?}; its newest are: {}",
                known.join(", ")
            );
        };

        let was_q35 = self.is_q35();
        self.machine.clone_from(machine);
        if self.is_q35() != was_q35 {
            self.settings.pci_controllers = PciControllers::default();
            self.settings.pci_addresses = PciAddresses::default();
        }
        Ok(())
    }

    fn check_kvm(&self, capabilities: &Capabilities) -> Result<()> {
        if self.kvm && !capabilities.kvm {
            fail_at!(
                "kvm",
                Refused,
                "this node has no KVM: enable virtualization in its firmware, and reboot it"
            );
        }
        if !self.kvm && self.cpu == CpuModel::Host {
            fail_at!("cpu", Invalid, "the CPU model host needs KVM: choose another with --cpu");
        }
        Ok(())
    }

    fn check_firmware(&self, capabilities: &Capabilities) -> Result<()> {
        if self.firmware != Firmware::Bios {
            capabilities.check_uefi()?;
        }
        if self.firmware == Firmware::UefiSecure && !self.is_q35() {
            fail_at!(
                "firmware",
                Invalid,
                "Secure Boot needs the chipset q35: with i440fx, choose --firmware uefi or bios"
            );
        }
        Ok(())
    }

    fn check_tpm(&self, capabilities: &Capabilities) -> Result<()> {
        if self.tpm && !capabilities.tpm {
            fail!(
                Refused,
                "this node cannot emulate a TPM: install the package swtpm-tools, and restart \
                 libvirt"
            );
        }
        Ok(())
    }
}
