//! VMs with more than ten disks.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::fixtures::{TestHost, assert_refused, domain, new_spec};
use crate::format::{FIREWALL_FORMAT, HARDWARE_FORMAT, Stored as _};
use crate::models::DiskBus;
use crate::spec::{CDS_MAX, CdDrive, DISKS_MAX, Disk, DrivePort, PciAddress, VmSpec};

fn disks(bus: &str, count: usize) -> Value {
    json!(vec![json!({"storage": "nas", "bus": bus}); count])
}

fn addresses(spec: &VmSpec) -> Vec<PciAddress> {
    spec.disks.iter().map(|disk| disk.address.unwrap()).collect()
}

#[test]
fn targets_are_letters_that_no_other_drive_has() {
    let first = new_spec(json!({})).disks.remove(0);
    for bus in [DiskBus::Virtio, DiskBus::Scsi, DiskBus::Sata, DiskBus::Ide] {
        let mut targets = BTreeSet::from(["vdz".to_owned()]);
        for index in 0..CDS_MAX {
            let port = DrivePort { bus: bus.clone(), port: index };
            assert!(targets.insert(CdDrive { index, image: None, port }.target()));
        }
        for index in 0..DISKS_MAX {
            let target = Disk { index, bus: bus.clone(), ..first.clone() }.target();
            assert!(target.bytes().all(|letter| letter.is_ascii_lowercase()), "{target}");
            assert!(targets.insert(target.clone()), "{target}");
        }
    }
}

#[test]
fn every_device_of_a_full_vm_has_an_address() {
    let nets = vec![json!({"network": "lan"}); 8];
    for machine in ["q35", "i440fx"] {
        for bus in ["virtio", "scsi", "sata"] {
            let hardware = json!({"machine": machine});
            let spec =
                new_spec(json!({"hardware": hardware, "disks": disks(bus, 20), "nets": nets}));
            let placed = &spec.platform.settings.pci_addresses.0;
            assert_eq!(placed.len(), spec.built_in_devices().len(), "{machine} {bus}");
            assert!(spec.nics.iter().all(|nic| nic.address.is_some()), "{machine} {bus}");
            assert_eq!(domain(&spec).disks.len(), 20);
        }
    }
}

#[test]
fn further_virtio_disks_follow_the_first_ten_and_move_nothing() {
    let host = TestHost::new();
    for (machine, other) in [("q35", "i440fx"), ("i440fx", "q35")] {
        let hardware = json!({"machine": machine});
        let small = host.spec(json!({"hardware": hardware, "disks": disks("virtio", 10)}));
        let large = host.changed(&small, json!({"add_disks": disks("virtio", 10)}));
        assert_eq!(large.disks[..10], small.disks);
        assert_eq!(large.nics, small.nics);
        assert!(addresses(&large).is_sorted(), "{:?}", addresses(&large));

        // A guest numbers the buses by their slots, so the new bridge must be behind the old one.
        let old_count = small.platform.settings.pci_controllers.0.len();
        let bridges = &large.platform.settings.pci_controllers.0;
        assert_eq!(bridges.len(), old_count + 1);
        assert_eq!(usize::from(bridges[old_count].address.0[0]), old_count);

        let converted = host.changed(&large, json!({"hardware": {"machine": other}}));
        assert!(addresses(&converted).is_sorted(), "{:?}", addresses(&converted));
    }
}

#[test]
fn disk_without_a_port_or_a_slot_is_refused() {
    let host = TestHost::new();
    let lsi = json!({"hardware": {"scsi_controller": "lsi"}, "disks": disks("scsi", 8)});
    assert_refused(host.create(lsi), "all 7 ports of the bus scsi");

    // libvirt lays out the buses of revision 1, so a bridge would move devices.
    let mut old =
        host.spec(json!({"hardware": {"machine": "i440fx"}, "disks": disks("virtio", 10)}));
    old.platform.revision = 1;
    let refused = host.change(&old, json!({"add_disks": disks("virtio", 1)}));
    assert_refused(refused, "no free PCI slot for disk10: use bus=scsi");
    assert_eq!(host.changed(&old, json!({"add_disks": disks("scsi", 1)})).disks.len(), 11);
}

#[test]
fn only_further_disks_and_sata_ports_need_the_new_format() {
    assert_eq!(new_spec(json!({"disks": disks("sata", 10)})).lowest_format(), HARDWARE_FORMAT);
    let mut spec = new_spec(json!({"disks": disks("virtio", 11)}));
    spec.disks.drain(..10);
    spec.disks[0].is_detached = true;
    assert_eq!(spec.lowest_format(), FIREWALL_FORMAT);

    for (port, format) in [(17, HARDWARE_FORMAT), (18, FIREWALL_FORMAT)] {
        let disk = json!({"storage": "nas", "bus": "sata", "port": port});
        assert_eq!(new_spec(json!({"disks": [disk]})).lowest_format(), format);
    }
}
