//! Owner records and takeovers, between fake hosts that share the storage `dir`.

use std::fs::{self, File};
use std::sync::Barrier;
use std::thread;

use peerage_guest::vm::{OwnerFindingKind, StoredVm, VmErrorKind, VmId, VmOutcome};
use peerage_helper::vms::PERMIT_EXTENSION;
use peerage_vm::Result;
use peerage_vm::spec::VmSpec;
use serde_json::{Value, json};

use super::fakes::host::{MIB, TestHost};
use super::fakes::machine::Fault;
use crate::ownership::local::OVERRIDE;
use crate::ownership::reading::Records;
use crate::ownership::{Authority, acquire, check};
use crate::state::{OWNER, Record};
use crate::takeover::scan;

/// Returns a host whose storages `dir` and `other` are on the machine with this root, or else on its own.
fn member(name: &str, storage_root: Option<&str>) -> TestHost {
    let mut host = TestHost::new();
    let root = storage_root.unwrap_or(&host.machine.root).to_owned();
    let context = &mut host.worker.context;
    context.node = name.to_owned();
    context.node_id = name.to_owned();
    context.cluster = "ours".to_owned();
    let fields =
        json!({"type": "dir", "path": format!("{root}/dir"), "content": ["images", "backup"]});
    context.storages[0] = peerage_guest::vm::VmStorage::from_fields("dir", &fields);
    let other = json!({"type": "dir", "path": format!("{root}/other"), "content": ["images"]});
    context.storages.push(peerage_guest::vm::VmStorage::from_fields("other", &other));
    fs::create_dir_all(format!("{root}/other")).unwrap();
    host.worker.policy.folders = vec![root.into()];
    host
}

/// Returns the owner of the VM `web`, the host that has the storage, and the VM's UUID.
pub(crate) fn pair(os: &str, storages: &[&str]) -> (TestHost, TestHost, VmId) {
    let target = member("pve-2", None);
    let owner = member("pve-1", Some(&target.machine.root));
    let id = owner.create("web", os, storages);
    assert_eq!(findings(&owner, &[]), []);
    (owner, target, id)
}

pub(super) fn findings(host: &TestHost, confirmed: &[VmId]) -> Vec<OwnerFindingKind> {
    let report = check::check(&host.worker, "dir", confirmed).unwrap();
    report.findings.into_iter().map(|finding| finding.kind).collect()
}

fn listed(host: &TestHost) -> StoredVm {
    let mut stored =
        ["dir", "other"].into_iter().flat_map(|id| scan::list(&host.worker, id).unwrap());
    stored.find(|vm| vm.name == "web").unwrap()
}

fn take_listed(host: &TestHost, vm: &StoredVm, options: &Value) -> Result<VmOutcome> {
    let order = json!({"vm": vm, "may_be_foreign": false, "options": options});
    host.request(&json!({"ownership": {"take_over": order}}))
}

pub(crate) fn take_over(host: &TestHost) -> Result<VmOutcome> {
    take_listed(host, &listed(host), &json!({}))
}

pub(super) fn may_start(host: &TestHost) -> bool {
    let VmSpec { id, disks, .. } = host.spec("web");
    let records = Records::read(host.worker.drivers.as_ref(), &id, &disks);
    records.check_may_start(&host.worker.state, &id).is_ok()
}

/// Returns the paths of the files on the storage whose names contain `text`.
fn stored_files(storage_host: &TestHost, text: &str) -> Vec<String> {
    let paths = storage_host.machine.save().files.into_keys();
    paths.filter(|path| path.contains("/dir/images/") && path.contains(text)).collect()
}

fn edit_record(storage_host: &TestHost, pointer: &str, value: Value) {
    let path = &stored_files(storage_host, ".owner.json")[0];
    let mut record: Value = serde_json::from_slice(&fs::read(path).unwrap()).unwrap();
    *record.pointer_mut(pointer).unwrap() = value;
    fs::write(path, record.to_string()).unwrap();
}

/// Leaves only what 0.3 writes, with a spec copy that names `node`.
fn return_to_0_3(owner: &TestHost, storage_host: &TestHost, node: &str) {
    let spec = owner.spec("web");
    for path in stored_files(storage_host, ".gen-") {
        fs::remove_file(path).unwrap();
    }
    owner.worker.state.remove_file(&spec.id, OWNER).unwrap();
    let copy = json!({"format": 1, "node": node, "host": 7, "spec": spec.without_secrets()});
    fs::write(&stored_files(storage_host, ".json")[0], copy.to_string()).unwrap();
}

