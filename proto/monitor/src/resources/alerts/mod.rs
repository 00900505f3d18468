//! Alerts on a node's resources, with a duration and hysteresis so that they do not flap.
//!
//! Missing data ends no alert. One ends when its subject is observed to be well, when someone
//! dismisses it, or when the settings turn it off.

mod rules;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::rules::{Check, Verdict};
pub use self::rules::{CheckOutcome, Device, Observation, Threshold};
use super::disks::Counters;

/// The counter of a subject that can no longer be observed.
const LOST: &str = "lost";

/// What an alert is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AlertKind {
    /// The space of a file system.
    Space,
    /// The inodes of a file system.
    Inodes,
    /// A file system that was writable, and is not.
    ReadOnly,
    /// A file system that cannot be measured.
    Unresponsive,
    /// The space of a storage.
    Storage,
    /// The memory.
    Memory,
    /// The CPUs.
    Cpu,
    /// The health of a disk.
    Disk,
    /// The health of a software RAID array.
    Array,
    /// The health of a ZFS pool.
    Pool,
    /// The check of disks and pools itself.
    Check,
    /// A kind of a newer version.
    #[serde(other)]
    Unknown,
}

/// How serious an alert is.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum AlertLevel {
    /// It works, but needs attention.
    Warning,
    /// It has failed, or is full.
    Failure,
}

/// The state of an alert.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertState {
    /// It has not lasted long enough to be announced, or another node announces it.
    Pending,
    /// It has been announced.
    Active,
    /// Someone has acknowledged it. It becomes active again if it gets worse.
    Acknowledged,
}

/// An alert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Alert {
    /// Its ID, such as `space:/var`.
    pub id: String,
    /// What it is about.
    pub kind: AlertKind,
    /// The mount point, storage, device or pool, as `alert-ignore` takes it.
    pub name: String,
    /// How serious it is.
    pub level: AlertLevel,
    /// Its state.
    pub state: AlertState,
    /// What is wrong.
    pub message: String,
    /// Whether there is current data. Without it, acknowledging the alert dismisses it.
    pub observed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Problem {
    level: AlertLevel,
    message: String,
    counters: Counters,
}

impl Problem {
    fn has_grown_since(&self, earlier: &Self) -> bool {
        self.counters
            .iter()
            .any(|(name, count)| *count > earlier.counters.get(name).copied().unwrap_or_default())
    }
}

/// A subject that has a problem, or is expected to stay observable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Subject {
    kind: AlertKind,
    name: String,
    /// Whether it is a problem if it can no longer be observed.
    is_expected: bool,
    is_removable: bool,
    alert: Option<Raised>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Raised {
    problem: Problem,
    state: AlertState,
    /// The worst level so far, and the counters when it was acknowledged. A level that falls and
    /// rises again is thus announced once.
    known: Problem,
    is_observed: bool,
}

/// The state of a node's alerts. It is saved, so that a restart ends none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Alerts {
    subjects: BTreeMap<String, Subject>,
    /// Since when each pending alert has lasted.
    #[serde(skip)]
    pending_since: BTreeMap<String, Duration>,
}

impl AlertKind {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        [
            "space",
            "inodes",
            "read-only",
            "unresponsive",
            "storage",
            "memory",
            "cpu",
            "disk",
            "array",
            "pool",
            "check",
            "unknown",
        ][self as usize]
    }
}

impl AlertLevel {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        ["warning", "failure"][self as usize]
    }
}

impl AlertState {
    /// Returns its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        ["pending", "active", "acknowledged"][self as usize]
    }
}

impl Alert {
    /// Returns whether it needs attention now. A short peak of CPU or memory use does not.
    pub fn needs_attention(&self) -> bool {
        match self.state {
            AlertState::Pending => !matches!(self.kind, AlertKind::Cpu | AlertKind::Memory),
            state => state == AlertState::Active,
        }
    }
}

impl Alerts {
    /// Evaluates an observation at the monotonic time `now`. Returns the messages to announce: of
    /// new alerts, and of those that have got worse.
    pub fn update(&mut self, observation: &Observation<'_>, now: Duration) -> Vec<String> {
        let checks = observation.checks().into_iter();
        let mut checks =
            BTreeMap::from_iter(checks.map(|check| (alert_id(check.kind, &check.identity), check)));
        checks.retain(|_, check| !observation.is_off(check.kind, &check.name));
        self.subjects.retain(|_, subject| !observation.is_off(subject.kind, &subject.name));

        let mut present = BTreeSet::new();
        let mut removable = BTreeSet::new();
        for device in observation.devices {
            let id = alert_id(device.kind, &device.identity);
            if device.is_removable {
                removable.insert(id.clone());
            }
            present.insert(id);
        }

        // First the subjects that this observation has no check for, then the checked ones.
        let mut announced = Vec::new();
        for (id, subject) in self.subjects.iter_mut().filter(|(id, _)| !checks.contains_key(*id)) {
            announced.extend(subject.on_no_data(observation, present.contains(id)));
        }
        for (id, check) in checks {
            let subject =
                self.subjects.entry(id.clone()).or_insert_with(|| Subject::new(check.kind));
            let lasted = self.pending_since.get(&id).map(|since| now.saturating_sub(*since));
            subject.is_removable = removable.contains(&id);
            announced.extend(subject.on_check(check, lasted.unwrap_or_default()));
            if subject.is_pending() {
                self.pending_since.entry(id).or_insert(now);
            }
        }
        self.subjects.retain(|_, subject| subject.is_expected || subject.alert.is_some());
        self.pending_since.retain(|id, _| self.subjects.get(id).is_some_and(Subject::is_pending));
        announced
    }

