//! Turns the problems of VMs into the node's notice, and into events that name each VM.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_api::guests::health::VM_HEALTH_HINT;
use peerage_guest::vm::VmId;
use peerage_guest::vm::health::{VmProblem, VmProblemKind};
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::time::Instant;

use super::starter::is_in_maintenance;
use crate::Vms;
use crate::identity::guest_key;

/// How long a problem must last. Storages appear late at boot, and the lists of two nodes disagree
/// briefly at the end of a migration.
const GRACE_PERIOD: Duration = Duration::from_secs(10);

type ProblemKey = (VmId, VmProblemKind);

#[derive(Default)]
pub(super) struct Reporter {
    first_seen: BTreeMap<ProblemKey, Instant>,
    announced: BTreeSet<ProblemKey>,
}

impl Reporter {
    /// Returns whether a problem is in its grace period.
    pub(super) fn is_waiting(&self) -> bool {
        self.first_seen.values().any(|since| since.elapsed() < GRACE_PERIOD)
    }

    /// Updates the notice, and returns the problems that users are shown, most severe first.
    pub(super) fn report(&mut self, vms: &Vms, mut problems: Vec<VmProblem>) -> Vec<VmProblem> {
        problems.sort_by_key(|problem| problem.kind);
        let keys: BTreeSet<ProblemKey> = problems.iter().map(key_of).collect();
        self.announced.retain(|key| keys.contains(key));
        self.first_seen.retain(|key, _| keys.contains(key));
        for key in keys {
            self.first_seen.entry(key).or_insert_with(Instant::now);
        }

        // Notifications are suppressed during a maintenance, so the events wait for its end.
        let can_announce = !is_in_maintenance(vms);
        let mut notice = None;
        for problem in &problems {
            // The change of the guest's state is an event already.
            let is_state = matches!(problem.kind, VmProblemKind::Halted | VmProblemKind::Crashed);
            let is_confirmed = is_state || self.has_lasted(problem);
            if !is_confirmed || problem.kind == VmProblemKind::Unknown {
                continue;
            }
            notice.get_or_insert_with(|| NoticeText::new(problem.kind.summary(), VM_HEALTH_HINT));
            if !is_state && can_announce && self.announced.insert(key_of(problem)) {
                vms.0.guests.record_problem(&guest_key(&problem.uuid), problem);
            }
        }
        vms.0.node.notices().set(NoticeTopic::VmHealth, notice);

        problems
            .retain(|problem| problem.kind != VmProblemKind::Duplicate || self.has_lasted(problem));
        problems
    }

    fn has_lasted(&self, problem: &VmProblem) -> bool {
        self.first_seen[&key_of(problem)].elapsed() >= GRACE_PERIOD
    }
}

fn key_of(problem: &VmProblem) -> ProblemKey {
    (problem.uuid.clone(), problem.kind)
}