fn take_snapshot(host: &TestHost, id: &VmId) {
    let snapshot = json!({"name": "first", "description": "", "memory": false});
    host.request(&json!({"change_snapshots": [id, {"add": snapshot}]})).unwrap();
}

#[test]
fn vm_keeps_its_disks_firmware_and_snapshots_and_the_former_owner_gives_it_up() {
    let (owner, target, id) = pair("windows", &["dir", "dir"]);
    take_snapshot(&owner, &id);
    owner.write_as_guest("web", "later");
    assert_eq!(findings(&owner, &[]), []);

    take_over(&target).unwrap();
    assert!(may_start(&target) && !may_start(&owner));
    assert!(!fs::exists(owner.spec("web").disks[0].path()).unwrap());
    let error = owner.request(&json!({"change": [id, {"cores": 2}]})).unwrap_err();
    assert!(error.message.contains("names pve-2 as its owner"), "{error}");

    let mut storage_before = target.machine.save();
    storage_before.files.retain(|path, _| !path.ends_with(".lost"));
    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::GivenUp]);
    assert!(owner.machine.save().domains.is_empty());
    assert!(target.machine.save() == storage_before);
    let kept_tpm = owner.worker.state.path(&id, "former.tpm2-00.permall");
    assert_eq!(fs::read_to_string(kept_tpm).unwrap(), "later");

    assert_eq!(target.read_as_guest("web"), ["later 0", "later 1", "later", "later"]);
    target.request(&json!({"change_snapshots": [id, {"rollback": "first"}]})).unwrap();
    assert_eq!(target.read_as_guest("web"), ["web 0", "web 1", "web", "web"]);
}

#[test]
fn takeover_can_be_finished_after_a_crash_at_any_step() {
    let (owner, target, id) = pair("windows", &["dir", "dir"]);
    take_snapshot(&owner, &id);
    let machine = &target.machine;
    let (result, trace) = machine.inject(Fault::Crashes, || take_over(&target));
    result.unwrap();

    for crash in &trace.crashes {
        let case = format!("crash at {:?}", crash.calls.last());
        machine.load(&machine.save(), &crash.state);
        assert!(target.recover().is_empty(), "{case}");
        if target.worker.state.read(&id).unwrap().is_none() {
            take_over(&target).expect(&case);
        }
        assert_eq!(target.read_as_guest("web"), ["web 0", "web 1", "web", "web"], "{case}");
        assert_eq!(machine.save().domains[&id].snapshots.len(), 1, "{case}");
        assert!(may_start(&target) && !may_start(&owner), "{case}");
    }
}

#[test]
fn one_of_several_simultaneous_takeovers_wins() {
    for _ in 0..5 {
        let (_owner, storage_host, _) = pair("linux", &["dir", "dir"]);
        let root = &storage_host.machine.root;
        let vm = listed(&storage_host);
        let barrier = Barrier::new(3);
        let attempt = |name| {
            let host = member(name, Some(root));
            barrier.wait();
            take_listed(&host, &vm, &json!({})).is_ok()
        };
        let results = thread::scope(|scope| {
            let threads = ["a", "b", "c"].map(|name| scope.spawn(move || attempt(name)));
            threads.map(|thread| thread.join().unwrap())
        });
        assert_eq!(results.iter().filter(|has_won| **has_won).count(), 1);
    }
}

/// CloudStack 2890: a VM ran on two hosts after a storage outage.
#[test]
fn former_owner_freezes_a_running_copy_and_cannot_take_the_vm_back() {
    let (owner, target, id) = pair("linux", &["dir"]);
    owner.worker.hypervisor.start(&id).unwrap();
    take_over(&target).unwrap();

    File::create(owner.worker.state.path(&id, OVERRIDE)).unwrap();
    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::Frozen]);
    assert!(owner.machine.save().domains[&id].live_xml.is_some());
    for authority in [Authority::Handover, Authority::Operator] {
        acquire(&owner.worker, &owner.spec("web"), authority).unwrap_err();
    }
    assert!(may_start(&target));
}

#[test]
fn interrupted_removal_on_the_former_owner_deletes_no_volume() {
    let (owner, target, id) = pair("linux", &["dir"]);
    // The volumes of a template keep their names.
    owner.request(&json!({"change": [id, {"template": true}]})).unwrap();
    owner.request(&json!({"clone": [id, "copy", {"linked": true}]})).unwrap();
    owner.worker.state.write(&id, &Record::removed(owner.spec("web"))).unwrap();
    take_over(&target).unwrap();

    owner.recover();
    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::GivenUp]);
    assert!(owner.recover().is_empty());
    assert_eq!(target.read_as_guest("web"), ["web 0"]);
    assert_eq!(owner.read_as_guest("copy"), ["web 0"]);
}

