//! The plans for creating, changing and cloning a VM.

use peerage_guest::vm::ByteSize;
use serde_json::json;

use super::fixtures::{TestHost, assert_refused, domain};
use crate::plan::{EMULATION_WARNING, Fill, Plan};

#[test]
fn wrong_options_are_refused() {
    let mac = |mac| json!({"network": "lan", "mac": mac});
    for (options, text) in [
        (json!({"memory": 2048}), "between 32 MiB and 8 GiB"),
        (json!({"memory": u64::MAX}), "between 32 MiB and 8 GiB"),
        (json!({"cores": 0}), "between 1 and 4"),
        (json!({"cpu": "x'/><emulator>"}), "it can run: Westmere, host"),
        (json!({"image": "nas/a.iso"}), "--iso"),
        (json!({"iso": "nas/a.qcow2"}), "needs an ISO"),
        (json!({"linked": true}), "needs an image"),
        (json!({"image": "other/a.qcow2", "linked": true}), "storage of its source"),
        (json!({"disks": [{"storage": "nas", "size": 0}]}), "between 1 MiB and 100 GiB"),
        (json!({"disks": vec![json!({"storage": "nas"}); 21]}), "at most 20"),
        (json!({"nets": vec![json!({"network": "lan"}); 9]}), "at most 8"),
        (json!({"nets": [{"network": "lan", "tag": 5}]}), "not VLAN-aware"),
        (json!({"nets": [{"network": "lan", "tag": 5, "mac": "x"}]}), "not VLAN-aware"),
        (json!({"nets": [{"network": "lan", "tag": 4095}]}), "1 and 4094"),
        (json!({"nets": [{"network": "trunk", "tag": 4095}]}), "1 and 4094"),
        (json!({"nets": [mac("01:00:5e:00:00:01")]}), "unicast"),
        (
            json!({"nets": [mac("52:54:00:00:00:0a"), mac("52-54-00-00-00-0A")]}),
            "two network cards",
        ),
    ] {
        assert_refused(TestHost::new().create(options), text);
    }
}

/// harvester 4905.
#[test]
fn disk_never_cuts_off_its_image() {
    for linked in [false, true] {
        let host = TestHost::new();
        let mut options = json!({"image": "nas/a.qcow2", "linked": linked});
        assert_eq!(host.spec(options.clone()).disks[0].chain.size, ByteSize::gib(40));
        options["disks"] = json!([{"storage": "nas", "size": ByteSize::gib(10)}]);
        assert_refused(host.create(options), "at least 40 GiB");
    }
}

#[test]
fn host_without_kvm_warns_and_one_without_a_package_names_it() {
    let mut host = TestHost::new();
    assert!(host.create(json!({})).unwrap().warnings.is_empty());
    host.capabilities.kvm = false;
    host.capabilities.tpm = false;
    assert_eq!(host.create(json!({})).unwrap().warnings, [EMULATION_WARNING]);
    assert_refused(host.create(json!({"os": "windows"})), "swtpm-tools");
    host.capabilities.uefi = false;
    assert_refused(host.create(json!({"firmware": "uefi"})), "ovmf");
}

#[test]
fn changes_that_lose_data_or_name_no_device_are_refused() {
    let host = TestHost::new();
    let spec = host.changed(&host.spec(json!({})), json!({"protection": true}));
    for (changes, text) in [
        (json!({"grow_disks": [{"disk": "disk0", "size": ByteSize::gib(10)}]}), "shrinking"),
        (json!({"grow_disks": [{"disk": "disk0", "size": u64::MAX, "relative": true}]}), "100 GiB"),
        (json!({"remove_disks": ["disk0"], "protection": false}), "protected"),
        (json!({"remove_nets": ["eth0"]}), "choose from net0"),
        (json!({"boot": ["scsi0"]}), "disk0, cdrom, net0"),
        (json!({"boot": ["disk0", "disk0"]}), "only once"),
        (json!({"template": true}), "stop it"),
    ] {
        assert_refused(host.change_live(&spec, changes), text);
    }
}

/// vm-bhyve 478: a moved card gets another name in the guest. OpenNebula 4045: q35 runs out of
/// ports.
#[test]
fn devices_keep_their_addresses_and_all_of_them_fit() {
    let host = TestHost::new();
    let all = json!({
        "add_disks": vec![json!({"storage": "nas"}); 9],
        "add_nets": vec![json!({"network": "lan"}); 7],
    });
    let full = host.change_live(&host.spec(json!({})), all).unwrap().spec;
    let addresses = |spec| {
        let domain = domain(spec);
        let nics = domain.ports.iter().filter_map(|port| port.nic.address);
        let disks = domain.disks.iter().filter_map(|disk| disk.address);
        nics.chain(disks).collect::<Vec<_>>()
    };
    let mut before = addresses(&full);
    assert!(before.len() == 18 && before.is_sorted_by(|a, b| a < b));
    let fewer = host.changed(&full, json!({"remove_disks": ["disk0"], "remove_nets": ["net0"]}));
    before.remove(8);
    assert_eq!(addresses(&fewer), before[1..]);
    assert_eq!(fewer.boot, ["disk1", "cdrom"]);
}

