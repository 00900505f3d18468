//! The snapshots that a storage takes, beside those in a qcow2 disk.

use peerage_guest::vm::{VmErrorKind, VmId, VmOutcome};
use serde_json::{Value, json};

use crate::tests::fakes::host::TestHost;
use crate::tests::fakes::machine::Fault;
use crate::tests::fault_sweep::sweep;

fn add(id: &VmId, name: &str) -> Value {
    json!({"change_snapshots": [id, {"add": {"name": name, "description": "", "memory": false}}]})
}

fn roll_back(id: &VmId, name: &str, discard: &[&str]) -> Value {
    json!({"change_snapshots": [id, {"destructive_rollback": [name, discard]}]})
}

/// Creates the VM `web`, and takes these snapshots, after each of which the guest writes its name.
fn create_with_snapshots(host: &TestHost, storages: &[&str], names: &[&str]) -> VmId {
    let id = host.create("web", "linux", storages);
    for name in names {
        host.request(&add(&id, name)).unwrap();
        host.write_as_guest("web", name);
    }
    id
}

fn snapshot_names(host: &TestHost, id: &VmId) -> Vec<String> {
    host.machine.save().domains[id].snapshots.keys().cloned().collect()
}

#[track_caller]
fn assert_refused_without_effect(host: &TestHost, request: &Value, text: &str) {
    let before = host.machine.save();
    let error = host.request(request).unwrap_err();
    assert!(error.kind == VmErrorKind::Refused && error.message.contains(text), "{error}");
    assert!(host.machine.save() == before);
}

#[test]
fn snapshot_of_a_running_vm_is_atomic_and_leaves_it_running() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["thin", "zfs"]);
    host.worker.hypervisor.start(&id).unwrap();

    sweep(&host, &add(&id, "s1"));
    assert_eq!(snapshot_names(&host, &id), ["s1"]);
}

#[test]
fn guest_is_paused_from_before_the_first_disk_until_after_the_last() {
    for (storages, expected) in [
        (&["thin"][..], &["edit_image"][..]),
        (&["thin", "zfs"], &["pause", "edit_image", "edit_image", "resume"]),
    ] {
        let host = TestHost::new();
        let id = host.create("web", "linux", storages);
        host.worker.hypervisor.start(&id).unwrap();

        let (_, trace) =
            host.machine.inject(Fault::None, || host.request(&add(&id, "s1")).unwrap());
        let mut calls: Vec<&str> = trace.calls.iter().map(|call| call.name).collect();
        calls.retain(|name| ["pause", "edit_image", "resume"].contains(name));
        assert_eq!(calls, expected);
    }
}

#[test]
fn guest_that_its_user_has_paused_stays_paused() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["thin", "zfs"]);
    host.worker.hypervisor.start(&id).unwrap();
    host.worker.hypervisor.live_changes().pause(&id).unwrap();

    host.request(&add(&id, "s1")).unwrap();
    assert!(host.machine.save().domains[&id].is_paused);
}

#[test]
fn rollback_on_a_thin_pool_keeps_the_later_snapshots() {
    let host = TestHost::new();
    let id = create_with_snapshots(&host, &["thin", "dir"], &["s1", "s2"]);

    sweep(&host, &roll_back(&id, "s1", &[]));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
    host.request(&roll_back(&id, "s2", &[])).unwrap();
    assert_eq!(host.read_as_guest("web"), ["s1 0", "s1 1"]);
}

/// LXD 1919: a rollback destroyed later snapshots that stayed in the list.
#[test]
fn rollback_on_zfs_destroys_only_the_later_snapshots_that_were_confirmed() {
    let host = TestHost::new();
    let id = create_with_snapshots(&host, &["zfs", "thin"], &["s1", "s2", "s3"]);
    let Ok(VmOutcome::Snapshots(list)) = host.request(&json!({"list_snapshots": id})) else {
        panic!("the snapshots are not listed")
    };
    assert_eq!(json!(list.destroyed_by_rollback), json!({"s1": ["s2", "s3"], "s2": ["s3"]}));

    assert_refused_without_effect(&host, &roll_back(&id, "s1", &["s2"]), "later snapshots s2, s3");
    sweep(&host, &roll_back(&id, "s1", &["s2", "s3"]));
    assert_eq!(host.read_as_guest("web"), ["web 0", "web 1"]);
    assert_eq!(snapshot_names(&host, &id), ["s1"]);
}

#[test]
fn retried_rollback_on_zfs_keeps_a_snapshot_that_was_not_confirmed() {
    let host = TestHost::new();
    let id = create_with_snapshots(&host, &["zfs"], &["s1"]);
    let volume = host.spec("web").disks.remove(0).chain.volume;
    let store = host.worker.drivers.snapshots(&volume).unwrap();
    let stored = || Vec::from_iter(store.list().unwrap().into_iter().map(|snapshot| snapshot.name));

    store.take("t-hourly").unwrap();
    let request = roll_back(&id, "s1", &["t-hourly"]);
    let (result, _) = host.machine.inject(Fault::Always("edit_image"), || host.request(&request));
    assert_eq!(result.unwrap_err().kind, VmErrorKind::Interrupted);

    store.take("u-daily").unwrap();
    assert!(host.recover().concat().contains("confirmation: u-daily;"));
    assert_eq!(stored(), ["s1", "t-hourly", "u-daily"]);

    store.delete("u-daily").unwrap();
    assert!(host.recover().is_empty());
    assert_eq!(stored(), ["s1"]);
    assert_eq!(host.read_as_guest("web"), ["web 0"]);
}

/// LXD 16441: the records were removed before the rollback failed.
#[test]
fn snapshot_that_the_storage_would_keep_refuses_all_that_would_delete_it() {
    let host = TestHost::new();
    let id = create_with_snapshots(&host, &["dir", "zfs"], &["s1", "s2-held"]);

    for request in [
        roll_back(&id, "s1", &["s2-held"]),
        json!({"change_snapshots": [id, {"remove": "s2-held"}]}),
        json!({"remove": [id, "web"]}),
    ] {
        assert_refused_without_effect(&host, &request, "it has a hold");
    }
}

#[test]
fn disk_does_not_leave_its_snapshots_behind() {
    let host = TestHost::new();
    let id = create_with_snapshots(&host, &["zfs"], &["s1"]);
    let request = json!({"change": [id, {"move_disks": [{"disk": "disk0", "storage": "dir"}]}]});

    assert_refused_without_effect(&host, &request, "cannot leave the storage zfs");
    sweep(&host, &json!({"change_snapshots": [id, {"remove": "s1"}]}));
    host.request(&request).unwrap();
    assert_eq!(host.read_as_guest("web"), ["s1 0"]);
}
