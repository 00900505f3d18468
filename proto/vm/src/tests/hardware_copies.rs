//! What becomes of the hardware settings in a clone, a restore and a rollback.

use serde_json::{from_value, json};

use super::backups::restore;
use super::fixtures::{TestHost, assert_refused, domain, new_spec};
use crate::plan::{Plan, RestoreSource, plan_restore};
use crate::settings::SpicePort;
use crate::snapshot::rolled_back_spec;
use crate::spec::VmSpec;

fn restore_in_place(host: &TestHost, saved: &VmSpec, current: &VmSpec) -> Plan {
    let chains = saved.disks.iter().map(|disk| (disk.index, disk.chain.clone())).collect();
    let options = from_value(json!({"in_place": true})).unwrap();
    plan_restore(host, &RestoreSource { spec: saved, chains: &chains }, Some(current), &options)
        .unwrap()
}

/// LXD 11449: a restore must change the generation ID, and nothing else of the VM's identity.
#[test]
fn copy_gets_another_generation_id_and_no_open_port() {
    let host = TestHost::new();
    let mut original = host.spec(json!({"hardware": {"spice": true, "smbios": "serial=A1"}}));
    original.platform.settings.spice_port = Some(SpicePort { address: None, port: Some(5901) });
    let unadopted = host.spec(json!({}));

    let copies = [
        host.clone_vm(&original, json!({})).unwrap(),
        restore(&host, &original, json!({})).unwrap(),
        restore_in_place(&host, &original, &unadopted),
    ];
    for Plan { spec, .. } in copies {
        let mut settings = spec.platform.settings;
        assert!(settings.generation_id.is_some());
        assert_ne!(settings.generation_id, original.platform.settings.generation_id);
        assert_eq!(settings.spice_port, None);

        settings.generation_id.clone_from(&original.platform.settings.generation_id);
        settings.spice_port = original.platform.settings.spice_port;
        assert_eq!(settings, original.platform.settings);
    }
}

#[test]
fn disk_that_is_excluded_from_backups_stays_attached_through_a_restore() {
    let host = TestHost::new();
    let disks = json!([{"storage": "nas"}, {"storage": "nas", "backup": false}]);
    let mut current = host.spec(json!({"disks": disks}));
    current.boot.push("disk1".to_owned());
    let saved = VmSpec { disks: current.disks[..1].to_vec(), ..current.clone() };

    let plan = restore_in_place(&host, &saved, &current);
    assert_eq!(plan.spec.disks[1], current.disks[1]);
    assert!(plan.warnings.concat().contains("disk1 is excluded from backups"));
    assert_eq!(restore(&host, &saved, json!({})).unwrap().spec.boot, ["disk0", "cdrom"]);

    // A backup from before the exclusion has the disk, but not its newer data.
    let mut earlier = current.clone();
    earlier.disks[1].settings.backup = true;
    let plan = restore_in_place(&host, &earlier, &current);
    assert!(plan.spec.disks[2].is_detached && plan.spec.disks[2].chain == current.disks[1].chain);
    assert!(plan.warnings.concat().contains("kept as the detached disk2"));

    // In an older backup, another device may have had its place.
    let mut older = saved;
    older.disks[0].address = current.disks[1].address;
    let kept = &restore_in_place(&host, &older, &current).spec.disks[1];
    assert!(kept.is_detached && kept.address != current.disks[1].address);
}

#[test]
fn restore_drops_what_the_host_lacks_and_says_so() {
    let mut host = TestHost::new();
    let hardware = json!({
        "machine": "i440fx", "sockets": 2, "spice": true, "usb_redirection": 2, "cpu_flags": "+pcid",
    });
    let mut saved = host.spec(json!({"hardware": hardware, "cds": [{"iso": "nas/a.iso"}]}));
    saved.platform.machine = "pc-i440fx-99.0".to_owned();
    saved.platform.cores = 10;
    saved.platform.settings.sockets = 5;
    host.capabilities.spice = false;
    host.capabilities.processor.flags.insert("aes".to_owned());

    let Plan { spec, warnings, .. } = restore(&host, &saved, json!({})).unwrap();
    assert_eq!(spec.platform.machine, "pc-i440fx-7.2");
    assert_eq!(spec.platform.settings.pci_addresses, saved.platform.settings.pci_addresses);
    assert_eq!((spec.cd_drives().len(), spec.cd_images().count()), (2, 0));
    for lost in ["sockets=5", "spice=true", "cpu_flags=+pcid"] {
        assert!(warnings.concat().contains(lost), "{lost}: {warnings:?}");
    }
}

#[test]
fn forged_settings_are_refused() {
    let host = TestHost::new();
    let saved = host.spec(json!({"cds": [{}]}));
    let forgeries: [fn(&mut VmSpec); 4] = [
        |spec| spec.platform.settings.sockets = 0,
        |spec| spec.platform.revision = 99,
        |spec| spec.further_cds[0].index = 200,
        |spec| spec.disks[0].settings.serial = Some("</serial>".to_owned()),
    ];
    for forge in forgeries {
        let mut forged = saved.clone();
        forge(&mut forged);
        assert_refused(restore(&host, &forged, json!({})), "does not support");
    }
}

#[test]
fn rollback_restores_the_drives_but_not_the_choice_of_what_is_backed_up() {
    let host = TestHost::new();
    let saved = host.spec(json!({"cds": [{"iso": "nas/a.iso"}]}));
    let changes = json!({
        "remove_cds": ["cdrom1"],
        "set_disks": [{"disk": "disk0", "to": {"bus": "sata", "backup": false}}],
    });
    let current = host.changed(&saved, changes);

    let mut expected = saved.clone();
    expected.disks[0].settings.backup = false;
    assert_eq!(rolled_back_spec(&current, &saved).unwrap(), expected);
}

#[test]
fn closed_spice_port_is_an_edit_and_no_rollback_opens_it() {
    let closed = new_spec(json!({"hardware": {"spice": true}}));
    let mut open = closed.clone();
    open.platform.settings.spice_port = Some(SpicePort { address: None, port: Some(5901) });

    assert_eq!(domain(&closed).differences(&open).unwrap()[0].item.as_str(), "spice_port");
    assert_eq!(domain(&open).differences(&open).unwrap(), []);
    assert_eq!(rolled_back_spec(&closed, &open).unwrap(), closed);
}
