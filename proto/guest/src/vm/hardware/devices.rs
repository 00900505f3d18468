//! What a user asks of a VM's disks, network cards and CD drives.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Bus, CacheMode, CardModel, PciLocation};
use crate::vm::names::ImageRef;
use crate::vm::size::ByteSize;

/// A new disk, or the new settings of one. An omitted setting gets its default or stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DiskOptions {
    /// The ID of its storage. The default is that of the image or of the VM's first disk, or else
    /// the one with the most free space.
    pub storage: Option<String>,
    /// Its size. The default is 32 GiB, 64 GiB for Windows, or the size of a larger image.
    pub size: Option<ByteSize>,
    /// The disk image that a new disk is a copy of. Its default size is then that of the image.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub image: Option<ImageRef>,
    /// Its bus. The default is that of the VM's first disk, or else VirtIO, or SATA for Windows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bus: Option<Bus>,
    /// Its port on a SCSI, SATA or IDE bus.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u8>,
    /// Its PCI address on the bus VirtIO, such as `00:10.0`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<PciLocation>,
    /// Its serial number, or `none`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// How the host caches it. The default is `none`, if its storage allows that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cache: Option<CacheMode>,
    /// Whether the guest can free its space. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard: Option<bool>,
    /// Whether the guest sees it as an SSD. The bus VirtIO cannot show that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssd: Option<bool>,
    /// Whether backups include it. The default is true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<bool>,
}

/// The new settings of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskChange {
    /// The disk, such as `disk0`.
    pub disk: String,
    /// Its settings, without a storage or a size.
    pub to: DiskOptions,
}

/// The new size of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskGrowth {
    /// The disk, such as `disk0`.
    pub disk: String,
    /// The size.
    pub size: ByteSize,
    /// Whether `size` is added to the current size.
    #[serde(default)]
    pub relative: bool,
}

/// The new storage of a disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DiskMove {
    /// The disk, such as `disk0`.
    pub disk: String,
    /// The ID of the storage.
    pub storage: String,
}

/// A network card.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NicOptions {
    /// The name of a vnet or a bridge.
    pub network: String,
    /// The VLAN, on a VLAN-aware bridge.
    #[serde(default)]
    pub tag: Option<u16>,
    /// The MAC address. By default a new card gets a random one, and a changed card keeps its own.
    #[serde(default)]
    pub mac: Option<String>,
    /// The model. By default a new card is VirtIO, or e1000e for Windows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<CardModel>,
    /// The number of queues of a VirtIO card. By default a new card has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<u8>,
    /// The PCI address, such as `00:12.0`, from which Linux derives the name of the interface.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<PciLocation>,
}

/// The new settings of a network card.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NicChange {
    /// The card, such as `net0`.
    pub net: String,
    /// Its network and VLAN.
    pub to: NicOptions,
}

/// A new CD drive, or the new settings of one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CdOptions {
    /// The image to put into it.
    pub iso: Option<ImageRef>,
    /// Whether to empty it.
    pub eject: bool,
    /// Its bus. By default a new drive is on SATA, or on IDE with the chipset i440fx.
    pub bus: Option<Bus>,
    /// Its port on that bus.
    pub port: Option<u8>,
}

/// The new settings of a CD drive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CdChange {
    /// The drive, such as `cdrom` or `cdrom1`.
    pub cd: String,
    /// Its settings. An omitted one stays as it is.
    pub to: CdOptions,
}