/// cockpit 11790.
#[test]
fn disk_in_use_is_only_detached_and_its_volume_is_never_reused() {
    let host = TestHost::new();
    let spec = host.spec(json!({}));
    let swap = json!({"remove_disks": ["disk0"], "add_disks": [{"storage": "nas"}]});
    let disks = |plan: Plan| {
        Vec::from_iter(plan.spec.disks.iter().map(|disk| (disk.index, disk.is_detached)))
    };
    assert_eq!(disks(host.change_live(&spec, swap.clone()).unwrap()), [(0, true), (1, false)]);
    assert_eq!(disks(host.change(&spec, swap).unwrap()), [(1, false)]);
}

#[test]
fn clone_shares_no_identity_with_its_source() {
    let host = TestHost::new();
    let cloud_init = json!({"user": "ada", "password": "x", "addresses": ["10.0.0.5/24"]});
    let source = host.spec(json!({
        "image": "nas/a.qcow2",
        "firmware": "uefi",
        "onboot": true,
        "cloud_init": cloud_init,
    }));
    let plan = host.clone_vm(&source, json!({})).unwrap();
    let clone = &plan.spec;
    let settings = plan.spec.to_details().cloud_init.unwrap();
    assert!(!json!(clone).to_string().contains(source.id.as_str()));
    assert!(clone.nics[0].mac != source.nics[0].mac && clone.nics[0].mac.starts_with("bc:24:11:"));
    assert_eq!(
        (&*settings.hostname, settings.user.as_deref(), settings.addresses.len()),
        ("copy", Some("ada"), 0)
    );
    assert!(plan.warnings[0].contains("DHCP") && !clone.onboot);
    let for_bob = host.clone_vm(&source, json!({"cloud_init": {"user": "bob"}})).unwrap().spec;
    assert!(settings.has_password && !for_bob.to_details().cloud_init.unwrap().has_password);
}

#[test]
fn only_a_template_has_linked_clones_and_only_where_its_storage_allows() {
    let host = TestHost::new();
    let template = |options| host.changed(&host.spec(options), json!({"template": true}));
    let template_on = |storage| template(json!({"disks": [{"storage": storage}]}));
    let fill =
        |storage, options| host.clone_vm(&template_on(storage), options).unwrap().fills.remove(0).1;
    let ordinary = host.spec(json!({}));
    assert_refused(host.clone_vm(&ordinary, json!({"linked": true})), "only a template");
    assert_refused(host.clone_vm(&template_on("thick"), json!({"linked": true})), "full copy");
    let removal = json!({"remove_disks": ["disk0"]});
    assert_refused(host.change(&template_on("nas"), removal), "template");
    assert!(matches!(fill("thin", json!({})), Fill::Snapshot(_)));
    assert!(matches!(fill("thick", json!({})), Fill::Copy(_)));
    assert!(matches!(fill("nas", json!({"storage": "other"})), Fill::Copy(_)));

    let source = template(json!({"image": "nas/a.qcow2", "linked": true}));
    let clone = host.clone_vm(&source, json!({})).unwrap().spec;
    let bases: Vec<_> = clone.bases().map(|base| base.path()).collect();
    assert_eq!(bases, [&source.disks[0].path(), "/mnt/nas/import/a.qcow2"]);
}

#[test]
fn refusal_names_the_field_to_correct() {
    let host = TestHost::new();
    for (field, options) in [
        ("memory", json!({"memory": 1})),
        ("cores", json!({"cores": 99})),
        ("cpu", json!({"cpu": "memory"})),
        ("size", json!({"disks": [{"storage": "nas", "size": 0}]})),
        ("tag", json!({"nets": [{"network": "lan", "tag": 5}]})),
        ("mac", json!({"nets": [{"network": "lan", "mac": "x"}]})),
        ("ssh_keys", json!({"cloud_init": {"ssh_keys": ["x"]}})),
        ("addresses", json!({"cloud_init": {"addresses": vec!["10.0.0.5/24"; 17]}})),
        ("dns", json!({"cloud_init": {"dns": vec!["10.0.0.1"; 17]}})),
        ("gateways", json!({"cloud_init": {"gateways": ["10.0.0.1"]}})),
    ] {
        assert_eq!(host.create(options).unwrap_err().field.as_deref(), Some(field));
    }
}

#[test]
fn new_cards_get_the_addresses_that_are_known_to_be_unused() {
    let mut host = TestHost::new();
    let unused = ["02:00:00:00:00:01", "02:00:00:00:00:02", "02:00:00:00:00:03"];
    let source = host.spec(json!({}));
    host.unused_macs = unused.map(str::to_owned).into();

    let created = host.spec(json!({"nets": [{"network": "lan"}, {"network": "lan"}]}));
    let changed = host.change(&created, json!({"add_nets": [{"network": "lan"}]})).unwrap();
    assert_eq!(Vec::from_iter(changed.spec.nics.iter().map(|nic| &nic.mac)), unused);
    assert_eq!(host.clone_vm(&source, json!({})).unwrap().spec.nics[0].mac, unused[0]);
}
