//! Alerts on a node's resources, with a duration and hysteresis so that they do not flap.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_json::Value;

use super::disks::{DiskReport, Health};
use super::figures::{Figure, Figures, FileSystem, StorageUsage};

/// The default limit for disk space and inodes, in percent. Memory and CPU have none.
const DISK_PERCENT: f64 = 90.0;

/// By default, an alert ends this many percentage points below its limit.
const HYSTERESIS_PERCENT: f64 = 5.0;

/// By default, a limit must be exceeded for this many seconds.
const DURATION_S: u64 = 300;

/// When an alert begins and ends.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Threshold {
    above: f64,
    clear: f64,
    duration: Duration,
}

impl Threshold {
    /// Applies to a state, which is 100 if it is bad.
    const STATE: Self = Self { above: 50.0, clear: 50.0, duration: Duration::ZERO };

    fn parse(field: Option<&Value>, default: Option<f64>) -> Option<Self> {
        let field = field.unwrap_or(&Value::Null);
        let above = field["above"].as_f64().or(default).filter(|_| field["disable"] != true)?;
        let clear = field["clear"]
            .as_f64()
            .unwrap_or(above - HYSTERESIS_PERCENT)
            .clamp(1.0, above.max(1.0));
        Some(Self {
            above,
            clear,
            duration: Duration::from_secs(field["duration"].as_u64().unwrap_or(DURATION_S)),
        })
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
    /// The storages for which this node raises alerts.
    pub storages: &'o [StorageUsage],
    /// Its disks, arrays and pools.
    pub disks: &'o DiskReport,
}

/// A value in percent, and the message that describes it while it is too high.
struct Check {
    subject: String,
    percent: f64,
    threshold: Threshold,
    message: String,
}

impl Observation<'_> {
    fn checks(&self) -> Vec<Check> {
        let threshold = |name: &str, default| Threshold::parse(self.options.get(name), default);
        let (disk, inodes) = (
            threshold("alert-disk", Some(DISK_PERCENT)),
            threshold("alert-inodes", Some(DISK_PERCENT)),
        );
        let ignored = self
            .options
            .get("alert-ignore")
            .and_then(Value::as_array)
            .map_or(&[][..], Vec::as_slice);
        let mut checks = Vec::new();
        let mut check = |kind: &str,
                         name: &str,
                         share: Option<f64>,
                         threshold: Option<Threshold>,
                         message: &dyn Fn(f64) -> String| {
            if let Some((share, threshold)) =
                share.zip(threshold).filter(|_| ignored.iter().all(|it| it != name))
            {
                checks.push(Check {
                    subject: format!("{kind}:{name}"),
                    percent: share * 100.0,
                    threshold,
                    message: message(threshold.above),
                });
            }
        };
        let ratio = |used: u64, total: u64| (total > 0).then(|| used as f64 / total as f64);
        for it @ FileSystem { mount, .. } in self.file_systems.iter() {
            check("disk", mount, Some(it.share()), disk, &|limit| {
                format!("the file system {mount} is over {limit}% full")
            });
            let share = it.inodes.and_then(|(used, total)| ratio(used, total));
            check("inodes", mount, share, inodes, &|limit| {
                format!("the file system {mount} uses over {limit}% of its inodes")
            });
        }
        for StorageUsage { id, used, total, .. } in self.storages {
            check("storage", id, ratio(*used, *total), disk, &|limit| {
                format!("the storage {id} is over {limit}% full")
            });
        }
        let memory = self.figures[Figure::MemoryUsed]
            .zip(self.figures[Figure::MemoryTotal])
            .map(|(used, total)| used / total.max(1.0));
        check("memory", "", memory, threshold("alert-memory", None), &|limit| {
            format!("memory use is over {limit}%")
        });
        check("cpu", "", self.figures[Figure::Cpu], threshold("alert-cpu", None), &|limit| {
            format!("CPU use is over {limit}%")
        });
        let state = Some(Threshold::STATE)
            .filter(|_| self.options.get("alert-disk-health") != Some(&Value::Bool(false)));
        let disks = self.disks.disks.iter().map(|it| (&it.device, it.health, &it.problems));
        for (name, health, problems) in
            disks.chain(self.disks.pools.iter().map(|it| (&it.name, it.health, &it.problems)))
        {
            let is_bad = f64::from(matches!(health, Health::Warning | Health::Failed));
            check("health", name, Some(is_bad), state, &|_| {
                format!("{name} needs attention: {}", problems.join(", "))
            });
        }
        checks
    }
}

/// The state of a node's alerts.
#[derive(Debug, Default)]
pub struct Alerts {
    /// Since when each subject has been above its limit.
    exceeded_since: BTreeMap<String, Duration>,
    /// The message of each active alert, by subject.
    active: BTreeMap<String, String>,
}

impl Alerts {
    /// Evaluates an observation at the monotonic time `now`. Returns the messages of new alerts.
    pub fn update(&mut self, observation: &Observation<'_>, now: Duration) -> Vec<String> {
        let (mut new, mut active, mut exceeded) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for Check { subject, percent, threshold, message } in observation.checks() {
            if self.active.contains_key(&subject) {
                active.extend((percent >= threshold.clear).then_some((subject, message)));
            } else if percent > threshold.above {
                let since = *self.exceeded_since.entry(subject.clone()).or_insert(now);
                if now.saturating_sub(since) >= threshold.duration {
                    new.push(message.clone());
                    active.insert(subject, message);
                } else {
                    exceeded.insert(subject);
                }
            }
        }
        self.exceeded_since.retain(|subject, _| exceeded.contains(subject));
        self.active = active;
        new
    }

    /// Returns the messages of the active alerts.
    pub fn active(&self) -> Vec<&str> {
        self.active.values().map(String::as_str).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the number of new and of active alerts after each minute's disk and CPU percentage.
    fn run(options: Value, percents: &[u64]) -> Vec<(usize, usize)> {
        let (options, mut alerts) = (serde_json::from_value(options).unwrap(), Alerts::default());
        let step = |(minute, &used): (usize, &u64)| {
            let mut figures = Figures::default();
            figures[Figure::Cpu] = Some(used as f64 / 100.0);
            let root = [FileSystem {
                mount: "/".into(),
                used,
                total: 105,
                available: 100 - used,
                ..FileSystem::default()
            }];
            let observation = Observation {
                options: &options,
                figures: &figures,
                file_systems: &root,
                storages: &[],
                disks: &DiskReport::default(),
            };
            (
                alerts.update(&observation, Duration::from_secs(60 * minute as u64)).len(),
                alerts.active().len(),
            )
        };
        percents.iter().enumerate().map(step).collect()
    }

    #[test]
    fn alert_begins_once_after_its_duration_and_ends_below_its_lower_limit() {
        let steps = run(
            json!({"alert-disk": {"duration": 120}}),
            &[95, 95, 80, 95, 95, 95, 88, 95, 84, 89],
        );
        assert_eq!(
            steps,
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
            assert_eq!(
                run(options.clone(), &[99; 6])[4..],
                [(0, 0), (active, active)],
                "{options}"
            );
        }
    }
}
