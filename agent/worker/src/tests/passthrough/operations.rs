//! No operation gives a VM a device that the user could not add.

use peerage_guest::vm::VmId;
use peerage_helper::vms::PERMIT_EXTENSION;
use serde_json::{Value, json};

use super::{DeviceHost, assert_contains, assert_refused};
use crate::passthrough::map_device;
use crate::takeover::scan;
use crate::tests::fakes::machine::Fault;
use crate::tests::pair;

/// Returns a host with the VM `web`, which boots from `gpu`.
fn host_with_vm() -> (DeviceHost, VmId) {
    let mut site = DeviceHost::new();
    site.name("gpu", "01:00").unwrap();
    let id = site.create_with("web", "gpu");
    site.change(&id, json!({"boot": ["device-gpu"]})).unwrap();
    (site, id)
}

#[test]
fn adding_needs_the_privilege_but_keeping_and_removing_do_not() {
    let (mut site, id) = host_with_vm();
    site.host.worker.context.may_pass_devices = false;
    let options =
        json!({"disks": [{"storage": "dir", "size": 1 << 20}], "devices": [{"name": "gpu"}]});
    assert_refused(site.host.request(&json!({"create": ["db", options]})), "guest.passthrough");
    assert_refused(
        site.change(&id, json!({"add_devices": [{"name": "gpu"}]})),
        "guest.passthrough",
    );

    site.change(&id, json!({"cores": 2})).unwrap();
    assert!(site.has_gpu("web"));
    site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
    assert!(!site.has_gpu("web"));
}

#[test]
fn clone_and_restore_get_the_device_only_with_the_privilege() {
    let (mut site, id) = host_with_vm();
    let backup = site.host.write_backup("web");
    site.change(&id, json!({"template": true})).unwrap();
    for (may_pass, clone, copy) in [(true, "a", "b"), (false, "c", "d")] {
        site.host.worker.context.may_pass_devices = may_pass;
        site.host.take_output();
        site.host.request(&json!({"clone": [id, clone, {"linked": false}]})).unwrap();
        site.host.request(&json!({"backup": {"restore": [backup, {"name": copy}]}})).unwrap();
        assert_eq!([site.has_gpu(clone), site.has_gpu(copy)], [may_pass; 2]);
        let warnings = site.host.take_output().matches("the device gpu is left out").count();
        assert_eq!(warnings, if may_pass { 0 } else { 2 });
    }
}

#[test]
fn restore_in_place_and_rollback_keep_a_device_but_do_not_bring_it_back() {
    let (mut site, id) = host_with_vm();
    let backup = site.host.write_backup("web");
    site.host.worker.context.may_pass_devices = false;
    let snapshots = |change: Value| site.host.request(&json!({"change_snapshots": [id, change]}));
    let restore = json!({"backup": {"restore": [backup, {"in_place": true}]}});
    site.host.request(&restore).unwrap();
    snapshots(json!({"add": {"name": "first", "description": "", "memory": false}})).unwrap();
    snapshots(json!({"rollback": "first"})).unwrap();
    assert!(site.has_gpu("web"));

    site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
    site.host.take_output();
    snapshots(json!({"rollback": "first"})).unwrap();
    assert_contains(&site.host.take_output(), "rolled back without the device gpu");
    assert!(!site.has_gpu("web"));
    snapshots(json!({"remove": "first"})).unwrap();
    site.host.request(&restore).unwrap();
    assert!(!site.has_gpu("web"));
}

#[test]
fn running_vm_with_a_device_takes_no_snapshot_of_its_memory() {
    let (site, id) = host_with_vm();
    site.host.worker.hypervisor.start(&id).unwrap();
    site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
    let snapshot = json!({"add": {"name": "first", "description": "", "memory": true}});
    let result = site.host.request(&json!({"change_snapshots": [id, snapshot]}));
    assert_refused(result, "take the snapshot without the memory");
}

