use std::collections::BTreeMap;
use std::time::Duration;

use peerage_inventory::{
    Engine, Guest, Health, IN_DOUBT_STATUS, Inventory, Kind, MIGRATING_STATUS, Manager,
    ManagerKind, SourceStatus, State,
};

use super::{
    HostObservation, ManagedVm, Outage, Outages, StartProgress, StartRetry, is_duplicate,
    is_running_copy,
};
use crate::vm::VmId;

fn id() -> VmId {
    VmId::from_random(1)
}

/// Returns a VM with `onboot`.
fn guest(state: State) -> Guest {
    let manager = Some(Manager::new(ManagerKind::Autostart, ""));
    Guest { manager, ..Guest::new(Engine::Libvirt, id().as_str(), "web", Kind::Vm, state, "") }
}

fn listing(state: State) -> BTreeMap<VmId, Guest> {
    [(id(), guest(state))].into()
}

fn after_failed_boot() -> Outages {
    let saved = Outages::resume(None, "first", &listing(State::Running));
    Outages::resume(Some(saved), "second", &listing(State::Stopped))
}

fn inventory(guest: Guest, health: Health) -> Inventory {
    let source = guest.source();
    let status = SourceStatus { source, health, why: String::new(), known_ms: None, running: None };
    Inventory { guests: vec![guest], sources: vec![status], ..Inventory::default() }
}

#[test]
fn upgrade_or_restart_of_the_agent_starts_no_stopped_vm() {
    let upgraded = Outages::resume(None, "first", &listing(State::Stopped));
    assert_eq!(upgraded.of(&id()), None);
    let restarted = Outages::resume(Some(upgraded), "first", &listing(State::Stopped));
    assert_eq!(restarted.of(&id()), None);
}

#[test]
fn start_at_boot_is_outstanding_until_the_vm_has_run() {
    let mut outages = after_failed_boot();
    for (state, expected) in [
        (State::Starting, Some(Outage::NotStarted)),
        (State::Stopped, Some(Outage::NotStarted)),
        (State::Running, None),
        (State::Stopped, None),
    ] {
        outages.observe_guests(&listing(state));
        assert_eq!(outages.of(&id()), expected);
    }
}

#[test]
fn start_is_not_retried_against_a_decision() {
    let decisions: [fn(&mut Outages); 5] = [
        |outages| outages.acknowledge(&id()),
        |outages| outages.supersede(&id()),
        |outages| outages.observe_host(&HostObservation::default()),
        |outages| {
            let vm = ManagedVm { start: StartProgress::Started, ..ManagedVm::default() };
            let vms = [(id(), vm)].into();
            outages.observe_host(&HostObservation { vms, ..HostObservation::default() });
        },
        |outages| {
            let without_onboot = Guest { manager: None, ..guest(State::Stopped) };
            outages.observe_guests(&[(id(), without_onboot)].into());
        },
    ];
    for decide in decisions {
        let mut outages = after_failed_boot();
        decide(&mut outages);
        let restarted = Outages::resume(Some(outages), "second", &listing(State::Stopped));
        assert_eq!(restarted.not_started().count(), 0);
    }
}

#[test]
fn crash_outlasts_libvirts_reason_and_is_acknowledged_once() {
    let mut outages = Outages::resume(None, "first", &listing(State::Crashed));
    outages.acknowledge(&id());
    for (state, expected) in [
        (State::Crashed, Some(Outage::Acknowledged)),
        (State::Running, None),
        (State::Crashed, Some(Outage::Crashed)),
        (State::Stopped, Some(Outage::Crashed)),
    ] {
        outages.observe_guests(&listing(state));
        assert_eq!(outages.of(&id()), expected);
    }
}

#[test]
fn retries_back_off_and_end() {
    let mut retry = StartRetry::default();
    let mut attempts = Vec::new();
    for now in (0..1000).map(Duration::from_secs) {
        if retry.is_due(now) {
            retry.begin(now);
            attempts.push(now.as_secs());
        }
    }
    assert_eq!(attempts, [0, 30, 90]);
}

#[test]
fn neither_a_migration_nor_an_outdated_list_is_a_conflict() {
    let vm = guest(State::Running);
    let stopped = inventory(guest(State::Stopped), Health::Ok);
    assert!(is_duplicate(&vm, &stopped));
    assert!(!is_running_copy(&id(), &stopped));
    assert!(is_running_copy(&id(), &inventory(vm.clone(), Health::Ok)));
    assert!(!is_duplicate(&vm, &inventory(vm.clone(), Health::Hung)));
    for status in [MIGRATING_STATUS, IN_DOUBT_STATUS] {
        let migrating = Guest { word: status.to_owned(), ..vm.clone() };
        assert!(!is_duplicate(&migrating, &stopped));
        assert!(!is_duplicate(&vm, &inventory(migrating, Health::Ok)));
    }
}
