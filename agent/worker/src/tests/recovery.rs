//! What the worker reports, logs and keeps when it cannot finish.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use peerage_guest::vm::{VmErrorKind, VmId, VmOutcome};
use peerage_helper::vms::{PERMIT_EXTENSION, RECORD_EXTENSION};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::{from_value, json};

use super::fakes::host::TestHost;
use super::fakes::log;
use super::fakes::machine::Fault;
use crate::export::Export;
use crate::new_guest::Disks;
use crate::operations::remove::remove;
use crate::state::migration_journal::Journal;
use crate::state::{FREEZE, LockMode, ORIGINAL_XML, SNAPSHOT_INTENT};
use crate::storage::disk_metadata::DiskEditor;

#[test]
fn volume_that_is_reported_as_kept_survives_a_retried_discard() {
    let host = TestHost::new();
    let vm = host.create("web", "linux", &["thick"]);
    let volume = host.machine.volume_file(&host.spec("web").disks[0].chain.volume);
    let id = VmId::from_random(1);
    let journal = json!({
        "id": id, "vm": vm, "name": "web", "peer": "other", "phase": "deleting",
        "copied": [0], "shared": [], "was_running": false, "boot": "",
    });
    from_value::<Journal>(journal).unwrap().write(&host.worker.state).unwrap();
    let settle = |input| {
        host.request(&json!({"settle": {"id": id, "peer": "other", "input": input}})).unwrap()
    };

    host.machine.inject(Fault::Always("undefine"), || settle(json!({"operator": "discard"})));
    assert!(host.take_output().contains("is kept"));
    assert_eq!(settle(json!("interrupted")), VmOutcome::Migrations(Vec::new()));
    assert!(fs::exists(volume).unwrap());
}

#[test]
fn unreadable_spec_copy_blocks_a_removal_until_it_is_deleted() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let files = host.machine.save().files;
    let is_copy =
        |path: &&String| path.contains("/dir/images/") && path.ends_with(&format!("{id}.json"));
    let copy = files.keys().find(is_copy).unwrap();
    // Opening a socket fails even for root.
    fs::remove_file(copy).unwrap();
    mknodat(CWD, copy, FileType::Socket, Mode::RUSR, 0).unwrap();

    let error = remove(&host.worker, &id, "web", Disks::Delete).unwrap_err();
    assert!(error.message.starts_with("cannot determine which node owns"), "{error}");
    assert!(error.message.contains(copy), "{error}");
    fs::remove_file(copy).unwrap();
    assert_eq!(host.read_as_guest("web"), ["web 0"]);
    remove(&host.worker, &id, "web", Disks::Delete).unwrap();
}

#[test]
fn definition_that_libvirt_keeps_refusing_causes_a_warning() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let mut record = host.worker.state.read(&id).unwrap().unwrap();
    record.other = record.spec.clone();
    host.worker.state.write(&id, &record).unwrap();

    let (problems, _) = host.machine.inject(Fault::Always("define"), || host.recover());
    assert!(problems.is_empty());
    assert!(host.take_output().contains(&host.machine.fault_message()));
}

#[test]
fn intent_that_cannot_be_looked_up_is_a_problem() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    // A link to itself fails the lookup even for root.
    let intent = host.worker.state.path(&id, SNAPSHOT_INTENT);
    symlink(&intent, &intent).unwrap();

    assert!(host.recover().concat().contains(&intent));
    host.request(&json!({"remove": [id, "web"]})).unwrap_err();
}

#[test]
fn busy_step_does_not_hide_the_failure_of_another() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let state = &host.worker.state;
    state.write_file(&id, FREEZE, b"").unwrap();
    let _lock = state.lock(format!("{id}.{FREEZE}"), LockMode::Exclusive, Duration::ZERO).unwrap();
    state.write_file(&id, SNAPSHOT_INTENT, b"damaged").unwrap();

    assert!(host.recover().concat().contains(&state.path(&id, SNAPSHOT_INTENT)));
}

