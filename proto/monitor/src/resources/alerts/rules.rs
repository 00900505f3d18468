//! The rule for each condition that raises an alert.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::{AlertKind, AlertLevel, Problem};
use crate::resources::disks::{Counters, Health};
use crate::resources::figures::{Figure, Figures, FileSystem, StorageUsage};

/// From this percentage, a file system or storage is full and not only nearly so.
const FULL_PERCENT: f64 = 98.0;

/// How long a file system may be read-only or unresponsive. Some are remounted for an upgrade.
const FILE_SYSTEM_GRACE: Duration = Duration::from_secs(60);

/// The name of the alert about the disk check itself.
const DISK_CHECK: &str = "disks";

/// The default limit for disk space and inodes, in percent. Memory and CPU have none.
const DISK_PERCENT: f64 = 90.0;

/// By default, an alert ends this many percentage points below its limit.
const HYSTERESIS_PERCENT: f64 = 5.0;

/// By default, a limit must be exceeded for this many seconds.
const DURATION_S: u64 = 300;

/// When an alert begins and ends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Threshold {
    /// The percentage above which it begins.
    pub above: f64,
    /// The percentage below which it ends.
    pub clear: f64,
    /// How long the limit must be exceeded.
    pub duration: Duration,
}

impl Threshold {
    /// The fields of `options` that are thresholds.
    pub const FIELDS: [&str; 4] = ["alert-disk", "alert-inodes", "alert-memory", "alert-cpu"];

    /// Returns what the field `name` means with this value, or `None` if it raises no alert.
    pub fn of_field(name: &str, field: Option<&Value>) -> Option<Self> {
        let default = matches!(name, "alert-disk" | "alert-inodes").then_some(DISK_PERCENT);
        let field = field.unwrap_or(&Value::Null);
        if field["disable"] == true {
            return None;
        }
        let above = field["above"].as_f64().or(default)?;
        let clear = field["clear"].as_f64().unwrap_or(above - HYSTERESIS_PERCENT);
        let duration = Duration::from_secs(field["duration"].as_u64().unwrap_or(DURATION_S));
        Some(Self { above, clear: clear.clamp(1.0, above.max(1.0)), duration })
    }
}

/// What alerts are evaluated on.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'o> {
    /// The fields of the `options` setting.
    pub options: &'o BTreeMap<String, Value>,
    /// The node's figures.
    pub figures: &'o Figures,
    /// Its file systems.
    pub file_systems: &'o [FileSystem],
    /// The mount points of those that are read-only.
    pub read_only: &'o [String],
    /// The mount points of the file systems that could not be measured.
    pub unresponsive: &'o [String],
    /// The storages whose usage is known.
    pub storages: &'o [StorageUsage],
    /// The IDs of the shared storages that another node reports.
    pub reported_elsewhere: &'o BTreeSet<String>,
    /// The IDs of all storages that apply to this node, once the settings have been read.
    pub configured_storages: Option<&'o BTreeSet<String>>,
    /// Its disks, arrays and pools.
    pub devices: &'o [Device],
    /// How the last disk check went.
    pub disk_check: &'o CheckOutcome,
}

/// A disk, an array or a pool.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    /// Which of the three it is.
    pub kind: AlertKind,
    /// What identifies it across reboots, which can change the name of a disk.
    pub identity: String,
    /// Its device or pool name.
    pub name: String,
    /// Its health. It is unknown if it did not answer.
    pub health: Health,
    /// What is wrong with it.
    pub problems: Vec<String>,
    /// The figures that grow as it gets worse.
    pub counters: Counters,
    /// Whether it was left asleep.
    pub is_asleep: bool,
    /// Whether it is normal for it to disappear, as for a USB or iSCSI disk.
    pub is_removable: bool,
}

/// How the last check of disks and pools went.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum CheckOutcome {
    /// None has finished yet.
    #[default]
    Pending,
    /// Root does not allow it.
    NotAllowed,
    /// The helper did not say whether it is allowed, for this reason.
    NoHelper(String),
    /// It failed, for this reason.
    Failed(String),
    /// It succeeded only for this kind of device, for this reason.
    Partial(AlertKind, String),
    /// It succeeded.
    Complete,
}

