//! How an adoption and the host's shutdown respect another owner of a VM.

use peerage_guest::vm::VmOutcome;
use peerage_helper::vms::{FROZEN_EXTENSION, PERMIT_EXTENSION};
use serde_json::json;

use super::takeover::{may_start, pair};
use super::{Fault, TestHost};
use crate::ownership::check::check;
use crate::ownership::local::OVERRIDE;
use crate::reboot::shutdown::vms_to_stop;
use crate::state::Record;

#[test]
fn adoption_takes_the_disks_only_if_libvirt_accepts_the_definition() {
    let (owner, target, id) = pair("linux", &["dir"]);
    target.worker.hypervisor.define(&owner.machine.save().domains[&id].xml).unwrap();
    let adopt = || {
        target.worker.state.write_file(&id, PERMIT_EXTENSION, b"").unwrap();
        target.request(&json!({"adopt": id}))
    };

    let (result, _) = target.machine.inject(Fault::Always("define"), adopt);
    assert_eq!(result.unwrap_err().message, target.machine.fault_message());
    assert!(may_start(&owner));

    let VmOutcome::Vm(adopted) = adopt().unwrap() else { panic!("no VM was adopted") };
    assert!(adopted.store_secrets);
    assert!(may_start(&target) && !may_start(&owner));
    assert!(!target.worker.state.has(&id, OVERRIDE).unwrap());
}

#[test]
fn refused_adoption_of_a_managed_vm_leaves_no_override() {
    let host = TestHost::new();
    let id = host.create("web", "linux", &["dir"]);
    host.worker.state.write_file(&id, PERMIT_EXTENSION, b"").unwrap();

    let (result, _) =
        host.machine.inject(Fault::Always("define"), || host.request(&json!({"adopt": id})));
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
    assert!(!host.worker.state.has(&id, OVERRIDE).unwrap());
}

#[test]
fn host_shutdown_skips_a_frozen_vm() {
    let host = TestHost::new();
    let frozen = host.create("web", "linux", &["dir"]);
    let other = host.create("db", "linux", &["dir"]);
    host.worker.state.write_file(&frozen, FROZEN_EXTENSION, b"").unwrap();
    assert_eq!(vms_to_stop(&host.worker.state).unwrap(), [other]);
}

/// The transaction may be a removal, which would not see a lock file that is created meanwhile.
#[test]
fn owner_check_creates_no_lock_file_during_a_transaction() {
    let (owner, _target, id) = pair("linux", &["dir"]);
    let state = &owner.worker.state;
    state.write(&id, &Record::removed(owner.spec("web"))).unwrap();
    state.remove_file(&id, "owner.lock").unwrap();

    check(&owner.worker, "dir", &[]).unwrap();
    assert!(!state.has(&id, "owner.lock").unwrap());
}
