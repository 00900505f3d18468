//! A pool of concurrent jobs. Each job runs once at a time, each kind has a concurrency limit, and
//! a job runs again only after a cooldown.

use std::collections::{BTreeMap, HashMap};
use std::mem::discriminant;
use std::time::Duration;

use peerage_certs_proto::Slot;
use peerage_types::backoff::Backoff;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

use crate::CertError;

/// Backoff after a failed job.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// Identifies a job by its kind and subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CertJob {
    Account(String),
    Permits(String),
    Action(Slot),
    Order(Slot),
    Deploy(Slot),
    Window(Slot),
    WebUi,
    Sweep,
}

impl CertJob {
    /// Returns the concurrency limit for this kind of job. Orders are limited further by the node
    /// that coordinates each ACME account.
    fn concurrency_limit(&self) -> usize {
        match self {
            Self::Order(_) => 64,
            Self::Window(_) => 2,
            _ => 8,
        }
    }
}

/// A job's result: the delay before it can run again, or its error.
pub(super) type CertJobResult = Result<Duration, CertError>;

/// The certificate jobs of a node.
#[derive(Default)]
pub(super) struct CertJobPool {
    tasks: JoinSet<CertJobResult>,
    running: HashMap<Id, CertJob>,
    states: BTreeMap<CertJob, CertJobState>,
}

struct CertJobState {
    /// Hash of the job's last input. A different input skips the cooldown.
    input_hash: u64,
    /// The end of the cooldown; `None` while the job runs.
    cooldown_until: Option<Instant>,
    failures: u32,
    last_error: Option<String>,
    is_offered: bool,
}

impl CertJobPool {
    /// Starts a job, unless it is running, is in cooldown, or its kind is at the concurrency limit.
    pub(super) fn start_if_due<W>(
        &mut self,
        job: CertJob,
        input_hash: u64,
        work: impl FnOnce() -> W,
    ) where
        W: Future<Output = CertJobResult> + Send + 'static,
    {
        let mut failures = 0;
        let mut fault = None;
        if let Some(state) = self.states.get_mut(&job) {
            state.is_offered = true;
            let is_same = state.input_hash == input_hash;
            if state.cooldown_until.is_none_or(|until| is_same && until > Instant::now()) {
                return;
            }
            (failures, fault) =
                (if is_same { state.failures } else { 0 }, state.last_error.clone());
        }
        let alike =
            self.running.values().filter(|other| discriminant(*other) == discriminant(&job));
        if alike.count() < job.concurrency_limit() {
            self.running.insert(self.tasks.spawn(work()).id(), job.clone());
            let state = CertJobState {
                input_hash,
                cooldown_until: None,
                failures,
                last_error: fault,
                is_offered: true,
            };
            self.states.insert(job, state);
        }
    }

    /// Ends the scheduling pass that started at `pass_start`. Forgets the finished jobs that the
    /// pass did not request, and returns when the first cooldown ends.
    pub(super) fn end_scheduling_pass(&mut self, pass_start: Instant) -> Option<Instant> {
        self.states.retain(|_, state| {
            std::mem::take(&mut state.is_offered) || state.cooldown_until.is_none()
        });
        self.states
            .values()
            .filter_map(|state| state.cooldown_until)
            .filter(|until| *until > pass_start)
            .min()
    }

    /// Waits until at least one job has finished.
    pub(super) async fn wait_for_completion(&mut self) {
        let mut next = self.tasks.join_next_with_id().await;
        if next.is_none() {
            return std::future::pending().await;
        }
        while let Some(ended) = next {
            let (id, done) = match ended {
                Ok((id, done)) => (id, done.map_err(|error| error.to_string())),
                Err(error) => (error.id(), Err(error.to_string())),
            };
            if let Some(state) = self.running.remove(&id).and_then(|job| self.states.get_mut(&job))
            {
                let cooldown = done.clone().unwrap_or_else(|_| RETRY_BACKOFF.wait(state.failures));
                state.cooldown_until = Some(Instant::now() + cooldown);
                state.failures = if done.is_ok() { 0 } else { state.failures.saturating_add(1) };
                state.last_error = done.err();
            }
            next = self.tasks.try_join_next_with_id();
        }
    }

    /// Returns the jobs whose last run failed, with their errors.
    pub(super) fn failed_jobs(&self) -> impl Iterator<Item = (&CertJob, &String)> {
        self.states.iter().filter_map(|(job, state)| Some((job, state.last_error.as_ref()?)))
    }
}