    /// Acknowledges an alert, or dismisses it if there is no data on its subject. Returns whether
    /// there is one with this ID.
    pub fn acknowledge(&mut self, id: &str) -> bool {
        let Some(alert) = self.raised(id) else { return false };
        alert.state = AlertState::Acknowledged;
        alert.known = alert.problem.clone();
        if !alert.is_observed {
            self.subjects.remove(id);
        }
        true
    }

    /// Withdraws an acknowledgement. Returns whether there is an alert with this ID.
    pub fn unacknowledge(&mut self, id: &str) -> bool {
        let Some(alert) = self.raised(id) else { return false };
        if alert.state == AlertState::Acknowledged {
            alert.state = AlertState::Active;
        }
        true
    }

    /// Returns all alerts, the most serious first.
    pub fn list(&self) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for (id, subject) in &self.subjects {
            let Some(Raised { problem, state, is_observed, .. }) = &subject.alert else { continue };
            alerts.push(Alert {
                id: id.clone(),
                kind: subject.kind,
                name: subject.name.clone(),
                level: problem.level,
                state: *state,
                message: problem.message.clone(),
                observed: *is_observed,
            });
        }
        alerts.sort_by_key(|alert| std::cmp::Reverse(alert.level));
        alerts
    }

    /// Returns what is worth saving: everything but the pending alerts, which come and go.
    #[must_use]
    pub fn without_pending(&self) -> Self {
        let mut subjects = self.subjects.clone();
        for subject in subjects.values_mut().filter(|subject| subject.is_pending()) {
            subject.alert = None;
        }
        subjects.retain(|_, subject| subject.is_expected || subject.alert.is_some());
        Self { subjects, ..Self::default() }
    }

    fn raised(&mut self, id: &str) -> Option<&mut Raised> {
        self.subjects.get_mut(id)?.alert.as_mut()
    }
}

fn alert_id(kind: AlertKind, identity: &str) -> String {
    format!("{}:{identity}", kind.as_str())
}

impl Subject {
    fn new(kind: AlertKind) -> Self {
        Self { kind, name: String::new(), is_expected: false, is_removable: false, alert: None }
    }

    fn is_pending(&self) -> bool {
        self.alert.as_ref().is_some_and(|alert| alert.state == AlertState::Pending)
    }

    /// Returns the message to announce, if any. `lasted` is how long its alert has been pending.
    fn on_check(&mut self, check: Check, lasted: Duration) -> Option<String> {
        self.name = check.name;
        let is_due = lasted >= check.delay;
        match check.verdict {
            Verdict::Well => self.alert = None,
            Verdict::WellAndExpected => (self.alert, self.is_expected) = (None, true),
            Verdict::Recovering if self.is_pending() => self.alert = None,
            Verdict::Recovering => {
                if let Some(alert) = &mut self.alert {
                    alert.is_observed = true;
                }
            }
            Verdict::Bad(problem) => {
                let is_observed = true;
                return self.raise(problem, is_observed, is_due);
            }
            Verdict::Lost(problem) => return self.on_loss(problem, is_due),
        }
        None
    }

    /// Handles an observation without a verdict on it. `is_present` is whether it is a device that
    /// is still listed.
    fn on_no_data(&mut self, observation: &Observation<'_>, is_present: bool) -> Option<String> {
        let absence = observation.absence(self.kind, &self.name).filter(|_| !is_present);
        // Unmounting a file system is as normal as unplugging a USB disk.
        let is_unmounted =
            self.kind == AlertKind::ReadOnly && !observation.unresponsive.contains(&self.name);
        let is_unplugged = self.is_removable && !is_present;
        if is_unmounted || is_unplugged {
            self.is_expected = false;
        } else if let Some(problem) = absence {
            let is_due = true;
            return self.on_loss(problem, is_due);
        }
        self.alert.take_if(|alert| alert.state == AlertState::Pending);
        if let Some(alert) = &mut self.alert {
            alert.is_observed = false;
        }
        None
    }

    fn on_loss(&mut self, problem: Problem, is_due: bool) -> Option<String> {
        let earlier = self.alert.as_ref().map(|alert| alert.problem.level);
        if !self.is_expected && earlier.is_none() {
            return None;
        }
        // Losing it is worse than any warning that it had, and no better than a failure.
        let level = earlier.unwrap_or(problem.level).max(problem.level);
        let counters = [(LOST.to_owned(), 1)].into();
        let is_observed = false;
        self.raise(Problem { level, counters, ..problem }, is_observed, is_due)
    }

    /// Records a problem, and returns the message to announce, if any. `is_due` is whether it has
    /// lasted long enough for a pending alert to become active.
    fn raise(&mut self, problem: Problem, is_observed: bool, is_due: bool) -> Option<String> {
        let alert = self.alert.get_or_insert_with(|| Raised {
            problem: problem.clone(),
            state: AlertState::Pending,
            known: problem.clone(),
            is_observed,
        });
        let is_newly_lost =
            problem.counters.contains_key(LOST) && !alert.known.counters.contains_key(LOST);
        let is_worse = problem.level > alert.known.level || is_newly_lost;
        let is_news = match alert.state {
            AlertState::Pending => is_due,
            AlertState::Active => is_worse,
            AlertState::Acknowledged => is_worse || problem.has_grown_since(&alert.known),
        };
        if is_news {
            alert.state = AlertState::Active;
            alert.known = problem.clone();
        } else if alert.state == AlertState::Acknowledged {
            // Once it has improved, the earlier level is a change for the worse again.
            alert.known.level = problem.level;
        }
        alert.problem = problem;
        alert.is_observed = is_observed;
        is_news.then(|| alert.problem.message.clone())
    }
}
