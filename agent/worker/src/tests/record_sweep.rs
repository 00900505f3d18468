//! Fails each write to the storages during a change of a VM's disks. The guest then writes, its host
//! dies, and another host must find all that it has written.

use peerage_guest::vm::{OwnerFindingKind, VmId};
use serde_json::{Value, json};

use super::fakes::host::{MIB, TestHost};
use super::fakes::machine::Fault;
use super::takeover::{findings, may_start};
use super::{pair, take_over};

#[derive(Clone, Copy, PartialEq)]
enum Power {
    Stopped,
    Running,
}

fn sweep_records(storages: &[&str], power: Power, request: impl Fn(&VmId) -> Value) {
    let run = |fault| {
        let (owner, target, id) = pair("linux", storages);
        if power == Power::Running {
            owner.worker.hypervisor.start(&id).unwrap();
        }
        let (result, trace) = target.machine.inject(fault, || owner.request(&request(&id)));
        assert!(fault != Fault::None || result.is_ok(), "{result:?}");
        assert_takeover_loses_nothing(
            &owner,
            &target,
            &id,
            &format!("{fault:?}: {:?}", result.err()),
        );
        trace.calls
    };

    let calls = run(Fault::None);
    assert!(calls.iter().any(|call| call.subject.contains(".owner.json")), "{calls:?}");
    for (index, call) in calls.iter().enumerate() {
        run(Fault::Before(index));
        run(Fault::After(index));
        if calls[..index].iter().all(|earlier| earlier.name != call.name) {
            run(Fault::Always(call.name));
        }
    }
}

fn assert_takeover_loses_nothing(owner: &TestHost, target: &TestHost, id: &VmId, case: &str) {
    // The hook keeps a VM from starting with the disks of an unfinished change.
    let is_settled = !owner.worker.state.read(id).unwrap().unwrap().has_transaction();
    let domain = &owner.machine.save().domains[id];
    let is_running = domain.live_xml.is_some() && !domain.is_paused;
    let expected = if is_running || (is_settled && may_start(owner)) {
        owner.write_as_guest("web", "later");
        owner.read_as_guest("web")
    } else {
        vec!["web 0".to_owned()]
    };

    take_over(target).expect(case);
    let found = target.read_as_guest("web");
    assert!(
        expected.iter().all(|data| found.contains(data)),
        "{case}: {found:?} lacks {expected:?}"
    );
}

#[test]
fn added_disk_is_found() {
    for power in [Power::Stopped, Power::Running] {
        let disks = json!([{"storage": "other", "size": MIB}]);
        sweep_records(&["dir"], power, |id| json!({"change": [id, {"add_disks": disks}]}));
    }
}

#[test]
fn moved_disk_is_found_in_its_new_place() {
    for power in [Power::Stopped, Power::Running] {
        let moves = json!([{"disk": "disk1", "storage": "other"}]);
        sweep_records(&["dir", "dir"], power, |id| json!({"change": [id, {"move_disks": moves}]}));
    }
}

#[test]
fn removed_disk_is_not_missed() {
    sweep_records(
        &["dir", "other"],
        Power::Stopped,
        |id| json!({"change": [id, {"remove_disks": ["disk1"]}]}),
    );
}

#[test]
fn newest_record_wins_over_that_of_the_listed_storage() {
    let (owner, target, id) = pair("linux", &["dir", "other"]);
    let before = target.machine.save();
    owner.request(&json!({"change": [id, {"cores": 3}]})).unwrap();
    for (path, bytes) in
        before.files.iter().filter(|(path, _)| path.contains("/dir/") && path.ends_with(".json"))
    {
        std::fs::write(path, bytes.as_ref().unwrap()).unwrap();
    }

    take_over(&target).unwrap();
    assert_eq!(target.spec("web").to_details().cores, 3);
}

#[test]
fn snapshot_that_a_crash_has_left_half_made_is_not_offered() {
    let (owner, target, id) = pair("linux", &["dir", "dir"]);
    let snapshot = json!({"add": {"name": "first", "description": "", "memory": false}});
    let request = json!({"change_snapshots": [id, snapshot]});
    let machine = &target.machine;
    let (result, trace) = machine.inject(Fault::Crashes, || owner.request(&request));
    result.unwrap();

    for crash in &trace.crashes {
        let case = format!("crash at {:?}", crash.calls.last());
        machine.load(&machine.save(), &crash.state);
        take_over(&target).expect(&case);
        if !machine.save().domains[&id].snapshots.is_empty() {
            target.write_as_guest("web", "later");
            target.request(&json!({"change_snapshots": [id, {"rollback": "first"}]})).expect(&case);
            assert_eq!(target.read_as_guest("web"), ["web 0", "web 1"], "{case}");
        }
    }
}

#[test]
fn returning_host_gives_up_a_vm_that_was_recovered_and_then_removed() {
    let (owner, target, id) = pair("linux", &["dir"]);
    take_over(&target).unwrap();
    target.request(&json!({"remove": [id, "web"]})).unwrap();

    assert_eq!(findings(&owner, &[]), [OwnerFindingKind::GivenUp]);
    assert!(owner.machine.save().domains.is_empty());
}
