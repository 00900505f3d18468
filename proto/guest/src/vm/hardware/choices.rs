//! The hardware settings that have a fixed list of values.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::text::text_from_json;
use crate::vm::size::ByteSize;

/// The bus of a disk or a CD drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Bus {
    /// VirtIO block. A CD drive cannot be on it.
    Virtio,
    /// SCSI.
    Scsi,
    /// SATA.
    Sata,
    /// IDE, which only the chipset i440fx has.
    Ide,
}

/// How the host caches a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CacheMode {
    /// Direct I/O, which bypasses the host's page cache.
    None,
    /// The host's page cache, which the guest flushes.
    Writeback,
    /// The host's page cache for reads. Each write is flushed.
    Writethrough,
    /// Direct I/O. Each write is flushed.
    Directsync,
    /// The host's page cache. Flushes are ignored.
    Unsafe,
}

/// The model of a network card.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CardModel {
    /// VirtIO.
    Virtio,
    /// Intel 82574L, for which Windows has a driver.
    E1000e,
    /// Intel 82540EM.
    E1000,
    /// Realtek RTL8139.
    Rtl8139,
    /// VMware's vmxnet3.
    Vmxnet3,
}

/// The model of the SCSI controllers, and how disks share them. The names are those of Proxmox VE.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ScsiController {
    /// One controller has all disks.
    VirtioScsiPci,
    /// Each disk has its own controller, and so its own I/O thread.
    VirtioScsiSingle,
    /// LSI 53C895A, which has seven ports.
    Lsi,
    /// MegaRAID SAS 8708EM2.
    Megasas,
    /// VMware's PVSCSI.
    Pvscsi,
}

/// The size of the UEFI firmware's flash. Its variables fit only that size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum FirmwareSize {
    /// The old layout of 2 MiB.
    #[serde(rename = "2m")]
    TwoMib,
    /// The layout of 4 MiB.
    #[serde(rename = "4m")]
    FourMib,
}

/// The interface of an emulated TPM 2.0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum TpmModel {
    /// No TPM.
    None,
    /// The Command Response Buffer interface.
    Crb,
    /// The FIFO interface, which Proxmox VE uses.
    Tis,
}

/// The model of the graphics card. The names are those of libvirt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DisplayModel {
    /// Standard VGA.
    Vga,
    /// VirtIO GPU.
    Virtio,
    /// QXL, for SPICE.
    Qxl,
    /// VMware's SVGA.
    Vmvga,
    /// Cirrus Logic, for old guests.
    Cirrus,
    /// A frame buffer without VGA, for UEFI guests.
    Bochs,
    /// No card and no screen. The serial console remains.
    None,
}

/// The model of the sound card.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum SoundModel {
    /// No card.
    None,
    /// Intel HD Audio of ICH9.
    Ich9,
    /// Intel HD Audio of ICH6.
    Ich6,
    /// AC97.
    Ac97,
}

/// The time that the hardware clock shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ClockBase {
    /// UTC.
    Utc,
    /// The host's local time, which Windows expects.
    Localtime,
}

/// What happens when the guest stops feeding its watchdog, an Intel 6300ESB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WatchdogAction {
    /// The VM has no such watchdog.
    None,
    /// The VM is reset.
    Reset,
    /// The VM is stopped at once.
    Poweroff,
    /// The guest is asked to shut down.
    Shutdown,
    /// The VM is paused.
    Pause,
}

/// The operating system of a VM.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OsType {
    /// Linux, or any other system with VirtIO drivers.
    #[default]
    Linux,
    /// Windows: a TPM, and devices for which its installer has drivers.
    Windows,
}

impl OsType {
    /// Returns the size of a new disk for which none is given.
    pub fn default_disk_size(self) -> ByteSize {
        match self {
            Self::Linux => ByteSize::gib(32),
            Self::Windows => ByteSize::gib(64),
        }
    }
}

/// The firmware of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Firmware {
    /// SeaBIOS.
    Bios,
    /// OVMF.
    Uefi,
    /// OVMF with Secure Boot and Microsoft's keys.
    UefiSecure,
}

text_from_json!(Bus, CacheMode, CardModel, ScsiController);
text_from_json!(Firmware, FirmwareSize, OsType, TpmModel);
text_from_json!(ClockBase, DisplayModel, SoundModel, WatchdogAction);
