//! Backups that were made while a clock was wrong.

use peerage_guest::vm::JobOrder;

use crate::backup::{Catalog, CatalogEntry, Manifest, backup_name};

const DAY_MS: u64 = 86_400_000;
const CLUSTER: &str = "00000000";

fn template() -> Manifest {
    serde_json::from_str(include_str!("../backup/manifest-1.json")).unwrap()
}

pub(super) fn job(run_day: u64) -> JobOrder {
    let retention = "keep-last=1,keep-yearly=2".parse().unwrap();
    let run_ms = run_day * DAY_MS;
    JobOrder { id: "job".into(), run_ms, retention, zone: "UTC".into(), ..JobOrder::default() }
}

/// Makes a full backup for each pair of the run's day and the day that the clock shows.
fn catalog_of(runs: &[(u64, u64)]) -> Catalog {
    let mut catalog = Catalog::default();
    for (run_day, day) in runs {
        let mut manifest = template();
        manifest.sequence = Some(catalog.next_sequence());
        manifest.run_ms = Some(run_day * DAY_MS);
        manifest.origin.time_ms = day * DAY_MS;
        manifest.origin.cluster = CLUSTER.into();
        manifest.origin.job = Some("job".into());
        manifest.origin.parent = None;
        let entry = CatalogEntry { manifest: Some(manifest), ..CatalogEntry::default() };
        catalog.0.insert(backup_name(CLUSTER, day * DAY_MS).unwrap(), entry);
    }
    catalog
}

/// btrfs-backup-ng 56: a snapshot from the future counted as the latest.
#[test]
fn latest_backup_is_the_one_that_was_made_last() {
    let runs = [50, 51, 400, 52, 1, 53, 401].map(|day| (day, day));
    for count in 1..=runs.len() {
        let backups = catalog_of(&runs[..count]).to_api("nas1", template().guest.id());
        let latest = backups.iter().max_by_key(|backup| backup.recency()).unwrap();
        assert_eq!(latest.origin.time_ms, runs[count - 1].1 * DAY_MS);
    }
}

/// kopia 3736: snapshots from the future stopped the schedule.
#[test]
fn only_the_last_backup_serves_a_repeated_run_unless_it_is_from_the_future() {
    let is_served = |runs: &[(u64, u64)], run_day| {
        catalog_of(runs).backup_of_run(CLUSTER, &job(run_day), 3 * DAY_MS).is_some()
    };
    assert!(!is_served(&[(1, 1), (2, 400)], 1));
    assert!(!is_served(&[(1, 1), (2, 400)], 2));
    assert!(is_served(&[(1, 1), (2, 400), (3, 3)], 3));
}

#[test]
fn only_the_first_of_the_late_runs_defers_pruning() {
    let catalog = catalog_of(&[(1, 1), (2, 2), (3, 400), (401, 420), (421, 421)]);
    let defers: Vec<bool> =
        catalog.0.keys().map(|new| catalog.defers_pruning(&job(0), new)).collect();
    assert_eq!(defers, [false, false, true, false, false]);
}
