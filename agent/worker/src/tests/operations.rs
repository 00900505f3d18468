//! Each operation that can destroy a disk leaves a whole VM or none, whichever call fails.
//!
//! A Windows VM also has UEFI variables and a TPM.

use serde_json::json;

use super::fakes::host::{MIB, TestHost};
use super::fakes::images::FakeImage;
use super::fakes::machine::Fault;
use super::fault_sweep::sweep;

#[test]
fn creation_is_atomic() {
    let host = TestHost::new();
    let image = FakeImage { size: MIB, data: Some("image".to_owned()), ..FakeImage::default() };
    host.write_file("dir/import/base.qcow2", &image.to_bytes());
    let disks = json!([{"storage": "dir", "size": MIB}, {"storage": "thick", "size": MIB}]);
    let options = json!({"image": "dir/base.qcow2", "disks": disks, "onboot": true, "start": true});

    sweep(&host, &json!({"create": ["web", options]}));
    assert_eq!(host.read_as_guest("web"), ["image", ""]);
}

#[test]
fn full_clone_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "windows", &["thick"]);

    sweep(&host, &json!({"clone": [id, "copy", {}]}));
    assert_eq!(host.read_as_guest("copy"), ["web 0", "web"]);
    assert_eq!(host.read_as_guest("web"), ["web 0", "web", "web"]);
}

#[test]
fn linked_clone_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thin"]);
    host.request(&json!({"change": [id, {"template": true}]})).unwrap();

    sweep(&host, &json!({"clone": [id, "copy", {"linked": true}]}));
    host.request(&json!({"remove": [id, "web"]})).expect_err("the clone needs its base");
    assert_eq!(host.read_as_guest("copy"), ["web 0", "web 1"]);
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
}

#[test]
fn change_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    let changes = json!({
        "remove_disks": ["disk0"],
        "grow_disks": [{"disk": "disk1", "size": 2 * MIB}],
        "add_disks": [{"storage": "dir", "size": MIB}],
    });

    sweep(&host, &json!({"change": [id, changes]}));
    assert_eq!(host.read_as_guest("web"), ["web 1", ""]);
    assert_eq!(host.spec("web").disks[0].chain.size.0, 2 * MIB);
}

#[test]
fn live_change_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    host.worker.hypervisor.start(&id).unwrap();
    let growths = ["disk0", "disk1"].map(|disk| json!({"disk": disk, "size": 2 * MIB}));

    sweep(&host, &json!({"change": [id, {"grow_disks": growths, "eject": true}]}));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
}

#[test]
fn live_change_ejects_the_cd_before_it_resizes_a_device() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["thick"]);
    host.worker.hypervisor.start(&id).unwrap();
    let changes = json!({"grow_disks": [{"disk": "disk0", "size": 2 * MIB}], "eject": true});

    let request = json!({"change": [id, changes]});
    let (_, trace) = host.machine.inject(Fault::None, || host.request(&request).unwrap());
    let position = |name| trace.calls.iter().position(|call| call.name == name).unwrap();
    assert!(position("update_device") < position("resize_disk"));
}

#[test]
fn removed_cd_drive_of_a_running_vm_is_emptied_and_stays_pending() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    host.request(&json!({"change": [id, {"add_cds": [{}]}]})).unwrap();
    host.worker.hypervisor.start(&id).unwrap();

    let request = json!({"change": [id, {"remove_cds": ["cdrom1"]}]});
    let (_, trace) = host.machine.inject(Fault::None, || host.request(&request).unwrap());
    assert!(trace.calls.iter().any(|call| call.name == "update_device"));
    let details = crate::vm::Vm::load(&host.worker, &id).unwrap().details(&host.worker).unwrap();
    assert!(details.pending.iter().any(|change| change.item.as_str() == "cdrom1"));
}

