//! Changes of a running VM: the steps for its disks and cards, and what must stay as it is.

use peerage_guest::vm::VmChanges;
use peerage_guest::vm::hardware::BuiltInDevice;
use serde_json::{Value, json};

use super::fixtures::{TestHost, assert_refused, domain};
use crate::domain::Domain;
use crate::hotplug::{CardStep, DiskStep, card_steps, disk_steps};
use crate::models::CpuModel;
use crate::plan::{PlanHost as _, plan_change};
use crate::render::domain_xml;
use crate::snapshot::with_moved_disk;
use crate::spec::{Disk, VmSpec};

/// Returns a VM before and after a change while it runs.
fn change(options: Value, changes: Value) -> (VmSpec, VmSpec) {
    let host = TestHost::new();
    let old = host.spec(options);
    let new = host.change_live(&old, changes).unwrap().spec;
    (old, new)
}

/// libvirt's default of q35 leaves one spare root port, so a second device failed.
#[test]
fn every_disk_and_card_that_a_vm_may_have_can_be_plugged_in() {
    let disks = vec![json!({"storage": "nas", "size": 1 << 20}); 9];
    let nets = vec![json!({"network": "trunk"}); 7];
    for machine in ["q35", "i440fx"] {
        let changes = json!({"add_disks": disks, "add_nets": nets});
        let (old, new) = change(json!({"hardware": {"machine": machine}}), changes);
        let live = domain(&old);
        for disk in &new.disks[1..] {
            assert!(matches!(disk_steps(&new, &live, disk).unwrap()[..], [DiskStep::Plug(_)]));
        }
        for nic in &new.nics[1..] {
            assert!(matches!(card_steps(&new, &live, &nic.mac).unwrap()[..], [CardStep::Plug(_)]));
        }

        let live = domain(&new);
        assert!(new.disks.iter().all(|disk| disk_steps(&new, &live, disk).unwrap().is_empty()));
        assert!(new.nics.iter().all(|nic| card_steps(&new, &live, &nic.mac).unwrap().is_empty()));
    }
}

/// Linux names VirtIO disks in the order of their addresses, and an image may boot from `/dev/vda1`.
#[test]
fn cloud_init_seed_follows_every_disk() {
    let disks = vec![json!({"storage": "nas", "size": 1 << 20}); 9];
    for hardware in [json!({}), json!({"machine": "i440fx"}), json!({"pci_addresses": "none"})] {
        let options = json!({"hardware": hardware, "cloud_init": {"user": "ada"}});
        let (_, new) = change(options, json!({"add_disks": disks}));
        let seed = new.platform.settings.pci_addresses.0[&BuiltInDevice::CloudInit].0;
        assert!(new.disks.iter().all(|disk| disk.address.unwrap() < seed), "{hardware}: {seed:?}");
    }
}

#[test]
fn first_scsi_disk_comes_after_its_controller() {
    let disk = json!({"storage": "nas", "size": 1 << 20, "bus": "scsi"});
    let (old, new) = change(json!({}), json!({"add_disks": [disk]}));
    let steps = disk_steps(&new, &domain(&old), &new.disks[1]).unwrap();
    let [DiskStep::Plug(controller), .., DiskStep::Plug(disk)] = &steps[..] else {
        panic!("{steps:?}")
    };
    assert!(controller.contains("virtio-scsi") && disk.starts_with("<disk"), "{steps:?}");
}

#[test]
fn new_vlan_tag_reconnects_the_card() {
    let net = json!({"net": "net0", "to": {"network": "trunk", "tag": 30}});
    let (old, new) = change(json!({}), json!({"set_nets": [net]}));
    let steps = card_steps(&new, &domain(&old), &new.nics[0].mac).unwrap();
    assert!(matches!(&steps[..], [CardStep::Reconnect(port)] if port.nic.tag == Some(30)));
}

#[test]
fn vm_without_the_bridge_is_advised_to_upgrade() {
    let changes = json!({"add_disks": [{"storage": "nas", "size": 1 << 20}]});
    let (old, new) = change(json!({"hardware_revision": 1}), changes);
    assert_refused(disk_steps(&new, &domain(&old), &new.disks[1]), "--upgrade-hardware");
}

#[test]
fn card_without_an_alias_keeps_its_name_when_another_is_unplugged() {
    let nets = json!([{"network": "lan"}, {"network": "lan"}]);
    let (_, new) = change(json!({"nets": nets}), json!({"remove_nets": ["net0"]}));
    let xml = domain_xml(&new, "/seed").replace("ua-net1", "net1");
    let live = Domain::parse(&xml).unwrap();
    assert_eq!(live.ports[0].nic.name(), "net0");
    assert_eq!(live.with_card_names_of(&new).differences(&new).unwrap(), []);
}

#[test]
fn revert_keeps_host_model() {
    let host = TestHost::new();
    let mut old = host.spec(json!({}));
    old.platform.cpu = CpuModel::HostModel;
    let mut live = domain(&old);
    live.platform.cpu = CpuModel::Named("Westmere".to_owned());
    live.platform.settings.cpu_flags = "+hypervisor,+aes".parse().unwrap();
    let changed = host.change_live(&old, json!({"cores": 3})).unwrap().spec;

    let revert = VmChanges { revert: true, ..VmChanges::default() };
    let reverted = plan_change(&host, &changed, Some(&live), &revert).unwrap().spec;
    assert_eq!(reverted.platform, old.platform);
}

#[test]
fn clone_has_no_start_order() {
    let (_, source) = change(json!({}), json!({"startup": {"order": 1, "up": 600}}));
    assert!(TestHost::new().clone_vm(&source, json!({})).unwrap().spec.startup.is_empty());
}

#[test]
fn record_of_a_snapshot_follows_its_disk_to_a_storage_without_direct_io() {
    let host = TestHost::new();
    let mut spec = host.spec(json!({"disks": [{"storage": "nas"}, {"storage": "nas"}]}));
    for disk in &mut spec.disks {
        disk.is_direct = true;
    }
    let mut moved = Disk { is_direct: false, ..spec.disks[0].clone() };
    moved.chain.volume = host.new_volume("other", &spec.id, 0).unwrap();

    let xml = with_moved_disk(&domain_xml(&spec, "/seed"), &spec.disks[0], &moved);
    let domain = Domain::parse(&xml).unwrap();
    assert!(!domain.drive_of(&moved).unwrap().is_direct());
    assert!(domain.drive_of(&spec.disks[1]).unwrap().is_direct());
}
