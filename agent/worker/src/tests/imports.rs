//! An import leaves a whole VM or none, and so does the end of an adoption.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use peerage_guest::vm::import::LocalVm;
use peerage_guest::vm::{VmId, VmOutcome};
use peerage_helper::vms::{IMPORT_PERMIT_EXTENSION, PERMIT_EXTENSION, RECORD_EXTENSION};
use serde_json::{Value, json};

use super::fakes::host::MIB;
use super::fakes::images::FakeImage;
use super::fault_sweep::sweep;
use super::{Fault, TestHost};

/// Returns the request that imports the VM `web`, whose configuration `more` extends.
fn import_request(host: &TestHost, more: &str, storage: &str) -> Value {
    let mut vm =
        LocalVm { config: format!("name: web\nmachine: q35\n{more}"), ..LocalVm::default() };
    for key in ["scsi0", "virtio1"] {
        let file = format!("old/{key}.qcow2");
        let image = FakeImage { size: MIB, data: Some(key.to_owned()), ..FakeImage::default() };
        host.write_file(&file, &image.to_bytes());
        vm.config += &format!("\n{key}: old:{key}");
        vm.volumes.insert(key.to_owned(), host.machine.path(&file));
    }
    let permit = VmId::from_random(1);
    let text = serde_json::to_vec(&vm).unwrap();
    host.worker.state.write_file(&permit, IMPORT_PERMIT_EXTENSION, &text).unwrap();

    let source = json!({"local": permit});
    let Ok(VmOutcome::Source(inspected)) =
        host.request(&json!({"import": {"inspect": [source, {}]}}))
    else {
        panic!("the source cannot be inspected");
    };
    json!({"import": {"create": {
        "source": source, "digest": inspected.digest, "id": VmId::from_random(2),
        "options": {"storage": storage}, "may_inherit_backups": false,
    }}})
}

#[test]
fn import_is_atomic() {
    for storage in ["dir", "thick"] {
        let host = TestHost::new();
        sweep(&host, &import_request(&host, "", storage));
        assert_eq!(host.read_as_guest("web"), ["scsi0", "virtio1"]);
    }
}

#[test]
fn imported_template_has_read_only_disks() {
    let host = TestHost::new();
    host.request(&import_request(&host, "template: 1", "dir")).unwrap();
    for disk in &host.spec("web").disks {
        assert_eq!(fs::metadata(disk.path()).unwrap().permissions().mode() & 0o222, 0);
    }
}

#[test]
fn undoing_an_adoption_keeps_the_data_and_can_be_repeated_after_a_crash() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let disk = host.spec("web").disks[0].path();
    let request = |request: Value| {
        host.worker.state.write_file(&id, PERMIT_EXTENSION, b"").unwrap();
        host.request(&request).unwrap();
    };
    let undo = || request(json!({"undo_adoption": id}));
    undo();
    let original = host.machine.save().domains[&id].xml.clone();
    request(json!({"adopt": id}));

    let ((), trace) = host.machine.inject(Fault::Crashes, undo);
    assert!(trace.crashes.iter().any(|crash| crash.calls.iter().any(|call| call.name == "define")));
    for crash in &trace.crashes {
        let case = format!("crash at {:?}", crash.calls.last());
        host.machine.load(&host.machine.save(), &crash.state);
        assert_eq!(host.recover(), [""; 0], "{case}");
        if host.worker.state.has(&id, RECORD_EXTENSION).unwrap() {
            undo();
        }

        let state = host.machine.save();
        assert_eq!(state.domains[&id].xml, original, "{case}");
        assert!(!state.files.keys().any(|path| path.ends_with(".json")), "{case}");
        assert_eq!(FakeImage::read(&disk).unwrap().data.as_deref(), Some("web 0"), "{case}");
    }
}
