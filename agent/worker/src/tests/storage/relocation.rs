//! A VM follows its storage only to current files, and no fault deletes a disk on the way.

use std::fs;

use peerage_guest::vm::VmStorage;
use serde_json::{Value, json};

use crate::tests::fakes::host::TestHost;
use crate::tests::fakes::machine::Fault;

/// Gives the storage `dir` the directory `new`, and returns the request that makes a VM follow.
fn change_path(host: &mut TestHost, name: &str) -> Value {
    let fields = json!({"type": "dir", "path": host.machine.path("new"), "content": ["images"]});
    host.worker.context.storages[0] = VmStorage::from_fields("dir", &fields);
    json!({"relocate": [host.spec(name).id, "dir", "switch"]})
}

#[test]
fn missing_or_stale_copy_is_refused_and_the_original_is_kept() {
    let mut host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    let original = host.spec("web").disks[0].path();
    let request = change_path(&mut host, "web");
    let refusal = || host.request(&request).unwrap_err().message;
    let copy = || {
        host.write_file(&format!("new/images/{id}/disk0.qcow2"), &fs::read(&original).unwrap());
    };

    host.write_file("new/other", &[]);
    assert!(refusal().contains("does not exist"));
    copy();
    host.write_as_guest("web", "new");
    assert!(refusal().contains("differs"));

    copy();
    host.request(&request).unwrap();
    assert_ne!(host.spec("web").disks[0].path(), original);
    assert_eq!(host.read_as_guest("web"), ["new 0", "new 1"]);
    assert!(fs::exists(&original).unwrap());
}

#[test]
fn interrupted_move_of_the_only_copy_is_completed_by_the_same_request() {
    let mut host = TestHost::new();
    let template = host.create("base", "linux", &["dir"]);
    host.request(&json!({"change": [template, {"template": true}]})).unwrap();
    host.request(&json!({"clone": [template, "web", {"linked": true}]})).unwrap();
    let request = change_path(&mut host, "web");
    let machine = &host.machine;
    fs::rename(machine.path("dir"), machine.path("new")).unwrap();
    let old = machine.save();
    let complete = || {
        assert_eq!(host.recover(), [""; 0]);
        host.request(&request).unwrap();
        assert_eq!(host.read_as_guest("web"), ["base 0"]);
    };

    let (result, trace) = machine.inject(Fault::Crashes, || host.request(&request));
    result.unwrap();
    for crash in &trace.crashes {
        machine.load(&machine.save(), &crash.state);
        complete();
    }
    for index in 0..trace.calls.len() {
        machine.load(&machine.save(), &old);
        drop(machine.inject(Fault::Before(index), || host.request(&request)));
        complete();
    }
}