#[test]
fn later_operations_never_bring_back_the_name_that_the_former_owner_knows() {
    let (owner, target, id) = pair("linux", &["dir"]);
    take_over(&target).unwrap();
    let restore = json!({"backup": {"restore": [target.write_backup("web"), {"in_place": true}]}});
    let add = json!({"change": [id, {"add_disks": [{"storage": "dir", "size": MIB}]}]});
    let remove = json!({"change": [id, {"remove_disks": ["disk0"]}]});
    for request in [&restore, &restore, &add, &remove, &add] {
        target.request(request).unwrap();
        assert!(!fs::exists(owner.spec("web").disks[0].path()).unwrap(), "{request}");
    }
}

#[test]
fn stale_copy_of_0_3_does_not_lock_the_owner_out() {
    let (owner, target, id) = pair("linux", &["dir"]);
    return_to_0_3(&owner, &target, "pve-9");
    assert!(may_start(&owner));
    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::InDoubt("pve-9".to_owned())]);
    assert_eq!(findings(&owner, &[id]), []);
    assert_eq!(listed(&target).node, "pve-1");
}

#[test]
fn override_after_a_recovery_says_why_it_has_no_effect() {
    let (owner, target, id) = pair("linux", &["dir"]);
    owner.worker.hypervisor.start(&id).unwrap();
    take_over(&target).unwrap();
    let message = || check::check(&owner.worker, "dir", &[]).unwrap().findings.remove(0).message;
    assert!(!message().contains("has no effect"));

    File::create(owner.worker.state.path(&id, OVERRIDE)).unwrap();
    assert!(message().contains("has no effect"));

    // The absence of a record does not show that the disks are free.
    for path in stored_files(&target, ".json") {
        fs::remove_file(path).unwrap();
    }
    assert!(message().contains("has no effect"));
    assert!(owner.machine.save().domains[&id].is_frozen);
}

#[test]
fn accepted_override_thaws_qemu() {
    let (owner, target, id) = pair("linux", &["dir"]);
    owner.worker.hypervisor.start(&id).unwrap();
    acquire(&target.worker, &owner.spec("web"), Authority::Operator).unwrap();
    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::Frozen]);

    File::create(owner.worker.state.path(&id, OVERRIDE)).unwrap();
    assert_eq!(findings(&owner, &[]), []);
    assert!(!owner.machine.save().domains[&id].is_frozen);
}

#[test]
fn override_of_root_counts_once() {
    let (owner, target, id) = pair("linux", &["dir"]);
    edit_record(&target, "/node_id", json!("other"));
    edit_record(&target, "/installation", json!("other"));
    assert!(!may_start(&owner));
    assert_eq!(findings(&owner, std::slice::from_ref(&id)).len(), 1);

    File::create(owner.worker.state.path(&id, OVERRIDE)).unwrap();
    assert!(may_start(&owner));
    assert_eq!(findings(&owner, &[]), []);
    assert!(may_start(&owner) && !owner.worker.state.has(&id, OVERRIDE).unwrap());
}

#[test]
fn secrets_of_an_existing_vm_go_to_the_storage_only_on_request() {
    let (owner, target, id) = pair("windows", &["dir"]);
    take_snapshot(&owner, &id);
    return_to_0_3(&owner, &target, "pve-1");
    let has_secrets = || {
        let paths = stored_files(&target, ".json");
        // This is the Base64 of the firmware state "web".
        paths.iter().any(|path| fs::read_to_string(path).unwrap().contains("d2Vi"))
    };
    assert_eq!(findings(&owner, &[]), []);
    edit_record(&target, "/secrets", json!("forged"));
    assert_eq!(findings(&owner, &[]), []);
    assert!(!has_secrets());

    for is_on in [true, false] {
        owner.request(&json!({"change": [id, {"store_secrets": is_on}]})).unwrap();
        assert_eq!(has_secrets(), is_on);
    }
}

#[test]
fn record_of_0_3_is_recovered_and_says_what_it_lacks() {
    let (owner, target, _) = pair("windows", &["dir"]);
    return_to_0_3(&owner, &target, "pve-1");
    take_over(&target).unwrap();
    let output = target.take_output();
    for text in ["no generation", "UEFI variables", "empty TPM"] {
        assert!(output.contains(text), "{output}");
    }
    assert_eq!(target.read_as_guest("web"), ["web 0"]);
    assert!(!may_start(&owner));
}

