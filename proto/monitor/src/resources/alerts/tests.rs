use serde_json::{Value, json};

use super::*;
use crate::resources::disks::Health;
use crate::resources::{Figure, Figures, FileSystem, StorageUsage};

/// A host that is observed once a minute.
#[derive(Default)]
struct Host {
    options: BTreeMap<String, Value>,
    figures: Figures,
    file_systems: Vec<FileSystem>,
    read_only: Vec<String>,
    unresponsive: Vec<String>,
    storages: Vec<StorageUsage>,
    reported_elsewhere: BTreeSet<String>,
    configured_storages: Option<BTreeSet<String>>,
    devices: Vec<Device>,
    disk_check: CheckOutcome,
    alerts: Alerts,
    now: Duration,
}

impl Host {
    fn with_options(options: &Value) -> Self {
        let options = serde_json::from_value(options.clone()).unwrap();
        Self { options, disk_check: CheckOutcome::Complete, ..Self::default() }
    }

    fn new() -> Self {
        Self::with_options(&json!({"alert-disk": {"duration": 0}}))
    }

    /// Returns the number of announcements, and of active alerts.
    fn observe(&mut self) -> (usize, usize) {
        let observation = Observation {
            options: &self.options,
            figures: &self.figures,
            file_systems: &self.file_systems,
            read_only: &self.read_only,
            unresponsive: &self.unresponsive,
            storages: &self.storages,
            reported_elsewhere: &self.reported_elsewhere,
            configured_storages: self.configured_storages.as_ref(),
            devices: &self.devices,
            disk_check: &self.disk_check,
        };
        let announced = self.alerts.update(&observation, self.now).len();
        self.now += Duration::from_secs(60);
        (
            announced,
            self.alerts.list().iter().filter(|alert| alert.state == AlertState::Active).count(),
        )
    }

    fn observe_usage(&mut self, used: u64) -> (usize, usize) {
        self.figures[Figure::Cpu] = Some(used as f64 / 100.0);
        let mount = "/".into();
        let available = 100 - used;
        self.file_systems =
            vec![FileSystem { mount, used, total: 105, available, ..FileSystem::default() }];
        self.observe()
    }

    fn observe_disk(&mut self, health: Health, sectors: u64) -> (usize, usize) {
        self.devices = vec![Device {
            kind: AlertKind::Disk,
            identity: "serial".into(),
            name: "/dev/sda".into(),
            health,
            problems: Vec::new(),
            counters: [("sectors".into(), sectors)].into(),
            is_asleep: false,
            is_removable: false,
        }];
        self.observe()
    }

    fn restart(&mut self) {
        self.alerts = serde_json::from_value(json!(self.alerts.without_pending())).unwrap();
    }
}

#[test]
fn alert_begins_once_after_its_duration_and_ends_below_its_lower_limit() {
    let mut host = Host::with_options(&json!({"alert-disk": {"duration": 120}}));
    assert_eq!(
        [95, 95, 80, 95, 95, 95, 88, 95, 84, 89].map(|used| host.observe_usage(used)),
        [(0, 0), (0, 0), (0, 0), (0, 0), (0, 0), (1, 1), (0, 1), (0, 1), (0, 0), (0, 0)]
    );
}

#[test]
fn only_disks_have_a_default_and_it_can_be_turned_off() {
    for (options, active) in [
        (json!({}), 1),
        (json!({"alert-cpu": {"above": 50}}), 2),
        (json!({"alert-disk": {"disable": true}}), 0),
        (json!({"alert-ignore": ["/"]}), 0),
    ] {
        let mut host = Host::with_options(&options);
        let steps = [99; 6].map(|used| host.observe_usage(used));
        assert_eq!(steps[4..], [(0, 0), (active, active)], "{options}");
    }
}

#[test]
fn warning_that_becomes_a_failure_is_announced_once() {
    let mut host = Host::new();
    assert_eq!([92, 99, 97, 99].map(|used| host.observe_usage(used).0), [1, 1, 0, 0]);
    let mut host = Host::new();
    assert_eq!(host.observe_disk(Health::Warning, 8), (1, 1));
    assert_eq!(host.observe_disk(Health::Warning, 9), (0, 1));
    assert_eq!(host.observe_disk(Health::Failed, 4000), (1, 1));
}

#[test]
fn alert_without_data_outlasts_a_restart_until_it_is_dismissed() {
    let mut host = Host::new();
    host.observe_usage(95);
    host.file_systems.clear();
    host.restart();
    assert_eq!(host.observe(), (0, 1));
    assert!(!host.alerts.list()[0].observed && host.alerts.acknowledge("space:/"));
    assert_eq!((host.observe(), host.alerts.list().len()), ((0, 0), 0));
}

