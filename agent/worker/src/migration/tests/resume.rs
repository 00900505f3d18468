//! An interrupted migration resumes its VM only if no third host has taken the VM over.

use peerage_engines::RunState;
use peerage_guest::vm::{VmErrorKind, VmId};

use crate::migration::VmHandover;
use crate::migration::side::Side;
use crate::state::migration_journal::Journal;
use crate::tests::{TestHost, pair, take_over};

/// Pauses the VM, and returns the side of a worker that continues after an interruption.
fn interrupted_side<'a>(host: &'a TestHost, id: &VmId) -> Side<'a> {
    host.worker.hypervisor.start(id).unwrap();
    host.machine.domains.lock().unwrap().get_mut(id).unwrap().is_paused_by_migration = true;
    let mut journal: Journal =
        serde_json::from_str(include_str!("../../golden/migration-1.json")).unwrap();
    journal.state.vm = id.clone();
    Side::from_stored(&host.worker, &VmHandover, journal)
}

#[test]
fn interrupted_source_does_not_resume_a_vm_that_was_taken_over() {
    let (source, third, id) = pair("linux", &["dir"]);
    interrupted_side(&source, &id).restore_vm().unwrap();
    assert_eq!(source.worker.hypervisor.run_state(&id), Ok(RunState::Running));

    let mut side = interrupted_side(&source, &id);
    take_over(&third).unwrap();
    assert_eq!(side.restore_vm().unwrap_err().kind, VmErrorKind::Refused);
    assert_eq!(source.worker.hypervisor.run_state(&id), Ok(RunState::PausedByMigration));
}

#[test]
fn interrupted_target_does_not_resume_a_vm_that_was_taken_over() {
    let (target, third, id) = pair("linux", &["dir"]);
    interrupted_side(&target, &id).try_resume_vm();
    assert_eq!(target.worker.hypervisor.run_state(&id), Ok(RunState::Running));

    let side = interrupted_side(&target, &id);
    take_over(&third).unwrap();
    side.try_resume_vm();
    assert_eq!(side.activate_vm().unwrap_err().kind, VmErrorKind::Refused);
    assert_eq!(target.worker.hypervisor.run_state(&id), Ok(RunState::PausedByMigration));
}
