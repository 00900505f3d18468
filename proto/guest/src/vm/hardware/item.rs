//! The names of the parts and options of a VM, as pending changes and forms use them.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A part or an option of a VM.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HardwareItem {
    /// The memory.
    Memory,
    /// The number of cores.
    Cores,
    /// The CPU model.
    Cpu,
    /// The machine type.
    Machine,
    /// Whether it uses KVM.
    Kvm,
    /// The operating system.
    Os,
    /// The firmware.
    Firmware,
    /// Whether the firmware is UEFI.
    Uefi,
    /// Whether it has a TPM.
    Tpm,
    /// Whether its clock shows local time.
    Localtime,
    /// The image in the CD drive.
    Cdrom,
    /// The boot order.
    Boot,
    /// Whether it starts when its host boots.
    Onboot,
    /// Whether it is protected from removal.
    Protection,
    /// Whether its secrets are kept beside its disks.
    Secrets,
    /// The cloud-init settings.
    #[serde(rename = "cloud-init")]
    CloudInit,
    /// The number of sockets.
    Sockets,
    /// The number of threads of a core.
    Threads,
    /// Whether it has NUMA nodes.
    Numa,
    /// The CPU flags.
    CpuFlags,
    /// Whether KVM is hidden.
    HideKvm,
    /// The Hyper-V enlightenments.
    Hyperv,
    /// The memory balloon.
    Balloon,
    /// The least memory that ballooning leaves.
    MinMemory,
    /// Free page reporting.
    FreePageReporting,
    /// The size of the firmware.
    FirmwareSize,
    /// The kind of SCSI controller.
    ScsiController,
    /// The graphics card.
    Display,
    /// The memory of the graphics card.
    DisplayMemory,
    /// The USB tablet.
    Tablet,
    /// SPICE.
    Spice,
    /// The sound card.
    Sound,
    /// USB redirection.
    UsbRedirection,
    /// The hardware clock.
    Clock,
    /// The timer HPET.
    Hpet,
    /// The watchdog.
    Watchdog,
    /// The SMBIOS strings.
    Smbios,
    /// The generation ID.
    GenerationId,
    /// The PCI controllers.
    PciControllers,
    /// The PCI addresses of the built-in devices.
    PciAddresses,
    /// The hardware revision.
    HardwareRevision,
    /// Any other item, such as the device `disk1`, or a field of a newer version.
    #[serde(untagged)]
    Named(String),
}

impl HardwareItem {
    /// Returns its name in JSON, in tables and in forms.
    pub fn as_str(&self) -> &str {
        match self {
            Self::Memory => "memory",
            Self::Cores => "cores",
            Self::Cpu => "cpu",
            Self::Machine => "machine",
            Self::Kvm => "kvm",
            Self::Os => "os",
            Self::Firmware => "firmware",
            Self::Uefi => "uefi",
            Self::Tpm => "tpm",
            Self::Localtime => "localtime",
            Self::Cdrom => "cdrom",
            Self::Boot => "boot",
            Self::Onboot => "onboot",
            Self::Protection => "protection",
            Self::Secrets => "secrets",
            Self::CloudInit => "cloud-init",
            Self::Sockets => "sockets",
            Self::Threads => "threads",
            Self::Numa => "numa",
            Self::CpuFlags => "cpu_flags",
            Self::HideKvm => "hide_kvm",
            Self::Hyperv => "hyperv",
            Self::Balloon => "balloon",
            Self::MinMemory => "min_memory",
            Self::FreePageReporting => "free_page_reporting",
            Self::FirmwareSize => "firmware_size",
            Self::ScsiController => "scsi_controller",
            Self::Display => "display",
            Self::DisplayMemory => "display_memory",
            Self::Tablet => "tablet",
            Self::Spice => "spice",
            Self::Sound => "sound",
            Self::UsbRedirection => "usb_redirection",
            Self::Clock => "clock",
            Self::Hpet => "hpet",
            Self::Watchdog => "watchdog",
            Self::Smbios => "smbios",
            Self::GenerationId => "generation_id",
            Self::PciControllers => "pci_controllers",
            Self::PciAddresses => "pci_addresses",
            Self::HardwareRevision => "hardware_revision",
            Self::Named(name) => name,
        }
    }
}

impl fmt::Display for HardwareItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}
