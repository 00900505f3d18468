//! What a migration does when the state directory cannot be synced.

mod resume;

use std::sync::mpsc;
use std::time::Duration;

use peerage_guest::vm::{HandoverInput, MigrationPhase, VmErrorKind};

use super::link::Link;
use super::side::Side;
use super::{VmHandover, list, settle};
use crate::state::migration_journal::{Journal, lock};
use crate::tests::{Fault, TestHost};

const FAILING_SYNC: Fault = Fault::Always("sync_dir");

fn released_journal() -> Journal {
    serde_json::from_str(include_str!("../golden/migration-1.json")).unwrap()
}

#[test]
fn settlement_neither_acts_on_nor_reports_an_unsynced_phase() {
    let host = TestHost::new();
    let journal = released_journal();
    journal.write(&host.worker.state).unwrap();
    let migration = &journal.state;
    let attempt = || {
        settle(
            &host.worker,
            |_| &VmHandover,
            &migration.id,
            &migration.peer,
            HandoverInput::Interrupted,
        )
    };

    let (result, trace) = host.machine.inject(FAILING_SYNC, attempt);
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
    assert_eq!(trace.calls.len(), 1, "{:?}", trace.calls);

    let _other_worker = lock(&host.worker.state, &migration.id, Duration::from_secs(60)).unwrap();
    let (result, _) = host.machine.inject(FAILING_SYNC, attempt);
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
}

#[test]
fn settlement_does_not_report_an_unsynced_removal() {
    let host = TestHost::new();
    let migration = released_journal().state;
    let attempt = || {
        settle(
            &host.worker,
            |_| &VmHandover,
            &migration.id,
            &migration.peer,
            HandoverInput::Interrupted,
        )
    };

    assert_eq!(attempt(), Ok(None));
    let (result, _) = host.machine.inject(FAILING_SYNC, attempt);
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
}

#[test]
fn listing_syncs_only_if_there_are_journals() {
    let host = TestHost::new();
    let state = &host.worker.state;
    let (result, _) = host.machine.inject(FAILING_SYNC, || list(state));
    assert!(result.unwrap().is_empty());

    released_journal().write(state).unwrap();
    let (result, _) = host.machine.inject(FAILING_SYNC, || list(state));
    assert_eq!(result.unwrap_err().message, host.machine.fault_message());
}

#[test]
fn failed_first_write_of_a_journal_asks_for_a_recovery() {
    let host = TestHost::new();
    let (_sender, frames) = mpsc::channel();
    let link = Link::start(&host.worker.channel, frames, |_data_channel| {});
    let mut journal = released_journal();
    journal.state.phase = MigrationPhase::Sending;

    let (result, _) = host
        .machine
        .inject(FAILING_SYNC, || Side::begin(&host.worker, &VmHandover, &link, journal));
    let Err(error) = result else { panic!("the write has succeeded") };
    assert_eq!(error.kind, VmErrorKind::Interrupted);
    assert_eq!(list(&host.worker.state).unwrap().len(), 1);
}
