//! Tests of schedules, of retention rules, and of when a job is due.

mod selection;

use std::time::{Duration, UNIX_EPOCH};

use peerage_settings::zone::Zone;
use serde_json::json;

use super::{BackupJob, JobRun, Retention, Schedule};

const HALF_DAY_MS: u64 = 12 * 3_600_000;

/// Parses `YYYY-MM-DD HH:MM` in UTC into milliseconds since 1970.
fn at(time: &str) -> u64 {
    let time = humantime::parse_rfc3339_weak(&format!("{time}:00")).unwrap();
    time.duration_since(UNIX_EPOCH).unwrap().as_millis() as u64
}

/// Formats a time as `MM-DD HH:MM` in UTC.
fn format(time_ms: u64) -> String {
    let text = humantime::format_rfc3339(UNIX_EPOCH + Duration::from_millis(time_ms)).to_string();
    text[5..16].replace('T', " ")
}

/// Returns the next two runs of a schedule. Also checks that printing and parsing it round-trips.
fn next_two(schedule: &str, after: &str) -> [String; 2] {
    let schedule: Schedule = schedule.parse().unwrap();
    assert_eq!(schedule.to_string().parse().as_ref(), Ok(&schedule));
    let first = schedule.next_ms(at(after)).unwrap();
    [first, schedule.next_ms(first).unwrap()].map(format)
}

#[test]
fn presets_of_proxmox_run_at_their_times() {
    for (schedule, expected) in [
        ("*/30", ["01-01 19:00", "01-01 19:30"]),
        ("*/2:00", ["01-01 20:00", "01-01 22:00"]),
        ("21:00", ["01-01 21:00", "01-02 21:00"]),
        ("2,22:30", ["01-01 22:30", "01-02 02:30"]),
        ("Mon..Fri  00:00", ["01-04 00:00", "01-05 00:00"]),
        ("mon..fri 7..18:00/15", ["01-01 18:45", "01-04 07:00"]),
        ("sun..mon *-*-* 01:00:00", ["01-03 01:00", "01-04 01:00"]),
        ("sat *-1..7 15:00", ["01-02 15:00", "02-06 15:00"]),
        ("monthly", ["02-01 00:00", "03-01 00:00"]),
        ("quarterly", ["04-01 00:00", "07-01 00:00"]),
        ("daily asia/taipei", ["01-02 16:00", "01-03 16:00"]),
    ] {
        assert_eq!(next_two(schedule, "2027-01-01 18:30"), expected, "{schedule}");
    }
}

#[test]
fn daylight_saving_time_neither_skips_nor_repeats_a_daily_run() {
    let runs = |after| next_two("02:30 Europe/Berlin", after);
    assert_eq!(runs("2027-03-28 01:10"), ["03-28 01:30", "03-29 00:30"]);
    assert_eq!(runs("2027-10-30 12:00"), ["10-31 00:30", "11-01 01:30"]);
}

#[test]
fn wrong_schedules_and_retentions_are_rejected() {
    for text in [
        "",
        "UTC",
        "0 2 * * *",
        "24:00",
        "2:60",
        "*/0",
        "*/90",
        "5..1",
        "2-30",
        "1d",
        "mo",
        "2:00 Mars",
        "ü",
    ] {
        assert!(text.parse::<Schedule>().is_err(), "{text}");
    }
    for text in
        ["7", "keep-lost=1", "keep-last=-1", "keep-all,keep-last=1", "keep-last=9,keep-last=1"]
    {
        assert!(text.parse::<Retention>().is_err(), "{text}");
    }
}

#[test]
fn retention_rules_add_up_and_skip_periods_without_backups() {
    // Every twelve hours, back from a Wednesday, with a gap of ten days after the fourth.
    let newest = at("2027-01-20 20:00");
    let times: Vec<u64> =
        (0..4).chain(24..200).map(|half_days| newest - half_days * HALF_DAY_MS).collect();
    let kept = |rules: &str, zone| {
        let retention: Retention = rules.parse().unwrap();
        let verdicts = retention.select(&times, &Zone::named(zone).unwrap());
        let mut kept_times = Vec::new();
        for (time_ms, is_kept) in times.iter().zip(verdicts) {
            if is_kept {
                kept_times.push(format(*time_ms));
            }
        }
        kept_times
    };
    assert_eq!(
        kept("keep-last=1,keep-daily=2,keep-weekly=2,keep-monthly=1", "UTC"),
        ["01-20 20:00", "01-19 20:00", "01-08 20:00", "01-03 20:00", "12-27 20:00", "11-30 20:00"]
    );
    assert_eq!(kept("keep-daily=2", "Asia/Taipei"), ["01-20 20:00", "01-20 08:00"]);
    assert_eq!(kept("keep-last=0", "UTC").len(), times.len());
}

/// LXD 5505: scheduled snapshots were made twice.
#[test]
fn missed_runs_are_made_up_once_and_a_wrong_clock_holds_none_up() {
    let mut job: BackupJob = serde_json::from_value(json!({
        "schedule": "02:00 UTC", "target": "all", "exclude": "", "storage": "nas1", "location": "",
        "retention": "keep-all", "verify_days": 0, "freeze": true, "enabled": true, "comment": "",
        "since_ms": at("2027-01-01 12:00"), "requested_ms": 0,
    }))
    .unwrap();
    let now_ms = at("2027-01-05 12:00");
    let next = |job: &BackupJob, done_ms| {
        job.next_run_ms(&JobRun { done_ms, ..JobRun::default() }, now_ms).map(format)
    };
    assert_eq!(next(&job, 0).unwrap(), "01-02 02:00");
    assert_eq!(next(&job, at("2027-01-05 02:00")).unwrap(), "01-06 02:00");
    assert_eq!(next(&job, at("2031-01-01 00:00")).unwrap(), "01-02 02:00");
    job.enabled = false;
    assert_eq!(next(&job, 0), None);
    job.requested_ms = now_ms + 600_000;
    assert_eq!(next(&job, now_ms).unwrap(), "01-05 12:00");

    let served_in_future = JobRun { requested_ms: at("2031-01-01 00:00"), ..JobRun::default() };
    assert_eq!(job.next_run_ms(&served_in_future, now_ms), Some(now_ms));
}
