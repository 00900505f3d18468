//! Keeps the worker that supervises one storage running, and relays its messages.

use std::time::Duration;

use peerage_guest::vm::failover::{ClusterView, FailoverRequest, StorageReport};
use peerage_guest::vm::{VmContext, VmError, VmErrorKind, VmEvent, VmRequest};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::Vms;

/// How long after its end a worker is started again.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// A worker reports at least every 5 s, unless its storage hangs.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

/// Dropping it ends the worker.
pub(super) struct Supervisor {
    /// What the worker was started with.
    pub(super) context: VmContext,
    view: watch::Sender<ClusterView>,
    last: watch::Receiver<Observation>,
    _task: JoinSet<()>,
}

#[derive(Clone)]
struct Observation {
    /// `None` until the first report.
    report: Option<StorageReport>,
    at: Instant,
}

impl Supervisor {
    /// Starts the worker for `storage`. `context` has no other storage.
    pub(super) fn start(vms: &Vms, storage: &str, context: VmContext, view: ClusterView) -> Self {
        let (view, views) = watch::channel(view);
        let (observations, last) = watch::channel(Observation { report: None, at: Instant::now() });
        let relay = Relay {
            vms: vms.clone(),
            storage: storage.to_owned(),
            context: context.clone(),
            views,
            observations,
        };
        let mut task = JoinSet::new();
        task.spawn(relay.run());
        Self { context, view, last, _task: task }
    }

    pub(super) fn set_view(&self, view: ClusterView) {
        self.view.send_if_modified(|current| std::mem::replace(current, view) != *current);
    }

    /// Has the worker look at its storage now.
    pub(super) fn wake(&self) {
        self.view.send_modify(|_| {});
    }

    /// Returns the last report, with a problem if it is outdated.
    pub(super) fn report(&self) -> Option<StorageReport> {
        let Observation { report, at } = self.last.borrow().clone();
        if at.elapsed() < REPORT_TIMEOUT {
            return report;
        }
        let problem = Some("it does not answer".to_owned());
        Some(StorageReport { problem, is_needed: true, ..report.unwrap_or_default() })
    }
}

struct Relay {
    vms: Vms,
    storage: String,
    context: VmContext,
    views: watch::Receiver<ClusterView>,
    observations: watch::Sender<Observation>,
}

impl Relay {
    async fn run(mut self) {
        loop {
            let error = self.run_worker().await;
            // Root may keep VMs off this storage or off this host, or the storage is gone.
            let is_needed = !matches!(error.kind, VmErrorKind::NotAllowed | VmErrorKind::NotFound);
            let problem = Some(error.message);
            self.publish(StorageReport { vms: Vec::new(), problem, is_needed });
            sleep(RESTART_DELAY).await;
        }
    }

    /// Returns why the worker has ended.
    async fn run_worker(&mut self) -> VmError {
        let request = VmRequest::Failover(FailoverRequest::Supervise(self.storage.clone()));
        let started = self.vms.0.guests.helper().start_vm_worker(request, self.context.clone());
        let (mut events, mut input) = match started.await {
            Ok(worker) => worker,
            Err(error) => return error,
        };

        self.views.mark_changed();
        loop {
            tokio::select! {
                Ok(()) = self.views.changed() => {
                    let view = serde_json::to_vec(&*self.views.borrow_and_update());
                    // If the worker has ended, its last event says why.
                    let _ = input.send(&view.unwrap_or_default()).await;
                }
                event = events.next() => match event {
                    VmEvent::Leases(report) => self.publish(report),
                    VmEvent::Done(result) => {
                        return result.err().unwrap_or_else(|| VmErrorKind::Failed.error("it ended"));
                    }
                    _ => {}
                },
            }
        }
    }

    fn publish(&self, mut report: StorageReport) {
        if report.problem.is_some()
            && let Some(last) = &self.observations.borrow().report
        {
            report.vms.clone_from(&last.vms);
        }
        let has_changed = self.observations.borrow().report.as_ref() != Some(&report);
        self.observations.send_replace(Observation { report: Some(report), at: Instant::now() });
        if has_changed {
            self.vms.0.failover.wakeup.notify_one();
        }
    }
}
