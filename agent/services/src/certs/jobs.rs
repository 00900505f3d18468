//! A pool of concurrent jobs. Each job runs once at a time, each kind has a concurrency limit, and
//! a job runs again only after a cooldown.

use std::collections::{BTreeMap, HashMap};
use std::mem::discriminant;
use std::time::Duration;

use peerage_model::certs::Slot;
use peerage_types::backoff::Backoff;
use tokio::task::{Id, JoinSet};
use tokio::time::Instant;

/// Backoff after a failed job.
const AGAIN: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));

/// Identifies a job by its kind and subject.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Job {
    Account(String),
    Permits(String),
    Duty(Slot),
    Order(Slot),
    Deploy(Slot),
    Window(Slot),
    Pages,
    Sweep,
}

impl Job {
    /// Returns the concurrency limit for this kind of job. Each account's coordinator limits its
    /// orders further.
    fn at_once(&self) -> usize {
        match self {
            Self::Order(_) => 64,
            Self::Window(_) => 2,
            _ => 8,
        }
    }
}

/// A job's result: its cooldown, or its error.
pub(super) type Done = Result<Duration, String>;

/// The certificate jobs of a node.
#[derive(Default)]
pub(super) struct Jobs {
    tasks: JoinSet<Done>,
    running: HashMap<Id, Job>,
    known: BTreeMap<Job, Known>,
}

struct Known {
    /// Hash of the job's last input. A different input skips the cooldown.
    subject: u64,
    /// The end of the cooldown; `None` while the job runs.
    rests_until: Option<Instant>,
    failures: u32,
    fault: Option<String>,
    is_offered: bool,
}

impl Jobs {
    /// Starts a job, unless it is running, is in cooldown, or its kind is at the concurrency limit.
    pub(super) fn offer<W>(&mut self, job: Job, subject: u64, work: impl FnOnce() -> W)
    where
        W: Future<Output = Done> + Send + 'static,
    {
        let (mut failures, mut fault) = (0, None);
        if let Some(known) = self.known.get_mut(&job) {
            known.is_offered = true;
            let is_same = known.subject == subject;
            if known.rests_until.is_none_or(|until| is_same && until > Instant::now()) {
                return;
            }
            (failures, fault) = (if is_same { known.failures } else { 0 }, known.fault.clone());
        }
        let alike =
            self.running.values().filter(|other| discriminant(*other) == discriminant(&job));
        if alike.count() < job.at_once() {
            self.running.insert(self.tasks.spawn(work()).id(), job.clone());
            let known = Known { subject, rests_until: None, failures, fault, is_offered: true };
            self.known.insert(job, known);
        }
    }

    /// Ends the scheduling pass that started at `begun`. Drops the jobs that were not offered, and
    /// returns when the first cooldown ends.
    pub(super) fn end_round(&mut self, begun: Instant) -> Option<Instant> {
        self.known.retain(|_, it| std::mem::take(&mut it.is_offered) || it.rests_until.is_none());
        self.known.values().filter_map(|it| it.rests_until).filter(|until| *until > begun).min()
    }

    /// Waits until at least one job has finished.
    pub(super) async fn ended(&mut self) {
        let mut next = self.tasks.join_next_with_id().await;
        if next.is_none() {
            return std::future::pending().await;
        }
        while let Some(ended) = next {
            let (id, done) = ended.unwrap_or_else(|error| (error.id(), Err(error.to_string())));
            if let Some(known) = self.running.remove(&id).and_then(|job| self.known.get_mut(&job)) {
                let rest = done.clone().unwrap_or_else(|_| AGAIN.wait(known.failures));
                known.rests_until = Some(Instant::now() + rest);
                known.failures = if done.is_ok() { 0 } else { known.failures.saturating_add(1) };
                known.fault = done.err();
            }
            next = self.tasks.try_join_next_with_id();
        }
    }

    /// Returns the jobs whose last run failed, with their errors.
    pub(super) fn faults(&self) -> impl Iterator<Item = (&Job, &String)> {
        self.known.iter().filter_map(|(job, known)| Some((job, known.fault.as_ref()?)))
    }
}
