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
    /// Whether the current scheduling pass has asked for the job.
    is_requested: bool,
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
        let mut last_error = None;
        if let Some(state) = self.states.get_mut(&job) {
            state.is_requested = true;
            let has_same_input = state.input_hash == input_hash;
            let Some(cooldown_until) = state.cooldown_until else { return };
            if has_same_input && cooldown_until > Instant::now() {
                return;
            }
            failures = if has_same_input { state.failures } else { 0 };
            last_error = state.last_error.clone();
        }
        let same_kind =
            self.running.values().filter(|running| discriminant(*running) == discriminant(&job));
        if same_kind.count() >= job.concurrency_limit() {
            return;
        }

        let task = self.tasks.spawn(work());
        self.running.insert(task.id(), job.clone());
        let state = CertJobState {
            input_hash,
            cooldown_until: None,
            failures,
            last_error,
            is_requested: true,
        };
        self.states.insert(job, state);
    }

    /// Ends the scheduling pass that started at `pass_start`. Forgets the finished jobs that the
    /// pass did not request, and returns when the first cooldown ends.
    pub(super) fn end_scheduling_pass(&mut self, pass_start: Instant) -> Option<Instant> {
        self.states.retain(|_, state| {
            // Taking the flag resets it for the next pass.
            let was_requested = std::mem::take(&mut state.is_requested);
            let is_running = state.cooldown_until.is_none();
            was_requested || is_running
        });
        let cooldowns = self.states.values().filter_map(|state| state.cooldown_until);
        cooldowns.filter(|until| *until > pass_start).min()
    }

    /// Waits until at least one job has finished. Never returns if none is running.
    pub(super) async fn wait_for_completion(&mut self) {
        let mut next = self.tasks.join_next_with_id().await;
        if next.is_none() {
            return std::future::pending().await;
        }
        while let Some(ended) = next {
            let (id, result) = match ended {
                Ok((id, result)) => (id, result.map_err(|error| error.to_string())),
                Err(error) => (error.id(), Err(error.to_string())),
            };
            if let Some(state) = self.running.remove(&id).and_then(|job| self.states.get_mut(&job))
            {
                let cooldown =
                    result.clone().unwrap_or_else(|_| RETRY_BACKOFF.wait(state.failures));
                state.cooldown_until = Some(Instant::now() + cooldown);
                state.failures = if result.is_ok() { 0 } else { state.failures.saturating_add(1) };
                state.last_error = result.err();
            }
            next = self.tasks.try_join_next_with_id();
        }
    }

    /// Returns the jobs whose last run failed, with their errors.
    pub(super) fn failed_jobs(&self) -> impl Iterator<Item = (&CertJob, &String)> {
        self.states.iter().filter_map(|(job, state)| Some((job, state.last_error.as_ref()?)))
    }
}
