//! The notices about failover. Every user can see them, so they name no VM.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_api::guests::failover::FAILOVER_HINT;
use peerage_guest::vm::failover::{LeaseReport, LeaseState, StorageReport, WantedState};
use peerage_node::notices::Notices;
use peerage_types::notice::NoticeTopic;
use tokio::time::Instant;

/// How long a problem must last. It exceeds a join, and the stagger of a takeover.
const GRACE_PERIOD: Duration = Duration::from_secs(45);

/// A condition with its source, by whose name the notice chooses among several.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Abandoned,
    Crashing,
    Disarmed,
    Unprotected,
}

impl Condition {
    const ALL: [Self; 4] = [Self::Abandoned, Self::Crashing, Self::Disarmed, Self::Unprotected];

    fn source(self) -> &'static str {
        match self {
            Self::Abandoned => "abandoned",
            Self::Crashing => "crashing",
            Self::Disarmed => "disarmed",
            Self::Unprotected => "unprotected",
        }
    }

    /// Returns the notice's message and its hint.
    fn text(self) -> (&'static str, &'static str) {
        match self {
            Self::Abandoned => ("no node has taken over a VM of a failed host", FAILOVER_HINT),
            Self::Crashing => ("a VM keeps failing, and is no longer restarted", FAILOVER_HINT),
            Self::Disarmed => (
                "failover is disarmed, so the VMs of this node do not fail over",
                "when the work is done, run `peerage failover arm`",
            ),
            Self::Unprotected => ("the failover of a VM of this node has a problem", FAILOVER_HINT),
        }
    }

    fn of(vm: &LeaseReport, is_storage_failing: bool, is_disarmed: bool) -> Option<Self> {
        if !vm.is_own {
            let is_abandoned = vm.lease == LeaseState::Expired && !is_storage_failing;
            is_abandoned.then_some(Self::Abandoned)
        } else if vm.wanted == WantedState::Failed {
            Some(Self::Crashing)
        } else if is_disarmed && vm.lease == LeaseState::Disarmed {
            Some(Self::Disarmed)
        } else if is_storage_failing || vm.problem.is_some() || vm.lease != LeaseState::Held {
            Some(Self::Unprotected)
        } else {
            None
        }
    }

    fn grace_period(self) -> Duration {
        match self {
            Self::Crashing | Self::Disarmed => Duration::ZERO,
            Self::Abandoned | Self::Unprotected => GRACE_PERIOD,
        }
    }
}

#[derive(Default)]
pub(super) struct FailoverNotices {
    first_seen: BTreeMap<Condition, Instant>,
}

impl FailoverNotices {
    pub(super) fn update(
        &mut self,
        notices: &Notices,
        reports: &BTreeMap<String, StorageReport>,
        is_disarmed: bool,
    ) {
        let mut conditions = Vec::new();
        for report in reports.values() {
            let is_failing = report.problem.is_some();
            for vm in &report.vms {
                conditions.extend(Condition::of(vm, is_failing, is_disarmed));
            }
        }
        self.first_seen.retain(|condition, _| conditions.contains(condition));
        for condition in conditions {
            self.first_seen.entry(condition).or_insert_with(Instant::now);
        }

        for condition in Condition::ALL {
            let since = self.first_seen.get(&condition);
            let has_lasted = since.is_some_and(|since| since.elapsed() >= condition.grace_period());
            let text = has_lasted.then(|| condition.text());
            notices.set_part(NoticeTopic::Failover, condition.source(), text);
        }
    }

    pub(super) fn clear(notices: &Notices) {
        let is_disarmed = false;
        Self::default().update(notices, &BTreeMap::new(), is_disarmed);
    }
}
