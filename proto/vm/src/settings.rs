//! The parts of a spec that release 0.3 lacks. Their JSON is a stored format.
//!
//! The default of each field is the hardware that 0.3 gives to every VM, and must never change. A
//! spec with only defaults omits them, and so stays readable for 0.3. A new VM gets other values
//! explicitly, which is why an upgrade of peerage cannot change what a guest sees.

use std::collections::BTreeSet;
use std::net::IpAddr;

use peerage_guest::vm::hardware::{
    CacheMode, ClockBase, CpuFlags, DisplayModel, HyperV, PciAddresses, PciControllers,
    ScsiController, Smbios, SoundModel, TpmModel, WatchdogAction,
};
use peerage_guest::vm::{ByteSize, VmId};
use serde::{Deserialize, Serialize};

use crate::quirks::Quirk;

/// The settings of a VM's machine. `HardwareSettings` describes them for users.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MachineSettings {
    /// The number of sockets, among which the cores are divided.
    pub sockets: u32,
    /// The number of threads of a core.
    pub threads: u32,
    /// Whether each socket is a NUMA node.
    pub numa: bool,
    /// What is added to the CPU model, or removed.
    pub cpu_flags: CpuFlags,
    /// Whether KVM's signature is hidden.
    pub hide_kvm: bool,
    /// The enlightenments. By default only Windows has some.
    pub hyperv: Option<HyperV>,
    /// Whether it has a memory balloon.
    pub balloon: bool,
    /// The memory to which the balloon may shrink it. libvirt's definition does not have this.
    pub min_memory: Option<ByteSize>,
    /// Whether the balloon reports free pages.
    pub free_page_reporting: bool,
    /// The interface of the TPM, if the platform has one.
    pub tpm_model: TpmModel,
    /// How SCSI drives share controllers.
    pub scsi_controller: ScsiController,
    /// Whether the disks use their I/O threads. It follows the host's QEMU, and no guest sees it.
    pub io_threads: bool,
    /// The number of I/O threads of a running VM, if hot-plugging has left it with more or fewer than
    /// its disks call for. Only the description of a running VM has this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub io_thread_count: Option<u8>,
    /// The graphics card.
    pub display: DisplayModel,
    /// Its memory, in MiB.
    pub display_memory: u32,
    /// Whether it has a USB tablet.
    pub tablet: bool,
    /// Whether it has SPICE.
    pub spice: bool,
    /// Where SPICE listens. Only an adoption sets this, and no other host inherits it.
    pub spice_port: Option<SpicePort>,
    /// The sound card.
    pub sound: SoundModel,
    /// The number of channels for USB redirection.
    pub usb_redirection: u8,
    /// The number of ports of the USB controller. QEMU's default is four.
    pub usb_ports: Option<u8>,
    /// The time of the hardware clock. By default only Windows has local time.
    pub clock: Option<ClockBase>,
    /// Whether it has the timer HPET.
    pub hpet: bool,
    /// What the watchdog does.
    pub watchdog: WatchdogAction,
    /// The SMBIOS strings.
    pub smbios: Smbios,
    /// The generation ID.
    pub generation_id: Option<VmId>,
    /// The controllers of PCI bus 1, 2 and so on. libvirt adds more if it needs them.
    pub pci_controllers: PciControllers,
    /// The addresses of built-in devices. libvirt places the others.
    pub pci_addresses: PciAddresses,
    /// How an adopted VM differs from the fixed hardware.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub quirks: BTreeSet<Quirk>,
}

impl MachineSettings {
    pub(crate) fn has(&self, quirk: Quirk) -> bool {
        self.quirks.contains(&quirk)
    }
}

/// The memory of a graphics card in QEMU, in MiB.
pub(crate) const DEFAULT_DISPLAY_MEMORY: u32 = 16;

impl Default for MachineSettings {
    fn default() -> Self {
        Self {
            sockets: 1,
            threads: 1,
            numa: false,
            cpu_flags: CpuFlags::default(),
            hide_kvm: false,
            hyperv: None,
            balloon: true,
            min_memory: None,
            free_page_reporting: false,
            tpm_model: TpmModel::Crb,
            scsi_controller: ScsiController::VirtioScsiPci,
            io_threads: false,
            io_thread_count: None,
            display: DisplayModel::Vga,
            display_memory: DEFAULT_DISPLAY_MEMORY,
            tablet: true,
            spice: false,
            spice_port: None,
            sound: SoundModel::None,
            usb_redirection: 0,
            usb_ports: None,
            clock: None,
            hpet: false,
            watchdog: WatchdogAction::None,
            smbios: Smbios::default(),
            generation_id: None,
            pci_controllers: PciControllers::default(),
            pci_addresses: PciAddresses::default(),
            quirks: BTreeSet::new(),
        }
    }
}

/// The TCP port on which an adopted VM's SPICE listens.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpicePort {
    /// The address. By default it is that of libvirt's qemu.conf.
    pub address: Option<IpAddr>,
    /// The port. By default libvirt chooses one at each start.
    pub port: Option<u16>,
}

impl std::fmt::Display for SpicePort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.address {
            Some(address) => write!(f, "listen={address}")?,
            None => f.write_str("listen=default")?,
        }
        match self.port {
            Some(port) => write!(f, ",port={port}"),
            None => f.write_str(",port=auto"),
        }
    }
}

/// The settings of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskSettings {
    /// Its port on a SCSI, SATA or IDE bus. By default that follows from the disk's index.
    pub port: Option<u8>,
    /// Its serial number.
    pub serial: Option<String>,
    /// How the host caches it. By default it has direct I/O wherever that is safe.
    pub cache: Option<CacheMode>,
    /// Whether the guest can free its space.
    pub discard: bool,
    /// Whether the guest sees it as an SSD.
    pub ssd: bool,
    /// Whether backups include it. libvirt's definition does not have this.
    pub backup: bool,
}

impl Default for DiskSettings {
    fn default() -> Self {
        Self { port: None, serial: None, cache: None, discard: true, ssd: false, backup: true }
    }
}

/// Returns whether a stored field has its default, and can be omitted.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
