//! Builds, changes and checks a [`Platform`], and reads one from libvirt's XML.
//!
//! A platform is a VM's memory, processor, machine type and firmware. The plans call these
//! functions with the capabilities and the limits of the host on which the VM will run.

use std::collections::BTreeMap;

use peerage_guest::vm::{ByteSize, Firmware, HardwareItem, OsType, VmChanges, VmOptions};
use roxmltree::Node;

use crate::capabilities::{Capabilities, Limits};
use crate::models::CpuModel;
use crate::spec::{FirmwareFile, Platform};
use crate::xml::{number, select, text, value};
use crate::{Result, fail, fail_at};

/// The default CPU models, of which the first usable one is taken. They run on Intel and on AMD, so
/// a VM can move between hosts, and they have the x86-64-v2 level that current guests need.
const DEFAULT_CPUS: [&str; 2] = ["Westmere", "Nehalem"];

const MEMORY_MIN: ByteSize = ByteSize::mib(32);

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

impl Platform {
    /// Returns the platform of a new VM.
    pub(crate) fn new(
        options: &VmOptions,
        capabilities: &Capabilities,
        limits: Limits,
    ) -> Result<Self> {
        let preset = Preset::for_os(options.os);
        let firmware = options.firmware.unwrap_or(preset.firmware);
        if firmware != Firmware::Bios && !capabilities.uefi {
            fail!(Refused, "this node has no UEFI firmware: install the package ovmf (edk2-ovmf)");
        }
        if preset.tpm && !capabilities.tpm {
            fail!(
                Refused,
                "this node cannot emulate a TPM: install the package swtpm-tools, and restart \
                 libvirt"
            );
        }

        let mut platform = Self {
            memory: preset.memory.min(limits.memory),
            cores: preset.cores.min(limits.cores),
            cpu: default_cpu(capabilities),
            machine: capabilities.machine.clone(),
            kvm: capabilities.kvm,
            os: options.os,
            firmware,
            nvram: None,
            loader: None,
            nvram_template: None,
            tpm: preset.tpm,
        };
        platform.set_memory(options.memory.unwrap_or(platform.memory), limits)?;
        platform.set_cores(options.cores.unwrap_or(platform.cores), limits)?;
        if let Some(cpu) = &options.cpu {
            platform.set_cpu(cpu, capabilities)?;
        }
        Ok(platform)
    }

    /// Applies a user's changes.
    pub(crate) fn change(
        &mut self,
        changes: &VmChanges,
        capabilities: &Capabilities,
        limits: Limits,
    ) -> Result<()> {
        if let Some(memory) = changes.memory {
            self.set_memory(memory, limits)?;
        }
        if let Some(cores) = changes.cores {
            self.set_cores(cores, limits)?;
        }
        if let Some(cpu) = &changes.cpu {
            self.set_cpu(cpu, capabilities)?;
        }
        Ok(())
    }

    /// Checks a clone's copy of a platform against the limits for new VMs, by passing its
    /// values through the setters again. That also rounds the memory up to whole mebibytes.
    pub(crate) fn prepare_clone(&mut self, limits: Limits) -> Result<()> {
        self.set_memory(self.memory, limits)?;
        self.set_cores(self.cores, limits)
    }

    /// Reduces or replaces the hardware of a backup that this host cannot provide. Returns a
    /// warning for each change.
    pub(crate) fn prepare_restore(
        &mut self,
        capabilities: &Capabilities,
        limits: Limits,
    ) -> Result<Vec<String>> {
        let saved = self.clone();
        if saved.tpm && !capabilities.tpm {
            fail!(
                Refused,
                "this node cannot emulate a TPM: install the package swtpm-tools, and restart \
                 libvirt"
            );
        }

        self.set_memory(saved.memory.min(limits.memory), limits)?;
        self.set_cores(saved.cores.min(limits.cores), limits)?;
        self.kvm = saved.kvm && capabilities.kvm;

        let can_run_cpu = saved.cpu == CpuModel::HostModel || capabilities.can_run(&saved.cpu);
        if !can_run_cpu {
            self.cpu = default_cpu(capabilities);
        }
        if !capabilities.machines.contains(&saved.machine) {
            // The host's default machine has the q35 chipset. It can replace only another version
            // of q35, because the PCI addresses of the devices depend on the chipset.
            if !saved.machine.contains("q35") {
                fail!(
                    Refused,
                    "the target's QEMU does not have the machine type {machine}: upgrade it",
                    machine = saved.machine
                );
            }
            self.machine.clone_from(&capabilities.machine);
        }

        Ok(self.replacement_warnings(saved))
    }

    /// Returns a warning for each item that differs from the platform in the backup.
    fn replacement_warnings(&self, saved: Self) -> Vec<String> {
        let items = [
            (HardwareItem::Memory, saved.memory.aligned().to_string(), self.memory.to_string()),
            (HardwareItem::Cores, saved.cores.to_string(), self.cores.to_string()),
            (HardwareItem::Kvm, saved.kvm.to_string(), self.kvm.to_string()),
            (HardwareItem::Cpu, saved.cpu.to_string(), self.cpu.to_string()),
            (HardwareItem::Machine, saved.machine, self.machine.clone()),
        ];
        let mut warnings = Vec::new();
        for (item, old, new) in items {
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
            fail!(
                Refused,
                "the target's QEMU does not have the machine type {machine}: upgrade it"
            );
        }
        if self.tpm && !capabilities.tpm {
            fail!(Refused, "the target cannot emulate a TPM: install the package swtpm-tools");
        }
        Ok(())
    }