#[test]
fn removal_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "windows", &["dir", "thick"]);

    sweep(&host, &json!({"remove": [id, "web"]}));
    let state = host.machine.save();
    let remains: Vec<_> =
        state.files.into_keys().filter(|path| path.contains(id.as_str())).collect();
    assert_eq!(remains, [host.machine.path(&format!("state/{id}.removed"))]);
    assert!(!state.domains.contains_key(&id));
}

#[test]
fn rollback_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "windows", &["dir", "dir"]);
    let platform = host.spec("web").platform;
    let snapshot = json!({"name": "first", "description": "", "memory": false});
    host.request(&json!({"change_snapshots": [id, {"add": snapshot}]})).unwrap();
    let changes = json!({"cores": 3, "add_disks": [{"storage": "thick", "size": MIB}]});
    host.request(&json!({"change": [id, changes]})).unwrap();
    host.write_as_guest("web", "later");
    host.worker.hypervisor.start(&id).unwrap();

    sweep(&host, &json!({"change_snapshots": [id, {"rollback": "first"}]}));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1", "later 2", "web", "web"]);
    let mut restored = host.spec("web").platform;
    assert_ne!(restored.settings.generation_id, platform.settings.generation_id);
    restored.settings.generation_id.clone_from(&platform.settings.generation_id);
    assert_eq!(restored, platform);
}

#[test]
fn restore_as_a_new_vm_is_atomic() {
    let host = TestHost::new();
    host.create("web", "windows", &["dir"]);
    let backup = host.write_backup("web");
    host.write_as_guest("web", "later");

    sweep(&host, &json!({"backup": {"restore": [backup, {"name": "copy"}]}}));
    // The backup names no firmware build, so its UEFI variables are not restored.
    assert_eq!(host.read_as_guest("copy"), ["web 0", "web"]);
    assert_eq!(host.read_as_guest("web"), ["later 0", "later", "later"]);
}

#[test]
fn restore_in_place_is_atomic() {
    let host = TestHost::new();
    host.create("web", "windows", &["dir", "thick"]);
    let backup = host.write_backup("web");
    host.write_as_guest("web", "later");

    sweep(&host, &json!({"backup": {"restore": [backup, {"in_place": true}]}}));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1", "web"]);
}

#[test]
fn twenty_disks_keep_their_own_data() {
    let host = TestHost::new();
    // disk1 shares its storage with disk10, disk13 and others whose names start alike.
    let storages: Vec<_> = ["dir", "thin", "zfs"].into_iter().cycle().take(20).collect();
    let id = host.create("web", "linux", &storages);
    let mut saved: Vec<_> = (0..20).map(|index| format!("web {index}")).collect();
    let backup = host.write_backup("web");
    host.write_as_guest("web", "later");

    host.request(&json!({"backup": {"restore": [backup, {"in_place": true}]}})).unwrap();
    assert_eq!(host.read_as_guest("web"), saved);

    host.request(&json!({"change": [id, {"remove_disks": ["disk1"]}]})).unwrap();
    saved.remove(1);
    assert_eq!(host.read_as_guest("web"), saved);
}

#[test]
fn edit_of_a_derived_setting_with_virsh_is_not_reset_silently() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let xml = peerage_vm::render::domain_xml(&host.spec("web"), "");
    for (old, new, item) in [
        ("<listen type='none'/>", "<listen type='address' address='::1'/>", "VNC"),
        ("<graphics type='vnc'", "<graphics type='vnc' keymap='de'", "VNC"),
        ("qemu-xhci", "nec-xhci", "USB controller"),
        ("tickpolicy='delay'", "tickpolicy='discard'", "timers"),
        ("<driver name='qemu'", "<driver io='io_uring' name='qemu'", "I/O mode"),
    ] {
        let edited = xml.replace(" io='native'", "").replacen(old, new, 1);
        host.worker.hypervisor.define(&edited).unwrap();
        let error = host.request(&json!({"change": [id, {"cores": 2}]})).unwrap_err();
        assert!(error.message.contains(item), "{item}: {error}");
    }
}