#[test]
fn recovery_needs_the_name_and_the_privilege_or_leaves_the_device_out() {
    for keeps_device in [true, false] {
        let (owner, target, id) = pair("linux", &["dir"]);
        let mut owner = DeviceHost::on(owner);
        owner.name("gpu", "01:00").unwrap();
        owner.change(&id, json!({"add_devices": [{"name": "gpu"}]})).unwrap();

        let mut target = DeviceHost::on(target);
        let recover = |target: &DeviceHost, skip_missing: bool| {
            let vm = scan::list(&target.host.worker, "dir").unwrap().remove(0);
            let options = json!({"skip_missing": skip_missing});
            let order = json!({"vm": vm, "may_be_foreign": false, "options": options});
            target.host.request(&json!({"ownership": {"take_over": order}}))
        };
        assert_refused(recover(&target, false), "no device named gpu");
        target.name("gpu", "01:00").unwrap();
        target.host.worker.context.may_pass_devices = false;
        assert_refused(recover(&target, false), "guest.passthrough");

        target.host.worker.context.may_pass_devices = keeps_device;
        recover(&target, true).unwrap();
        assert_eq!(target.has_gpu("web"), keeps_device);
    }
}

#[test]
fn devices_that_were_added_with_virsh_are_adopted_only_under_a_name() {
    let mut site = DeviceHost::new();
    let id = site.host.create("web", "linux", &["dir"]);
    let pci = |function: u8| {
        format!(
            "<hostdev type='pci'><source><address bus='0x01' slot='0x00' function='0x{function}'/>\
             </source><address type='pci' bus='0x05' slot='0x00' function='0x{function}'/></hostdev>"
        )
    };
    let usb = "<hostdev type='usb'><source><vendor id='0x10c4'/><product id='0xea60'/></source></hostdev>";
    let edited =
        site.definition(&id).replace("</devices>", &format!("{}{}{usb}</devices>", pci(0), pci(1)));
    site.host.worker.hypervisor.define(&edited).unwrap();
    assert_refused(site.change(&id, json!({"cores": 2})), "changed outside of peerage (hostdev)");

    site.host.worker.state.write_file(&id, PERMIT_EXTENSION, b"").unwrap();
    let adopt = json!({"adopt": id});
    assert_refused(site.host.request(&adopt), "peerage device add NAME 0000:01:00.0");
    site.name("gpu", "01:00").unwrap();
    assert_refused(site.host.request(&adopt), "peerage device add NAME 10c4:ea60");
    site.name("zigbee", "10c4:ea60").unwrap();
    site.host.request(&adopt).unwrap();

    let adopted = site.host.spec("web").devices;
    assert_eq!(
        Vec::from_iter(adopted.iter().map(|device| device.name.as_str())),
        ["gpu", "zigbee"]
    );
    assert_eq!(adopted[0].address, [5, 0, 0]);
    site.host.request(&adopt).unwrap();
    assert_eq!(site.host.spec("web").devices, adopted);
}

#[test]
fn vm_with_a_pci_device_is_not_ballooned() {
    let (site, id) = host_with_vm();
    site.change(&id, json!({"hardware": {"min_memory": 32 << 20}})).unwrap();
    let is_ballooned = || {
        site.host.worker.hypervisor.start(&id).unwrap();
        let adjust = || site.host.request(&json!("adjust_balloons")).unwrap();
        let (_, trace) = site.host.machine.inject(Fault::None, adjust);
        trace.calls.iter().any(|call| call.name == "set_balloon")
    };
    assert!(!is_ballooned());
    site.change(&id, json!({"remove_devices": ["gpu"]})).unwrap();
    assert!(is_ballooned());
}

#[test]
fn name_keeps_its_rom_file_only_for_the_same_model() {
    let site = DeviceHost::new();
    site.host.write_file("card.rom", b"");
    let rom = format!("{}/card.rom", site.host.machine.root);
    let map = |address: &str, rom| {
        let root = site.host.machine.root.as_ref();
        map_device(root, &"gpu".parse().unwrap(), &address.parse().unwrap(), rom).unwrap()
    };
    let previous = map("01:00", Some(rom.as_str())).mapping;

    let mut same_model = map("01:00.0", None);
    same_model.inherit_rom(&previous);
    assert_eq!(same_model.mapping, map("01:00.0", Some(&rom)).mapping);

    let mut other_model = map("00:14.0", None);
    other_model.inherit_rom(&previous);
    assert_eq!(other_model.mapping, map("00:14.0", None).mapping);
    assert_contains(&other_model.warnings.concat(), "no longer used");
}