    /// Reads the platform of a `<domain>`.
    pub(crate) fn parse(root: Node<'_, '_>) -> Self {
        let loader = parse_firmware_file(root, "os/loader");
        let firmware = parse_firmware_kind(root, loader.as_ref());

        // Only Windows gets a clock in local time, so the clock identifies the operating system.
        let has_local_time = value(root, "clock@offset") == Some("localtime");
        let memory_kib: u64 = number(root, "memory").unwrap_or(0);
        let cpu = match value(root, "cpu@mode") {
            Some("host-passthrough") => CpuModel::Host,
            Some("host-model") => CpuModel::HostModel,
            _ => value(root, "cpu/model").unwrap_or("qemu64").into(),
        };
        Self {
            memory: ByteSize(memory_kib.saturating_mul(1024)),
            cores: number(root, "vcpu").unwrap_or(1),
            cpu,
            machine: text(root, "os/type@machine").unwrap_or_default(),
            kvm: value(root, "@type") == Some("kvm"),
            os: if has_local_time { OsType::Windows } else { OsType::Linux },
            firmware,
            nvram: parse_firmware_file(root, "os/nvram"),
            loader,
            nvram_template: text(root, "os/nvram@template"),
            tpm: !select(root, "devices/tpm").is_empty(),
        }
    }

    /// Returns each setting as text. Comparing two summaries reveals the changes that await a
    /// restart, and edits with virsh. `configured` is the platform that peerage has stored.
    pub(crate) fn summary(&self, configured: &Self) -> BTreeMap<HardwareItem, String> {
        let mut items = BTreeMap::from([
            (HardwareItem::Memory, self.memory.aligned().to_string()),
            (HardwareItem::Cores, self.cores.to_string()),
            (HardwareItem::Machine, self.machine.clone()),
            (HardwareItem::Kvm, self.kvm.to_string()),
            (HardwareItem::Uefi, (self.firmware != Firmware::Bios).to_string()),
            (HardwareItem::Tpm, self.tpm.to_string()),
            (HardwareItem::Localtime, (self.os == OsType::Windows).to_string()),
        ]);
        // libvirt replaces host-model with a concrete model when the VM starts, which would look
        // like a change.
        if configured.cpu != CpuModel::HostModel {
            items.insert(HardwareItem::Cpu, self.cpu.to_string());
        }
        items
    }

    /// Returns the platform that a live migration must reproduce. Each field that a user can
    /// change comes from the `running` domain.
    pub(crate) fn without_pending_changes(&self, running: &Self) -> Self {
        // host-model is kept. In the running VM, libvirt has expanded it into a model and a list of
        // features, and a platform cannot hold that list.
        let cpu = if self.cpu == CpuModel::HostModel { &self.cpu } else { &running.cpu };
        Self { memory: running.memory, cores: running.cores, cpu: cpu.clone(), ..self.clone() }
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

    /// Sets the CPU model. Also accepts Proxmox VE's names for the levels of x86-64.
    fn set_cpu(&mut self, name: &str, capabilities: &Capabilities) -> Result<()> {
        let model = match name.to_ascii_lowercase().as_str() {
            "x86-64-v2" => "Nehalem",
            "x86-64-v2-aes" => "Westmere",
            _ => name,
        };
        if model == "host" && !self.kvm {
            fail_at!("cpu", Invalid, "the CPU model host needs KVM, and this VM is emulated");
        }
        let usable = &capabilities.cpus;
        let Some(model) = usable.iter().find(|cpu| cpu.eq_ignore_ascii_case(model)) else {
            fail_at!(
                "cpu",
                Invalid,
                "this node cannot run the CPU model {name:?}; it can run: {}",
                usable.join(", ")
            );
        };
        self.cpu = model.as_str().into();
        Ok(())
    }
}

fn default_cpu(capabilities: &Capabilities) -> CpuModel {
    for model in DEFAULT_CPUS.map(CpuModel::from) {
        if capabilities.can_run(&model) {
            return model;
        }
    }
    CpuModel::from("qemu64")
}

/// Reads the kind of firmware. A UEFI domain names its `loader`, or lets libvirt select one.
fn parse_firmware_kind(root: Node<'_, '_>, loader: Option<&FirmwareFile>) -> Firmware {
    let is_uefi = value(root, "os@firmware") == Some("efi") || loader.is_some();
    if !is_uefi {
        return Firmware::Bios;
    }

    let has_secure_loader = value(root, "os/loader@secure") == Some("yes");
    // libvirt selects a firmware with Secure Boot, unless that feature is turned off.
    let selects_secure_loader =
        loader.is_none() && value(root, "os/firmware/feature@enabled") != Some("no");
    if has_secure_loader || selects_secure_loader { Firmware::UefiSecure } else { Firmware::Uefi }
}

fn parse_firmware_file(root: Node<'_, '_>, path: &str) -> Option<FirmwareFile> {
    let node = *select(root, path).first()?;
    Some(FirmwareFile { path: node.text()?.to_owned(), format: text(node, "@format") })
}
