//! Where the devices of a host go in a guest, and what their XML is.

use std::sync::LazyLock;

use peerage_guest::vm::passthrough::DeviceMappings;
use serde_json::{from_value, json};

use super::fixtures::{TestHost, domain, new_spec};
use crate::domain::Domain;
use crate::format::{HARDWARE_FORMAT, Stored as _};
use crate::passthrough::{Function, Inventory, NamedInventory};
use crate::render::assigned_domain_xml;
use crate::spec::VmSpec;

/// Returns the devices of [`TestHost`]: `gpu` with two functions, `hba`, and `key`, which is absent.
pub(super) fn test_devices() -> NamedInventory<'static> {
    static INVENTORY: LazyLock<Inventory> = LazyLock::new(|| {
        let function = |address: &str, class, group| Function {
            address: address.to_owned().try_into().unwrap(),
            id: "1234:5678".to_owned().try_into().unwrap(),
            class,
            driver: None,
            group: Some(group),
            is_virtual: false,
            bar_bytes: 0,
            host_use: None,
        };
        let pci = vec![
            function("0f:00.0", [3, 0], 1),
            function("0f:00.1", [4, 3], 1),
            function("2d:00.4", [1, 7], 2),
        ];
        Inventory { pci, ..Inventory::default() }
    });
    static MAPPINGS: LazyLock<DeviceMappings> = LazyLock::new(|| {
        let tables = json!({
            "gpu": {"pci": "0f:00", "id": "1234:5678", "rom": "/roms/it's.rom"},
            "hba": {"pci": "2d:00.4", "id": "1234:5678"},
            "key": {"usb": "3-8"},
        });
        from_value(tables).unwrap()
    });
    NamedInventory { inventory: &INVENTORY, mappings: &MAPPINGS }
}

fn definition(spec: &VmSpec) -> String {
    assigned_domain_xml(spec, "/seed", &test_devices().assignments(spec))
}

/// virt-manager 303: the ports of a card did not work on separate buses.
#[test]
fn functions_of_a_card_share_a_slot_behind_their_own_port() {
    let devices =
        json!([{"name": "gpu", "x_vga": true}, {"name": "hba", "rombar": false}, {"name": "key"}]);
    let spec = new_spec(json!({"devices": devices}));
    let spec =
        TestHost::new().changed(&spec, json!({"boot": ["device-hba", "disk0"], "template": true}));
    assert_eq!(spec.lowest_format(), HARDWARE_FORMAT);

    let defined = Domain::parse(&definition(&spec)).unwrap();
    let hostdevs = defined.devices.pci.iter().map(|hostdev| {
        let flags = [hostdev.rom.is_some(), hostdev.rombar, hostdev.x_vga].map(u8::from);
        let address = hostdev.address.unwrap();
        format!("{} {address:?} {flags:?} {:?}", hostdev.source, hostdev.boot_order)
    });
    let expected = [
        "0000:0f:00.0 [2, 0, 0] [1, 1, 1] None",
        "0000:0f:00.1 [2, 0, 1] [0, 1, 0] None",
        "0000:2d:00.4 [3, 0, 0] [0, 0, 0] Some(1)",
    ];
    assert_eq!(Vec::from_iter(hostdevs), expected);
    assert_eq!(defined.obstacles, [""; 0]);
    assert_eq!(defined.differences(&spec).unwrap(), []);
    test_devices().check_start(&spec, &defined.devices).unwrap();
}

#[test]
fn stored_spec_has_no_address_or_file_of_the_host() {
    let spec = new_spec(json!({"devices": [{"name": "gpu"}]}));
    let mut stored = serde_json::to_value(&spec).unwrap();
    assert!(!stored.to_string().contains("0f:00") && !stored.to_string().contains(".rom"));

    stored["devices"][0]["pci"] = json!("0000:00:1f.2");
    assert_eq!(from_value::<VmSpec>(stored.clone()).unwrap(), spec);
    stored["devices"][0]["name"] = json!("0000:00:1f.2");
    assert!(from_value::<VmSpec>(stored).is_err());
}

/// vm-bhyve 526: adding a device moved the others, and Windows took them for new ones.
#[test]
fn devices_keep_their_addresses_while_others_come_and_go() {
    let first = new_spec(json!({"devices": [{"name": "gpu"}, {"name": "hba"}]}));
    let changes = json!({"remove_devices": ["gpu"], "add_devices": [{"name": "key"}, {"name": "hba", "rombar": false}]});
    let second = TestHost::new().changed(&first, changes);
    assert_eq!(second.devices[0].address, first.devices[1].address);
    assert_eq!((&second.platform, &second.nics), (&first.platform, &first.nics));

    let pending = domain(&first).differences(&second).unwrap();
    let items: Vec<String> = pending.iter().map(|change| change.item.to_string()).collect();
    assert_eq!(items, ["device-gpu", "device-hba", "device-key"]);
}

#[test]
fn empty_port_is_used_before_another_is_added() {
    let hardware = json!({"pci_controllers": "pcie-root-port=00:1d.0"});
    let disks = json!([{"storage": "nas", "bus": "sata"}]);
    let devices = json!([{"name": "gpu"}, {"name": "hba"}]);
    let options = json!({"hardware": hardware, "devices": devices, "disks": disks, "nets": []});
    let plan = TestHost::new().create(options).unwrap();
    assert_eq!(Vec::from_iter(plan.spec.devices.iter().map(|device| device.address[0])), [1, 2]);
    assert_eq!(plan.spec.platform.settings.pci_controllers.0.len(), 2);
    assert!(plan.warnings.iter().any(|warning| warning.contains("another PCI Express port")));
}

#[test]
fn device_follows_a_change_of_the_chipset() {
    let spec = new_spec(json!({"devices": [{"name": "gpu"}]}));
    let spec = TestHost::new().changed(&spec, json!({"hardware": {"machine": "pc-i440fx-7.2"}}));
    assert_eq!(spec.devices[0].address[0], 0);
    assert!(!spec.to_details().devices[0].pcie);

    for (device, field) in [
        (json!({"name": "hba", "pcie": true}), "pcie"),
        (json!({"name": "hba", "x_vga": true}), "x_vga"),
        (json!({"name": "key", "rombar": false}), "device"),
        (json!({"name": "other"}), "device"),
    ] {
        let error = TestHost::new().change(&spec, json!({"add_devices": [device]}));
        assert_eq!(error.unwrap_err().field.as_deref(), Some(field));
    }
}
