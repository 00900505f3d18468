//! The hardware fields of disks, network cards and CD drives. `table.rs` explains the entries.

use super::description::{
    Blank, Control, DeviceField, Input, Placement, choice, literal, translated,
};
use super::value::{FieldValue, store};
use crate::vm::details::{CdDetails, DiskDetails, NicDetails};
use crate::vm::hardware::ValueError;
use crate::vm::hardware::devices::{CdOptions, DiskOptions, NicOptions};
use crate::vm::options::VLAN_TAGS;
use crate::vm::size::ByteSize;

/// The name of the field for a disk's size, which has its own syntax and its own place in a row.
pub const DISK_SIZE: &str = "size";

/// The fields of a disk, apart from its storage.
pub static DISK_FIELDS: &[DeviceField<DiskOptions, DiskDetails>] = &[
    DeviceField {
        key: DISK_SIZE,
        name: DISK_SIZE,
        control: Control {
            label: translated("Disk size", "磁碟大小"),
            help: Some(translated(
                "In GiB, or with a unit, such as `512M`. It can grow later, but not shrink.",
                "以 GiB 計，或加上單位，例如 `512M`。之後可以擴大，但無法縮小。",
            )),
            input: Input::Text,
            blank: Blank::Default(translated(
                "32 GiB; 64 GiB for Windows",
                "32 GiB；Windows 為 64 GiB",
            )),
            placement: Placement::Common(1),
            usual: None,
        },
        set: |disk, text| {
            disk.size = Some(ByteSize::parse_disk(text)?);
            Ok(())
        },
        get: |disk| Some(disk.size.to_string()),
    },
    DeviceField {
        key: "bus",
        name: "bus",
        control: Control {
            label: translated("Disk bus", "磁碟匯流排"),
            help: Some(translated(
                "The guest needs a driver for the bus of the disk that it boots from.",
                "客體必須有開機磁碟所在匯流排的驅動程式。",
            )),
            input: Input::Choice(&[
                choice("virtio", "VirtIO Block"),
                choice("scsi", "SCSI"),
                choice("sata", "SATA"),
                choice("ide", "IDE"),
            ]),
            blank: Blank::Default(translated(
                "VirtIO; SATA for Windows",
                "VirtIO；Windows 為 SATA",
            )),
            placement: Placement::Advanced,
            usual: None,
        },
        set: |disk, text| store(&mut disk.bus, text),
        get: |disk| disk.bus.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "port",
        name: "port",
        control: Control {
            label: translated("Disk port", "磁碟連接埠"),
            help: Some(translated(
                "Its number on a SCSI, SATA or IDE bus.",
                "在 SCSI、SATA 或 IDE 匯流排上的編號。",
            )),
            input: Input::Text,
            blank: Blank::Default(translated("a free one", "未使用的一個")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |disk, text| store(&mut disk.port, text),
        get: |disk| disk.port.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "cache",
        name: "cache",
        control: Control {
            label: translated("Cache", "快取"),
            help: Some(translated(
                "With unsafe, a crash of the host can destroy the guest's file system.",
                "使用 unsafe 時，主機當機可能損毀客體的檔案系統。",
            )),
            input: Input::Choice(&[
                choice("none", "none"),
                choice("writeback", "writeback"),
                choice("writethrough", "writethrough"),
                choice("directsync", "directsync"),
                choice("unsafe", "unsafe"),
            ]),
            blank: Blank::Default(literal("none")),
            placement: Placement::Rare,
            usual: Some("none"),
        },
        set: |disk, text| store(&mut disk.cache, text),
        get: |disk| disk.cache.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "discard",
        name: "discard",
        control: Control {
            label: literal("Discard"),
            help: Some(translated(
                "Space that the guest trims returns to the storage.",
                "客體釋放的空間會還給儲存。",
            )),
            input: Input::Switch,
            blank: Blank::Default(translated("Yes", "是")),
            placement: Placement::Rare,
            usual: Some("true"),
        },
        set: |disk, text| store(&mut disk.discard, text),
        get: |disk| disk.discard.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "ssd",
        name: "ssd",
        control: Control {
            label: translated("SSD emulation", "SSD 模擬"),
            help: Some(translated(
                "Not on the bus VirtIO Block.",
                "不適用於 VirtIO Block 匯流排。",
            )),
            input: Input::Switch,
            blank: Blank::Default(translated("No", "否")),
            placement: Placement::Rare,
            usual: Some("false"),
        },
        set: |disk, text| store(&mut disk.ssd, text),
        get: |disk| disk.ssd.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "backup",
        name: "backup",
        control: Control {
            label: translated("Include in backups", "納入備份"),
            help: None,
            input: Input::Switch,
            blank: Blank::Default(translated("Yes", "是")),
            placement: Placement::Rare,
            usual: Some("true"),
        },
        set: |disk, text| store(&mut disk.backup, text),
        get: |disk| disk.backup.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "serial",
        name: "serial",
        control: Control {
            label: translated("Serial number", "序號"),
            help: Some(translated(
                "Linux shows it in `/dev/disk/by-id`. `none` removes it.",
                "Linux 會顯示於 `/dev/disk/by-id`。`none` 表示移除。",
            )),
            input: Input::Text,
            blank: Blank::Default(translated("None", "無")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |disk, text| store(&mut disk.serial, text),
        get: |disk| disk.serial.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "address",
        name: "disk_address",
        control: Control {
            label: translated("Disk's PCI address", "磁碟的 PCI 位址"),
            help: Some(translated(
                "For VirtIO Block, such as `00:10.0`.",
                "用於 VirtIO Block，例如 `00:10.0`。",
            )),
            input: Input::Text,
            blank: Blank::Default(translated("a free one", "未使用的一個")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |disk, text| store(&mut disk.address, text),
        get: |disk| disk.address.as_ref().map(FieldValue::format),
    },
];

/// The fields of a network card, apart from its network.
pub static NIC_FIELDS: &[DeviceField<NicOptions, NicDetails>] = &[
    DeviceField {
        key: "tag",
        name: "tag",
        control: Control {
            label: translated("VLAN tag", "VLAN 標籤"),
            help: None,
            input: Input::Text,
            blank: Blank::Unset(translated("No VLAN", "不使用 VLAN")),
            placement: Placement::Common(1),
            usual: None,
        },
        set: |nic, text| {
            nic.tag = Some(parse_vlan_tag(text)?);
            Ok(())
        },
        get: |nic| nic.tag.map(|tag| tag.to_string()),
    },
    DeviceField {
        key: "mac",
        name: "mac",
        control: Control {
            label: translated("MAC address", "MAC 位址"),
            help: None,
            input: Input::Text,
            blank: Blank::Default(translated("random", "隨機")),
            placement: Placement::Advanced,
            usual: None,
        },
        set: |nic, text| store(&mut nic.mac, text),
        get: |nic| Some(nic.mac.clone()),
    },
    DeviceField {
        key: "model",
        name: "model",
        control: Control {
            label: translated("Card model", "網路卡型號"),
            help: None,
            input: Input::Choice(&[
                choice("virtio", "VirtIO"),
                choice("e1000e", "Intel E1000E"),
                choice("e1000", "Intel E1000"),
                choice("rtl8139", "Realtek RTL8139"),
                choice("vmxnet3", "VMware vmxnet3"),
            ]),
            blank: Blank::Default(translated(
                "VirtIO; E1000E for Windows",
                "VirtIO；Windows 為 E1000E",
            )),
            placement: Placement::Advanced,
            usual: Some("virtio"),
        },
        set: |nic, text| store(&mut nic.model, text),
        get: |nic| nic.model.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "queues",
        name: "queues",
        control: Control {
            label: translated("Queues", "佇列數"),
            help: Some(translated(
                "For a VirtIO card with much traffic, up to the number of cores.",
                "供流量大的 VirtIO 網路卡使用，最多與核心數相同。",
            )),
            input: Input::Text,
            blank: Blank::Default(literal("1")),
            placement: Placement::Rare,
            usual: Some("1"),
        },
        set: |nic, text| store(&mut nic.queues, text),
        get: |nic| nic.queues.as_ref().map(FieldValue::format),
    },
    DeviceField {
        key: "address",
        name: "net_address",
        control: Control {
            label: translated("Card's PCI address", "網路卡的 PCI 位址"),
            help: Some(translated(
                "Such as `00:12.0`. Linux names the interface after it.",
                "例如 `00:12.0`。Linux 依此命名網路介面。",
            )),
            input: Input::Text,
            blank: Blank::Default(translated("a free one", "未使用的一個")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |nic, text| store(&mut nic.address, text),
        get: |nic| nic.address.as_ref().map(FieldValue::format),
    },
];

/// The fields of a CD drive, apart from its image.
pub static CD_FIELDS: &[DeviceField<CdOptions, CdDetails>] = &[
    DeviceField {
        key: "bus",
        name: "cd_bus",
        control: Control {
            label: translated("Bus", "匯流排"),
            help: None,
            input: Input::Choice(&[
                choice("sata", "SATA"),
                choice("ide", "IDE"),
                choice("scsi", "SCSI"),
            ]),
            blank: Blank::Default(translated("SATA; IDE on i440fx", "SATA；i440fx 為 IDE")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |cd, text| store(&mut cd.bus, text),
        get: |cd| Some(cd.bus.clone()),
    },
    DeviceField {
        key: "port",
        name: "cd_port",
        control: Control {
            label: translated("Port", "連接埠"),
            help: None,
            input: Input::Text,
            blank: Blank::Default(translated("a free one", "未使用的一個")),
            placement: Placement::Rare,
            usual: None,
        },
        set: |cd, text| store(&mut cd.port, text),
        get: |cd| Some(cd.port.to_string()),
    },
];

fn parse_vlan_tag(text: &str) -> Result<u16, ValueError> {
    match text.parse() {
        Ok(tag) if VLAN_TAGS.contains(&tag) => Ok(tag),
        _ => Err(ValueError::VlanTag),
    }
}
