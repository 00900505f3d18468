//! A failed sync of a directory on a storage fails its operation.

use peerage_vm::spec::StorageDir;
use serde_json::json;

use crate::storage::files;
use crate::tests::fakes::host::TestHost;
use crate::tests::fakes::machine::Fault;

#[test]
fn failed_sync_fails_a_write_or_a_removal_and_its_retry() {
    let host = TestHost::new();
    let dir = StorageDir { storage: None, root: host.machine.path("dir"), mount_point: None };
    let file = dir.file("record.json");

    host.machine.inject(Fault::Always("sync_dir"), || {
        files::write_json(&file, &1).unwrap_err();
        files::write_json(&file, &1).unwrap_err();
        files::sync_parents(&file).unwrap_err();
        files::remove(&file).unwrap_err();
        files::remove(&file).unwrap_err();
    });
}

#[test]
fn backup_keeps_its_disks_if_the_rename_of_its_manifest_is_not_synced() {
    let host = TestHost::new();
    host.create("web", "linux", &["thick"]);
    let request = json!({"backup": {"remove": host.write_backup("web")}});

    let (result, trace) = host.machine.inject(Fault::Before(0), || host.request(&request));
    assert_eq!(trace.calls[0].name, "sync_dir");
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
    assert!(host.machine.save().files.keys().any(|path| path.ends_with("disk0.qcow2")));
}