#[test]
fn forged_record_is_refused_before_anything_changes() {
    for (pointer, value, text) in [
        ("/format", json!(99), "newer version"),
        ("/cluster", json!("theirs"), "another cluster"),
        ("/spec/id", json!(VmId::from_random(1)), "damaged"),
        ("/spec/disks/0/chain/volume/file/file", json!("../state/x"), "none of the VM's disks"),
        ("/spec/disks/0/chain/volume/file/file", json!("images/other.qcow2"), "as root"),
        ("/spec/disks/0/chain/format", json!("raw"), "as root"),
        ("/spec/platform/loader", json!({"path": "/etc/shadow"}), "does not have the firmware"),
    ] {
        let (_owner, target, _) = pair("windows", &["dir"]);
        edit_record(&target, pointer, value);
        let before = target.machine.save();
        let error = take_over(&target).unwrap_err();
        assert!(error.message.contains(text), "{pointer}: {error}");
        assert!(target.machine.save() == before, "{pointer}");
    }
}

#[test]
fn each_refusal_has_a_way_out() {
    let (_owner, target, id) = pair("linux", &["dir", "thick"]);
    edit_record(&target, "/cluster", json!("theirs"));
    target.create("web", "linux", &["thick"]);
    let attempt = |options| take_listed(&target, &listed(&target), &options);

    assert_eq!(attempt(json!({})).unwrap_err().kind, VmErrorKind::NotAllowed);
    File::create(target.worker.state.path(&id, PERMIT_EXTENSION)).unwrap();
    assert_eq!(attempt(json!({})).unwrap_err().field.unwrap(), "skip_missing");
    assert_eq!(attempt(json!({"skip_missing": true})).unwrap_err().field.unwrap(), "name");
    attempt(json!({"skip_missing": true, "name": "second"})).unwrap();
    assert_eq!(target.read_as_guest("second"), ["web 0"]);
}

#[test]
fn check_of_current_records_writes_nothing_and_leaves_libvirt_alone() {
    let host = member("pve-1", None);
    take_snapshot(&host, &host.create("web", "windows", &["dir"]));
    let (_, trace) = host.machine.inject(Fault::None, || findings(&host, &[]));
    for call in trace.calls {
        assert!(["read_spec_copy", "exists"].contains(&call.name), "{call:?}");
    }
}

#[test]
fn late_spec_copy_of_a_returning_host_on_0_3_is_ignored() {
    let (owner, target, id) = pair("linux", &["dir"]);
    return_to_0_3(&owner, &target, "pve-1");
    let path = &stored_files(&target, &format!("{id}.json"))[0];
    let old_copy = fs::read(path).unwrap();
    take_over(&target).unwrap();
    fs::write(path, old_copy).unwrap();
    assert!(may_start(&target));
}

#[test]
fn own_record_on_a_rolled_back_disk_does_not_outrank_an_owner_on_0_3() {
    let mut host = member("pve-1", None);
    fs::create_dir(host.machine.path("local")).unwrap();
    let fields = json!({"type": "dir", "path": host.machine.path("local"), "content": ["images"]});
    host.worker.context.storages.push(peerage_guest::vm::VmStorage::from_fields("local", &fields));
    let id = host.create("web", "linux", &["dir", "local"]);

    let copy = json!({"format": 1, "node": "pve-2", "host": 7, "spec": host.spec("web")});
    fs::write(&stored_files(&host, &format!("{id}.json"))[0], copy.to_string()).unwrap();
    assert!(!may_start(&host));
}

#[test]
fn vm_whose_firmware_build_is_missing_is_recovered_without_its_variables_on_request() {
    let (_owner, target, _id) = pair("windows", &["dir"]);
    edit_record(&target, "/spec/platform/loader", json!({"path": "/usr/share/OVMF/missing.fd"}));
    let error = take_over(&target).unwrap_err();
    assert!(error.message.contains("--skip-missing"), "{error}");

    take_listed(&target, &listed(&target), &json!({"skip_missing": true})).unwrap();
    assert!(target.take_output().contains("UEFI variables are reset"));
    assert!(!fs::exists(target.spec("web").platform.nvram.unwrap().path).unwrap());
    assert!(may_start(&target));
}

#[test]
fn disk_whose_base_is_outside_of_its_storage_counts_as_missing() {
    let (_owner, target, _id) = pair("linux", &["dir"]);
    let file = json!({"dir": {"root": "/srv"}, "file": "base.raw"});
    let bases = json!([{"file": file, "format": "raw", "fingerprint": 1}]);
    edit_record(&target, "/spec/disks/0/chain/bases", bases);
    let error = take_over(&target).unwrap_err();
    assert!(error.message.contains("disk0 (/srv/base.raw)"), "{error}");
}