#[test]
fn phases_of_a_transaction_are_logged_as_notices() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let (_, lines) = log::capture(|| host.request(&json!({"change": [id, {"cores": 2}]})).unwrap());

    for phase in ["begun", "prepared", "committed", "settled"] {
        assert!(lines.contains(&format!("<5>transaction {phase} vm={id}\n")), "{lines:?}");
    }
    assert!(!host.take_output().contains("transaction"));
}

#[test]
fn commit_whose_sync_fails_reports_that_the_change_is_made() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    let request = json!({"change": [id, {"remove_disks": ["disk0"]}]});
    let machine = &host.machine;
    let old = machine.save();
    let (_, trace) = machine.inject(Fault::None, || host.request(&request).unwrap());
    machine.load(&machine.save(), &old);

    // The first rename of the record begins the transaction, and the second commits it.
    let record_path = host.worker.state.path(&id, RECORD_EXTENSION);
    let calls = trace.calls.iter().enumerate();
    let mut renames =
        calls.filter(|(_, call)| call.name == "rename" && call.subject == record_path);
    let (commit, _) = renames.nth(1).unwrap();
    assert_eq!(trace.calls[commit + 1].name, "sync_dir");

    let (result, _) = machine.inject(Fault::Before(commit), || host.request(&request));
    assert_eq!(result.unwrap_err().message, machine.fault_message());
    assert_eq!(host.spec("web").disks.len(), 2);
    machine.load(&machine.save(), &old);

    let (result, _) = machine.inject(Fault::Before(commit + 1), || host.request(&request));
    assert!(result.unwrap_err().message.starts_with("the change is made"));
    assert_eq!(host.read_as_guest("web"), ["web 1"]);
}

#[test]
fn journal_whose_sync_fails_asks_for_a_recovery() {
    let host = TestHost::new();
    let worker = &host.worker;
    let id = host.create("web", "linux", &["dir"]);
    let spec = host.spec("web");
    let editor = DiskEditor::new(worker, &id).unwrap();
    fs::create_dir_all(host.machine.path("dir/import")).unwrap();
    worker.state.write_file(&id, PERMIT_EXTENSION, b"").unwrap();
    // With this file in place, the adoption's first write is one that a recovery must see.
    worker.state.write_file(&id, ORIGINAL_XML, b"").unwrap();

    let upload = json!({"import_image": {"storage": "dir", "name": "base.qcow2", "replaces": false, "is_verbatim": false}});
    let (errors, _) = host.machine.inject(Fault::Always("sync_dir"), || {
        [
            host.request(&upload).unwrap_err(),
            host.request(&json!({"adopt": id})).unwrap_err(),
            Export::new(worker, &editor, &spec, None).map(drop).unwrap_err(),
        ]
    });
    for error in errors {
        assert_eq!(error.kind, VmErrorKind::Interrupted, "{error}");
    }
}

/// Without that sync, a power cut would make the recovery delete a VM that is in use by then.
#[test]
fn creation_repeats_a_failed_sync_of_its_commit() {
    let host = TestHost::new();
    let request = json!({"create": ["web", {"disks": [{"storage": "dir", "size": 1 << 20}]}]});
    let machine = &host.machine;
    let old = machine.save();
    let (_, trace) = machine.inject(Fault::None, || host.request(&request).unwrap());
    let record_path = host.worker.state.path(&host.spec("web").id, RECORD_EXTENSION);
    let commit =
        trace.calls.iter().rposition(|call| call.name == "rename" && call.subject == record_path);
    let sync = commit.unwrap() + 1;
    machine.load(&machine.save(), &old);

    let (result, trace) = machine.inject(Fault::Before(sync), || host.request(&request));

    assert!(result.unwrap_err().message.starts_with("the change is made"));
    assert!(trace.calls[sync + 1..].iter().any(|call| call.name == "sync_dir" && call.has_run));
}