impl CheckOutcome {
    /// Returns why the check has failed, in whole or in part.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::NoHelper(why) | Self::Failed(why) | Self::Partial(_, why) => Some(why),
            Self::Pending | Self::NotAllowed | Self::Complete => None,
        }
    }

    /// Returns whether all devices of this kind were checked.
    pub fn covers(&self, kind: AlertKind) -> bool {
        *self == Self::Complete || matches!(self, Self::Partial(checked, _) if *checked == kind)
    }
}

/// What an observation shows of one subject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Well,
    /// It is well, and must stay observable: see [`Verdict::Lost`].
    WellAndExpected,
    /// It is below its limit, but not far enough to end an alert.
    Recovering,
    Bad(Problem),
    /// It is in a state that is a problem only if it used to be well.
    Lost(Problem),
}

pub(super) struct Check {
    pub(super) kind: AlertKind,
    pub(super) identity: String,
    pub(super) name: String,
    pub(super) verdict: Verdict,
    /// How long a problem must last before it is announced.
    pub(super) delay: Duration,
}

impl Check {
    fn new(kind: AlertKind, name: &str, verdict: Verdict) -> Self {
        let identity = name.to_owned();
        let name = name.to_owned();
        Self { kind, identity, name, verdict, delay: Duration::ZERO }
    }
}

fn warning(message: String) -> Problem {
    Problem { level: AlertLevel::Warning, message, counters: Counters::new() }
}

impl Observation<'_> {
    pub(super) fn checks(&self) -> Vec<Check> {
        let mut checks = self.usage_checks();
        checks.extend(self.file_system_checks());
        checks.extend(self.devices.iter().filter_map(|device| self.device_check(device)));
        let verdict = match self.disk_check {
            CheckOutcome::Pending | CheckOutcome::NotAllowed => None,
            CheckOutcome::NoHelper(why) => Some(Verdict::Lost(disk_check_problem(why))),
            CheckOutcome::Failed(why) | CheckOutcome::Partial(_, why) => {
                Some(Verdict::Bad(disk_check_problem(why)))
            }
            CheckOutcome::Complete => Some(Verdict::WellAndExpected),
        };
        checks.extend(verdict.map(|verdict| Check::new(AlertKind::Check, DISK_CHECK, verdict)));
        checks
    }

    /// Returns whether someone has turned this alert off, or has removed its storage.
    pub(super) fn is_off(&self, kind: AlertKind, name: &str) -> bool {
        let ignored = self.options.get("alert-ignore").and_then(Value::as_array);
        let is_health_off = self.options.get("alert-disk-health") == Some(&Value::Bool(false));
        if ignored.is_some_and(|names| names.iter().any(|entry| entry == name)) {
            return true;
        }
        let is_unconfigured = self.configured_storages.is_some_and(|ids| !ids.contains(name));
        match kind {
            AlertKind::ReadOnly | AlertKind::Unresponsive => false,
            AlertKind::Array => is_health_off,
            AlertKind::Disk | AlertKind::Pool | AlertKind::Check => {
                is_health_off || *self.disk_check == CheckOutcome::NotAllowed
            }
            AlertKind::Storage if is_unconfigured => true,
            _ => self.threshold(kind).is_none(),
        }
    }

    /// Returns the problem of an expected subject that the observation does not have, if that is one.
    pub(super) fn absence(&self, kind: AlertKind, name: &str) -> Option<Problem> {
        let is_listed_in_full = match kind {
            AlertKind::Array => true,
            AlertKind::Disk | AlertKind::Pool => self.disk_check.covers(kind),
            _ => false,
        };
        is_listed_in_full.then(|| warning(format!("{name} has disappeared")))
    }

    fn threshold(&self, kind: AlertKind) -> Option<Threshold> {
        let name = match kind {
            AlertKind::Inodes => "alert-inodes",
            AlertKind::Memory => "alert-memory",
            AlertKind::Cpu => "alert-cpu",
            _ => "alert-disk",
        };
        Threshold::of_field(name, self.options.get(name))
    }

    fn usage_checks(&self) -> Vec<Check> {
        let memory = self.figures[Figure::MemoryUsed].zip(self.figures[Figure::MemoryTotal]);
        let mut shares = vec![
            (AlertKind::Memory, "memory", memory.map(|(used, total)| used / total.max(1.0))),
            (AlertKind::Cpu, "cpu", self.figures[Figure::Cpu]),
        ];
        for file_system in self.file_systems {
            shares.push((AlertKind::Space, &file_system.mount, Some(file_system.share())));
            let inodes = file_system.inodes.and_then(|(used, total)| ratio(used, total));
            shares.push((AlertKind::Inodes, &file_system.mount, inodes));
        }
        for storage in self.storages {
            shares.push((AlertKind::Storage, &storage.id, ratio(storage.used, storage.total)));
        }
        shares
            .into_iter()
            .filter_map(|(kind, name, share)| self.usage_check(kind, name, share))
            .collect()
    }

    fn usage_check(&self, kind: AlertKind, name: &str, share: Option<f64>) -> Option<Check> {
        let percent = share? * 100.0;
        let threshold = self.threshold(kind)?;
        let verdict = match percent {
            _ if percent > threshold.above => {
                Verdict::Bad(usage_problem(kind, name, percent, threshold.above))
            }
            _ if percent >= threshold.clear => Verdict::Recovering,
            _ => Verdict::Well,
        };
        let is_delegated = kind == AlertKind::Storage && self.reported_elsewhere.contains(name);
        // Another node announces a delegated alert, so here it stays pending forever.
        let delay = if is_delegated { Duration::MAX } else { threshold.duration };
        Some(Check { delay, ..Check::new(kind, name, verdict) })
    }

    fn file_system_checks(&self) -> Vec<Check> {
        let mut checks = Vec::new();
        for FileSystem { mount, .. } in self.file_systems {
            checks.push(file_system_check(AlertKind::Unresponsive, mount, Verdict::Well));
            let verdict = if self.read_only.contains(mount) {
                Verdict::Lost(warning(format!("the file system {mount} has become read-only")))
            } else {
                Verdict::WellAndExpected
            };
            checks.push(file_system_check(AlertKind::ReadOnly, mount, verdict));
        }
        for mount in self.unresponsive {
            let problem =
                warning(format!("the file system {mount} does not respond, or has failed"));
            checks.push(file_system_check(AlertKind::Unresponsive, mount, Verdict::Bad(problem)));
        }
        checks
    }

    fn device_check(&self, device: &Device) -> Option<Check> {
        let Device { kind, name, .. } = device;
        let verdict = match device.health {
            Health::Ok => Verdict::WellAndExpected,
            Health::Warning => Verdict::Bad(device_problem(device, AlertLevel::Warning)),
            Health::Failed => Verdict::Bad(device_problem(device, AlertLevel::Failure)),
            _ if device.is_asleep || !self.disk_check.covers(*kind) => return None,
            _ => Verdict::Lost(warning(format!("{name} no longer answers its health check"))),
        };
        Some(Check { identity: device.identity.clone(), ..Check::new(*kind, name, verdict) })
    }
}

