//! Moves, hot-plugging, renames and the restore of one disk leave a whole VM, whichever call fails.

use peerage_guest::vm::{VmDetails, VmErrorKind, VmId};
use serde_json::{Value, json};

use super::fakes::host::{MIB, TestHost};
use super::fakes::machine::Fault;
use super::fault_sweep::sweep;
use crate::vm::Vm;

fn running_vm(host: &TestHost, storages: &[&str]) -> VmId {
    let id = host.create("web", "linux", storages);
    host.worker.hypervisor.start(&id).unwrap();
    id
}

fn details(host: &TestHost, id: &VmId) -> VmDetails {
    Vm::load(&host.worker, id).unwrap().details(&host.worker).unwrap()
}

fn move_to_thick(id: &VmId) -> Value {
    json!({"change": [id, {"move_disks": [{"disk": "disk0", "storage": "thick"}]}]})
}

fn domain_name(host: &TestHost, id: &VmId) -> String {
    Vm::load(&host.worker, id).unwrap().domain_name().to_owned()
}

#[test]
fn move_of_a_stopped_vms_disk_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);

    sweep(&host, &move_to_thick(&id));
    assert_eq!(host.read_as_guest("web"), ["web 0"]);
    assert_eq!(host.spec("web").disks[0].chain.volume.storage(), Some("thick"));
}

#[test]
fn move_of_a_running_vms_disk_is_atomic() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir"]);

    sweep(&host, &move_to_thick(&id));
    assert_eq!(host.read_as_guest("web"), ["web 0"]);
    assert_eq!(host.spec("web").disks[0].chain.volume.storage(), Some("thick"));
}

#[test]
fn host_crash_at_any_step_of_a_live_move_leaves_the_data() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir"]);
    let old_path = host.spec("web").disks[0].path();
    let (_, trace) = host.machine.inject(Fault::Crashes, || host.request(&move_to_thick(&id)));

    let mut moved_count = 0;
    for crash in &trace.crashes {
        let mut state = crash.state.clone();
        let domain = state.domains.get_mut(&id).unwrap();
        let has_pivoted = !domain.live_xml.take().unwrap().contains(&old_path);
        domain.mirror = None;
        host.machine.load(&host.machine.save(), &state);

        assert_eq!(host.recover(), [""; 0]);
        assert_eq!(host.read_as_guest("web"), ["web 0"]);
        assert_eq!(host.spec("web").disks[0].path() != old_path, has_pivoted);
        // An owner record beside the old volume would let another host recover the VM from it.
        let files = host.machine.save().files;
        let has_record = files.iter().any(|(path, contents)| {
            path.contains("dir/images/") && contents.is_some() && !path.ends_with(".qcow2")
        });
        assert_eq!(has_record, !has_pivoted);
        moved_count += usize::from(has_pivoted);
    }
    assert!((1..trace.crashes.len()).contains(&moved_count));
}

#[test]
fn invalid_move_leaves_the_other_changes_undone() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let changes = json!({"cores": 2, "move_disks": [{"disk": "disk0", "storage": "dir"}]});

    let error = host.request(&json!({"change": [id, changes]})).unwrap_err();
    assert!(error.message.contains("disk0 is already on dir"), "{error}");
    assert_eq!(host.spec("web").platform.cores, 1);
}

#[test]
fn hotplug_is_atomic_and_leaves_nothing_pending() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir", "dir"]);
    let changes =
        json!({"add_disks": [{"storage": "dir", "size": MIB}], "remove_disks": ["disk1"]});

    sweep(&host, &json!({"change": [id, changes]}));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1", ""]);
    assert_eq!(details(&host, &id).pending, []);
}

#[test]
fn recovery_plugs_in_the_disk_of_a_committed_change() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir"]);
    let request = json!({"change": [id, {"add_disks": [{"storage": "dir", "size": MIB}]}]});
    let (_, trace) = host.machine.inject(Fault::Crashes, || host.request(&request));

    for crash in &trace.crashes {
        host.machine.load(&host.machine.save(), &crash.state);
        assert_eq!(host.recover(), [""; 0]);
        assert_eq!(details(&host, &id).pending, [], "{:?}", crash.calls.last());
    }
}

#[test]
fn revert_discards_the_pending_changes_and_keeps_an_added_disk() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir"]);
    let before = host.spec("web");
    let disk = json!({"storage": "dir", "size": MIB});
    let changes = json!({"cores": 3, "add_disks": [disk], "no_hotplug": true, "notes": "kept"});
    host.request(&json!({"change": [id, changes]})).unwrap();
    assert_eq!(details(&host, &id).pending.len(), 2);

    host.request(&json!({"change": [id, {"revert": true}]})).unwrap();
    let after = host.spec("web");
    assert_eq!(details(&host, &id).pending, []);
    assert_eq!(after.platform, before.platform);
    assert_eq!(after.description.as_deref(), Some("kept"));
    assert!(after.disks[1].is_detached);
}

#[test]
fn rename_is_atomic() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);

    let (_, trace) = host.machine.inject(Fault::Crashes, || {
        host.request(&json!({"change": [id, {"name": "shop"}]})).unwrap()
    });
    assert_eq!(domain_name(&host, &id), "shop");
    for crash in &trace.crashes {
        host.machine.load(&host.machine.save(), &crash.state);
        assert_eq!(host.recover(), [""; 0]);
        let stored = host.worker.state.read(&id).unwrap().unwrap().spec.unwrap();
        assert_eq!(domain_name(&host, &id), stored.name);
    }
}

#[test]
fn running_vm_takes_its_new_name_and_frees_its_old_one() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir"]);
    host.request(&json!({"change": [id, {"name": "shop"}]})).unwrap();
    assert_eq!(details(&host, &id).name, "shop");
    assert_eq!(domain_name(&host, &id), "web");

    let second = host.create("web", "linux", &["dir"]);
    assert_eq!(details(&host, &second).name, "web");
    let error = host.request(&json!({"change": [second, {"name": "SHOP"}]})).unwrap_err();
    assert_eq!(error.kind, VmErrorKind::Exists);

    host.worker.hypervisor.destroy(&id).unwrap();
    for (id, name) in [(&id, "shop"), (&second, "web")] {
        host.request(&json!({"change": [id, {"cores": 2}]})).unwrap();
        assert_eq!(domain_name(&host, id), name);
    }
}

#[test]
fn restore_of_one_disk_is_atomic() {
    let host = TestHost::new();
    let id = running_vm(&host, &["dir", "dir"]);
    let backup = host.write_backup("web");
    host.write_as_guest("web", "later");

    let options = json!({"disk": {"name": "disk1", "to": id}});
    sweep(&host, &json!({"backup": {"restore": [backup, options]}}));
    assert_eq!(host.read_as_guest("web"), ["later 0", "later 1", "web 1"]);
    assert_eq!(details(&host, &id).boot, ["disk0", "cdrom"]);

    let copy = host.spec("web").disks[2].path();
    let domain = &host.machine.save().domains[&id];
    assert!(domain.live_xml.as_ref().unwrap().contains(&copy));
    assert!(!domain.xml.contains(&copy), "the VM would boot with the copy");
}

#[test]
fn restored_disk_stays_attached_to_another_vm() {
    let host = TestHost::new();
    host.create("web", "linux", &["dir"]);
    let id = host.create("rescue", "linux", &["dir"]);

    let options = json!({"disk": {"name": "disk0", "to": id}});
    host.request(&json!({"backup": {"restore": [host.write_backup("web"), options]}})).unwrap();
    assert_eq!(host.spec("rescue").attached_disks().count(), 2);
}
