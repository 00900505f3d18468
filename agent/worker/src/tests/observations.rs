//! A worker finds missing disks, and reports how far each start has got.

use std::fs;

use peerage_guest::vm::health::StartProgress;
use serde_json::json;

use super::fakes::host::TestHost;
use crate::operations::observe::{check_disks, observe_host};
use crate::system::start_marks;

#[test]
fn missing_volume_is_found_only_in_its_own_location() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir", "thick"]);
    let locations = observe_host(&host.worker).unwrap().vms[&id].locations.clone();
    assert_eq!(locations.len(), 2);

    for (location, disk) in locations.iter().zip(host.spec("web").disks) {
        assert_eq!(check_disks(&host.worker, location).unwrap(), []);
        fs::remove_file(host.machine.volume_file(&disk.chain.volume)).unwrap();
        let faults = check_disks(&host.worker, location).unwrap();
        assert!(faults.len() == 1 && faults[0].message.contains(&disk.path()), "{faults:?}");
    }
}

#[test]
fn missing_base_is_a_fault_of_its_linked_clone() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    host.request(&json!({"change": [id, {"template": true}]})).unwrap();
    host.request(&json!({"clone": [id, "copy", {"linked": true}]})).unwrap();

    fs::remove_file(host.spec("web").disks[0].path()).unwrap();
    let faults = check_disks(&host.worker, &host.machine.path("dir")).unwrap();
    assert!(faults.iter().any(|fault| fault.vm == host.spec("copy").id), "{faults:?}");
}

#[test]
fn damaged_record_hides_no_other_vm() {
    let host = TestHost::new();
    let intact = host.create("web", "linux", &["dir"]);
    let damaged = host.create("db", "linux", &["dir"]);
    host.write_file(&format!("state/{damaged}.json"), b"{");

    let vms = observe_host(&host.worker).unwrap().vms;
    assert!(vms[&damaged].record_error.is_some() && vms[&intact].record_error.is_none());
}

#[test]
fn later_attempt_does_not_undo_a_successful_start() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    let system = host.worker.system.as_ref();
    let progress = || observe_host(&host.worker).unwrap().vms[&id].start;

    assert_eq!(progress(), StartProgress::Unknown);
    start_marks::record_attempt(system, &id);
    assert_eq!(progress(), StartProgress::Attempted);
    start_marks::record_success(system, &id);
    start_marks::record_attempt(system, &id);
    assert_eq!(progress(), StartProgress::Started);
}
