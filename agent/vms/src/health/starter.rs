//! Repeats the starts that failed at boot, one VM at a time, and in their order.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peerage_api::guests::Powered;
use peerage_guest::vm::VmId;
use peerage_guest::vm::health::{Outage, Outages, StartProgress, StartRetry};
use peerage_guests::PowerRequest;
use peerage_inventory::{Action, Guest};
use peerage_jobs::JobWaiter;
use tokio::time::Instant;

use super::inspector::Inspector;
use super::start_gate::{StartGate, catch_up};
use crate::Vms;

#[derive(Default)]
pub(super) struct Starter {
    retries: BTreeMap<VmId, StartRetry>,
    running: Option<(VmId, JobWaiter<Powered>)>,
    /// Exists while starts are due or running, so that successive starts share one wait.
    gate: Option<StartGate>,
    /// The end of the delay after the last VM that has started.
    next_start_at: Option<Instant>,
}

impl Starter {
    /// Returns why the last attempt to start a VM failed.
    pub(super) fn error(&self, id: &VmId) -> Option<String> {
        self.retries.get(id)?.error.clone()
    }

    /// Returns whether a failed start at boot will be repeated once nothing is missing.
    pub(super) fn will_retry(&self, id: &VmId, inspector: &Inspector) -> bool {
        // Without the hook's mark, the VM may have run and been stopped on purpose.
        inspector.host.vms.get(id).is_some_and(|vm| vm.start == StartProgress::Attempted)
            && self.retries.get(id).is_none_or(StartRetry::has_attempts_left)
    }

    /// Must precede each search for conflicts.
    pub(super) fn poll_sync(&mut self) {
        if let Some(gate) = &mut self.gate {
            gate.poll_sync();
        }
    }

    /// Collects the result of the last start, and begins the next one that is due.
    pub(super) async fn advance(
        &mut self,
        vms: &Vms,
        guests: &BTreeMap<VmId, Guest>,
        outages: &Outages,
        inspector: &Inspector,
        unchecked: &BTreeSet<VmId>,
    ) {
        if let Some((id, job)) = self.running.take_if(|(_, job)| job.has_ended()) {
            let error = job.wait().await.err();
            if error.is_none() {
                let delay = Duration::from_secs(inspector.startup(&id).up.unwrap_or(0).into());
                self.next_start_at = Some(Instant::now() + delay);
            }
            self.retries.entry(id).or_default().error = error.map(|error| error.message);
        }
        // A VM that lacks something gets new attempts when that appears.
        self.retries.retain(|id, _| {
            outages.of(id) == Some(Outage::NotStarted) && inspector.obstacle(id).is_none()
        });
        if self.running.is_some() || self.next_start_at.is_some_and(|at| Instant::now() < at) {
            return;
        }
        // The gate is kept only if a start is still due.
        let mut last_gate = self.gate.take();
        if inspector.error.is_some() || is_in_maintenance(vms) {
            return;
        }

        let now = vms.0.node.now().mono;
        let mut queue: Vec<(&VmId, &Guest)> = guests.iter().collect();
        queue.sort_by_key(|(id, guest)| (inspector.startup(id).rank(), &guest.name));
        for (id, guest) in queue {
            let is_pending =
                outages.of(id) == Some(Outage::NotStarted) && self.will_retry(id, inspector);
            let is_idle = guest.state.is_off() && !guest.is_migrating();
            if !is_pending || !is_idle || inspector.obstacle(id).is_some() {
                continue;
            }
            let retry = self.retries.entry(id.clone()).or_default();
            if !retry.is_due(now) {
                continue;
            }

            let gate = self.gate.get_or_insert_with(|| {
                last_gate
                    .take()
                    .unwrap_or_else(|| StartGate::new(catch_up(vms.0.node.membership())))
            });
            if !gate.is_open(unchecked.contains(id)) {
                continue;
            }

            retry.begin(now);
            let request = PowerRequest::new(guest.full_key(), Action::Start, "onboot".to_owned());
            match vms.0.guests.power.start(request).await {
                Ok(job) => self.running = Some((id.clone(), job)),
                Err(error) => retry.error = Some(error.message),
            }
            return;
        }
    }
}

pub(super) fn is_in_maintenance(vms: &Vms) -> bool {
    let Some(membership) = vms.0.node.membership() else { return false };
    membership.replica.views().borrow().labels.maintenance(&membership.me).is_some()
}