fn device_problem(device: &Device, level: AlertLevel) -> Problem {
    let name = &device.name;
    Problem {
        level,
        message: format!("{name} needs attention: {}", device.problems.join(", ")),
        counters: device.counters.clone(),
    }
}

fn file_system_check(kind: AlertKind, mount: &str, verdict: Verdict) -> Check {
    Check { delay: FILE_SYSTEM_GRACE, ..Check::new(kind, mount, verdict) }
}

fn ratio(used: u64, total: u64) -> Option<f64> {
    (total > 0).then(|| used as f64 / total as f64)
}

fn disk_check_problem(why: &str) -> Problem {
    warning(format!("the disk check has failed: {why}"))
}

fn usage_problem(kind: AlertKind, name: &str, percent: f64, limit: f64) -> Problem {
    let is_full = percent >= FULL_PERCENT && !matches!(kind, AlertKind::Memory | AlertKind::Cpu);
    let limit = if is_full { limit.max(FULL_PERCENT) } else { limit };
    let message = match kind {
        AlertKind::Space => format!("the file system {name} is over {limit}% full"),
        AlertKind::Inodes => format!("the file system {name} uses over {limit}% of its inodes"),
        AlertKind::Storage => format!("the storage {name} is over {limit}% full"),
        AlertKind::Memory => format!("memory use is over {limit}%"),
        _ => format!("CPU use is over {limit}%"),
    };
    let level = if is_full { AlertLevel::Failure } else { AlertLevel::Warning };
    Problem { level, ..warning(message) }
}
