//! Tests of the spellings of devices.

use serde_json::json;

use super::*;

#[test]
fn selectors_are_read_as_in_proxmox_ve() {
    for (text, expected) in [
        ("0f:00", "PCI 0000:0f:00"),
        ("00:1A.1", "PCI 0000:00:1a.1"),
        ("0000:2d:00.4", "PCI 0000:2d:00.4"),
        ("10000:e1:00.0", "PCI 10000:e1:00.0"),
        ("0020:1610", "USB 0020:1610"),
        ("3-8", "USB 3-8"),
        ("/dev/net/tun", "char /dev/net/tun"),
        ("1-1.4.2", "USB 1-1.4.2"),
    ] {
        let parsed = match text.parse().unwrap() {
            DeviceSelector::Pci(address) => format!("PCI {address}"),
            DeviceSelector::Usb(selector) => format!("USB {selector}"),
            DeviceSelector::Char(path) => format!("char {}", path.as_str()),
        };
        assert_eq!(parsed, expected);
    }
    for text in ["", "01:20", "01:00.8", "+1:00", "0:0:01:00", "3-", "3-0", "3-1/..", "46d:c52b"] {
        assert!(text.parse::<DeviceSelector>().is_err(), "{text}");
    }
}

#[test]
fn mapping_needs_the_keys_of_one_bus() {
    let parse = |table| serde_json::from_value::<DeviceMapping>(table);
    assert!(parse(json!({"pci": "01:00", "id": "10de:1b80", "rom": "/a.rom"})).is_ok());
    for table in [
        json!({}),
        json!({"pci": "01:00"}),
        json!({"pci": "01:00", "id": "10de:1b80", "usb": "3-8"}),
        json!({"pci": "01:00", "id": "10de:1b80", "rom": "a.rom"}),
        json!({"usb": "3-8", "rom": "/a.rom"}),
        json!({"usb": "3-8", "char": "/dev/net/tun"}),
        json!({"char": "/etc/shadow"}),
        json!({"char": "/dev/../etc/shadow"}),
        json!({"char": "/dev/shm/tun"}),
    ] {
        assert!(parse(table.clone()).is_err(), "{table}");
    }
}

#[test]
fn request_for_a_device_names_no_address_or_file() {
    let options: DeviceOptions = "gpu,pcie=1,rombar=0,x-vga=1".parse().unwrap();
    assert_eq!([options.pcie, options.rombar, options.x_vga], [true, false, true].map(Some));
    for text in [
        "0000:01:00.0",
        "3-8",
        "gpu,romfile=a.rom",
        "gpu,pcie",
        "gpu,pcie=2",
        "a'b",
        "",
        "/dev/mem",
        "gpu,gid=-1",
    ] {
        assert!(text.parse::<DeviceOptions>().is_err(), "{text}");
    }
}