#[test]
fn acknowledged_warning_returns_when_it_gets_worse() {
    let mut host = Host::new();
    host.observe_disk(Health::Warning, 1);
    assert!(host.alerts.acknowledge("disk:serial"));
    host.restart();
    host.devices[0].name = "/dev/sdb".into();
    assert_eq!(host.observe(), (0, 0));
    assert_eq!(host.observe_disk(Health::Warning, 2), (1, 1));
    host.alerts.acknowledge("disk:serial");
    assert_eq!(host.observe_disk(Health::Unknown, 0), (1, 1), "it has stopped answering");
}

#[test]
fn disk_that_used_to_answer_must_go_on_answering() {
    let mut host = Host::new();
    assert_eq!(host.observe_disk(Health::Unknown, 0), (0, 0), "it may be behind a controller");
    host.observe_disk(Health::Ok, 0);
    host.restart();
    (host.devices[0].health, host.devices[0].is_asleep) = (Health::Unknown, true);
    assert_eq!(host.observe(), (0, 0));
    assert_eq!(host.observe_disk(Health::Unknown, 0), (1, 1));
    assert_eq!(host.observe_disk(Health::Ok, 0), (0, 0));
    host.devices.clear();
    assert_eq!([host.observe(), host.observe()], [(1, 1), (0, 1)]);
    host.alerts.acknowledge("disk:serial");
    assert_eq!(host.observe(), (0, 0));
}

#[test]
fn removable_disk_may_disappear() {
    let mut host = Host::new();
    host.observe_disk(Health::Ok, 0);
    host.devices[0].is_removable = true;
    host.observe();
    host.devices.clear();
    assert_eq!(host.observe(), (0, 0));
}

#[test]
fn failed_check_is_a_warning_and_ends_no_alert() {
    let mut host = Host::new();
    host.disk_check = CheckOutcome::NoHelper("it does not run".into());
    assert_eq!(host.observe(), (0, 0), "it was never allowed");
    host.disk_check = CheckOutcome::Complete;
    host.observe_disk(Health::Failed, 0);
    host.devices.clear();
    host.disk_check = CheckOutcome::NoHelper("it does not run".into());
    assert_eq!(host.observe(), (1, 2));
    host.disk_check = CheckOutcome::NotAllowed;
    assert_eq!(host.observe(), (0, 0), "root has turned it off");
}

#[test]
fn file_system_that_turns_read_only_or_hangs_is_announced() {
    let mut host = Host::new();
    host.read_only.push("/".into());
    assert_eq!([5; 3].map(|used| host.observe_usage(used).0), [0; 3], "it always was read-only");
    host.read_only.clear();
    host.observe();
    host.read_only.push("/".into());
    host.unresponsive.push("/mnt".into());
    assert_eq!([host.observe(), host.observe()], [(0, 0), (2, 2)]);
}

#[test]
fn storage_alert_is_taken_over_and_ends_only_with_its_storage() {
    let mut host = Host::new();
    host.storages.push(StorageUsage { id: "nas".into(), is_shared: true, used: 95, total: 100 });
    host.reported_elsewhere.insert("nas".into());
    assert_eq!(host.observe(), (0, 0));
    host.reported_elsewhere.clear();
    assert_eq!(host.observe(), (1, 1));
    host.storages.clear();
    host.configured_storages = Some(["nas".into()].into());
    assert_eq!(host.observe(), (0, 1), "the storage has failed");
    host.configured_storages = Some(BTreeSet::new());
    assert_eq!(host.observe(), (0, 0));
}

#[test]
fn acknowledged_failure_returns_after_it_had_improved() {
    let mut host = Host::new();
    host.observe_usage(99);
    host.alerts.acknowledge("space:/");
    assert_eq!([99, 92, 100].map(|used| host.observe_usage(used)), [(0, 0), (0, 0), (1, 1)]);
}

#[test]
fn file_system_that_hangs_and_returns_read_only_is_announced_without_a_space_limit() {
    let mut host = Host::with_options(&json!({"alert-disk": {"disable": true}}));
    host.observe_usage(5);
    host.file_systems.clear();
    host.unresponsive.push("/".into());
    host.observe();
    std::mem::swap(&mut host.unresponsive, &mut host.read_only);
    assert_eq!([5; 2].map(|used| host.observe_usage(used)), [(0, 0), (1, 1)]);
}

#[test]
fn failure_to_list_the_pools_does_not_hide_a_disk_that_has_disappeared() {
    let mut host = Host::new();
    host.disk_check = CheckOutcome::Partial(AlertKind::Disk, "zpool hangs".into());
    assert_eq!(host.observe_disk(Health::Ok, 0), (1, 1));
    host.devices.clear();
    assert_eq!(host.observe(), (1, 2));
}
