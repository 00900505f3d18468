//! Runs the takeovers and the starts that the supervisors report as due, each as a task.
//!
//! Takeovers run side by side. A start waits for the VMs that precede it in the start order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::ApiError;
use peerage_guest::vm::failover::{
    DueWork, FailoverOrder, FailoverRequest, LeaseReport, StorageReport, WantedState,
};
use peerage_guest::vm::{ByteSize, VmContext, VmDetails, VmErrorKind, VmEvent, VmId, VmRequest};
use peerage_guests::ChangeCause;
use peerage_inventory::{Engine, vm_index};
use peerage_jobs::{Completion, JobContext, JobSpec};
use peerage_monitor_proto::tasks::{TaskRecord, warnings_in};
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::Vms;
use crate::identity::{commit_edits, guest_key};
use crate::job::task_subject;
use crate::worker::{into_vm, read_error};

/// The name under which the tasks are recorded.
const ACTOR: &str = "failover";

const NO_CANCEL: &str = "to keep the VM off, stop it afterwards";

/// Maximum number of workers that take over or start a VM.
const CONCURRENCY: usize = 8;

/// The pause after a job, in which its supervisor sees the result.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The pauses between takeovers that fail.
const RETRY: Backoff = Backoff::new(Duration::from_secs(3), Duration::from_secs(60));

/// How long after its start a VM's memory counts as used. A guest touches it only gradually.
const RESERVATION_TIME: Duration = Duration::from_secs(60);

/// The VMs that have yet to start, each with its rank in the start order.
type StartQueue = Arc<watch::Sender<BTreeSet<(u64, VmId)>>>;

pub(super) struct FailoverJobs {
    attempts: BTreeMap<VmId, Attempt>,
    queue: StartQueue,
    permits: Arc<Semaphore>,
}

/// The current or the last job of a VM.
struct Attempt {
    /// `None` once the result has been collected.
    result: Option<oneshot::Receiver<Result<(), ApiError>>>,
    /// When the result was collected. It has no meaning until then.
    ended_at: Instant,
    /// How many takeovers in a row have failed, and why the last one has.
    failures: u32,
    error: Option<String>,
    reserved_memory: ByteSize,
}

/// How far this node is with the job of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Progress {
    /// It runs, or has succeeded so recently that the report may not show it.
    Begun,
    Idle,
    Failed,
}

impl Default for FailoverJobs {
    fn default() -> Self {
        let permits = Arc::new(Semaphore::new(CONCURRENCY));
        Self { attempts: BTreeMap::new(), queue: StartQueue::default(), permits }
    }
}

impl FailoverJobs {
    /// Starts the work that is due, and adds the errors of its last attempts to the reports.
    pub(super) fn advance(&mut self, vms: &Vms, reports: &mut BTreeMap<String, StorageReport>) {
        self.collect_results();
        let mut due = Vec::new();
        for (storage, report) in reports.iter_mut().filter(|(_, report)| report.problem.is_none()) {
            for vm in &mut report.vms {
                let attempt = self.attempts.get(&vm.id);
                if let Some(error) = attempt.and_then(|attempt| attempt.error.as_ref()) {
                    let node = vms.0.node.name();
                    match vm.due {
                        Some(DueWork::TakeOver) => {
                            vm.problem = Some(format!("{node} cannot take it over: {error}"));
                        }
                        Some(DueWork::Start) => {
                            vm.problem = Some(format!("{node} cannot start it: {error}"));
                        }
                        None => {}
                    }
                }
                if vm.due.is_some() && attempt.is_none_or(Attempt::may_be_repeated) {
                    due.push((storage.clone(), vm.clone()));
                }
            }
        }

        // All are queued before any runs, and the first get the memory.
        due.sort_by_key(|(_, vm)| (vm.startup.rank(), vm.name.clone()));
        let to_start = due.iter().filter(|(_, vm)| vm.wanted == WantedState::Running);
        self.queue.send_modify(|queue| queue.extend(to_start.map(|(_, vm)| queue_entry(vm))));
        for (storage, vm) in due {
            self.begin(vms, storage, vm);
        }
    }

    pub(super) fn progress(&self, vm: &VmId) -> Progress {
        match self.attempts.get(vm) {
            Some(attempt) if attempt.result.is_none() && attempt.error.is_some() => {
                Progress::Failed
            }
            Some(attempt) if !attempt.may_be_repeated() => Progress::Begun,
            _ => Progress::Idle,
        }
    }

    fn collect_results(&mut self) {
        for attempt in self.attempts.values_mut() {
            let error = match attempt.result.as_mut().map(oneshot::Receiver::try_recv) {
                None | Some(Err(oneshot::error::TryRecvError::Empty)) => continue,
                Some(Ok(result)) => result.err().map(|error| error.message),
                Some(Err(error)) => Some(error.to_string()),
            };
            attempt.result = None;
            attempt.ended_at = Instant::now();
            attempt.failures = if error.is_some() { attempt.failures + 1 } else { 0 };
            if error.is_some() {
                attempt.reserved_memory = ByteSize(0);
            }
            attempt.error = error;
        }
        // A takeover that is still due has been repeated by then.
        self.attempts.retain(|_, attempt| {
            attempt.result.is_some() || attempt.ended_at.elapsed() < RESERVATION_TIME * 2
        });
    }

    /// Spawns the job of a VM, and tells it how much memory the other recent jobs are about to use.
    fn begin(&mut self, vms: &Vms, storage: String, vm: LeaseReport) {
        let last = self.attempts.remove(&vm.id);
        let reserving = self.attempts.values().filter(|attempt| {
            attempt.result.is_some() || attempt.ended_at.elapsed() < RESERVATION_TIME
        });
        let reserved_memory = ByteSize(reserving.map(|attempt| attempt.reserved_memory.0).sum());

        // A VM that keeps failing must not keep the memory from those that could run.
        let has_failed = last.as_ref().is_some_and(|last| last.error.is_some());
        let reserves = vm.wanted == WantedState::Running && !has_failed;
        let (sender, result) = oneshot::channel();
        let attempt = Attempt {
            result: Some(result),
            ended_at: Instant::now(),
            failures: last.as_ref().map_or(0, |last| last.failures),
            error: last.and_then(|last| last.error),
            reserved_memory: if reserves { vm.memory } else { ByteSize(0) },
        };
        let order = FailoverOrder {
            storage,
            vm: vm.id.clone(),
            sequence: vm.sequence,
            reserved_memory,
            silent_since_ms: vm.silent_since_ms,
        };
        let work = FailoverWork {
            vms: vms.clone(),
            order,
            vm,
            last_error: attempt.error.clone(),
            queue: self.queue.clone(),
            permits: self.permits.clone(),
        };
        self.attempts.insert(work.vm.id.clone(), attempt);
        peerage_base::task::spawn(async move { sender.send(work.run().await) });
    }
}

impl Attempt {
    fn may_be_repeated(&self) -> bool {
        let pause = if self.failures == 0 { SETTLE_TIME } else { RETRY.wait(self.failures - 1) };
        self.result.is_none() && self.ended_at.elapsed() >= pause
    }
}

fn queue_entry(vm: &LeaseReport) -> (u64, VmId) {
    (vm.startup.rank(), vm.id.clone())
}

/// One takeover or start.
#[derive(Clone)]
struct FailoverWork {
    vms: Vms,
    vm: LeaseReport,
    order: FailoverOrder,
    /// Why the previous attempt has failed.
    last_error: Option<String>,
    queue: StartQueue,
    permits: Arc<Semaphore>,
}

impl FailoverWork {
    async fn run(self) -> Result<(), ApiError> {
        let result = self.run_as_task().await;
        if result.is_ok() && self.vm.wanted == WantedState::Running {
            let next_start_delay = Duration::from_secs(self.vm.startup.up.unwrap_or(0).into());
            sleep(next_start_delay).await;
        }
        self.queue.send_if_modified(|queue| queue.remove(&queue_entry(&self.vm)));
        result
    }

    async fn run_as_task(&self) -> Result<(), ApiError> {
        self.vms.check_not_stale_on(&self.vm.id, &self.vm.node_id).await?;
        let context = self.vms.failover_context().await?;
        let is_takeover = self.vm.due == Some(DueWork::TakeOver);
        // A takeover that still cannot succeed gets no further task, so a dry run comes first.
        if is_takeover && self.last_error.is_some() {
            self.vms.query(self.takeover_request(), context.clone()).await?;
        }

        let action = if is_takeover { "guest.failover" } else { "guest.auto-start" };
        let target = format!("{}/{}:{}", context.node, Engine::Libvirt, self.vm.name);
        let task = TaskRecord::new(action, &target, task_subject(&self.vm.id)).by(ACTOR);
        let spec = JobSpec::uncancellable(task, Privilege::GuestRecover, NO_CANCEL);
        let work = self.clone();
        let job = self.vms.0.guests.jobs().start(spec, |job| async move {
            let summary = if is_takeover {
                work.take_over(&context, &job).await?
            } else {
                work.restart(&context, &job).await?
            };
            Ok(Completion::ok(summary, ()))
        });
        job.wait().await
    }

    fn takeover_request(&self) -> VmRequest {
        VmRequest::Failover(FailoverRequest::TakeOver(self.order.clone()))
    }

    async fn take_over(&self, context: &VmContext, job: &JobContext) -> Result<String, ApiError> {
        let LeaseReport { id, name, node: former, .. } = &self.vm;
        let guests = &self.vms.0.guests;
        let node = &context.node;
        if self.vm.silent_since_ms.is_some() {
            job.report(&format!("after 0 s: {former} was last seen to be alive on the storage"));
        }
        self.report(job, &format!("{node} begins the takeover"));

        // This comes first, so that the VM's deny rules apply here from the start.
        let mut hosts = self.vms.recorded_hosts(id);
        hosts.extend(self.vm.node_id.parse::<NodeId>());
        self.vms.link_hosts(id, &hosts).await?;

        let _cause = guests.expect_change(guest_key(id), ChangeCause::Recovery);
        match self.run_worker(self.takeover_request(), context, job).await {
            Ok(_) => self.report(job, &format!("{node} owns the VM")),
            Err(WorkerError::Superseded(why)) => {
                return Ok(format!("{name} was not taken over: {why}"));
            }
            Err(WorkerError::Failed(error)) => return Err(error),
        }

        let is_running = match self.vm.wanted {
            WantedState::Running => self.start(context, job).await,
            WantedState::Stopped | WantedState::Failed => Ok(false),
        };
        let state = match &is_running {
            Ok(true) => "runs",
            Ok(false) => "stays stopped",
            Err(_) => "did not start",
        };
        let summary = format!("{name} has failed over from {former} to {node}, and {state}");
        guests.record_failover(&guest_key(id), &summary).await;
        is_running.map(|_| summary)
    }

    /// Marks the VM as stale on the other nodes that have it.
    async fn mark_diverged_copies(&self) -> Result<(), ApiError> {
        let Some(membership) = self.vms.0.node.membership() else { return Ok(()) };
        let me = membership.me;
        let id = self.vm.id.clone();
        let former = self.vm.node_id.parse::<NodeId>();
        let written = commit_edits(&membership, move |replica, _| {
            let mut nodes = BTreeSet::from_iter(vm_index::nodes_of(replica, id.as_str()));
            nodes.extend(former);
            nodes.remove(&me);
            nodes.into_iter().filter_map(|node| vm_index::stale_edit(id.as_str(), node)).collect()
        });
        written.await.map_err(read_error)
    }

    async fn restart(&self, context: &VmContext, job: &JobContext) -> Result<String, ApiError> {
        let name = &self.vm.name;
        let reason = match self.vm.failures {
            0 => "it was running when its host or its storage went down".to_owned(),
            count => format!("it has crashed or failed to start (failure {count})"),
        };
        job.report(&reason);
        if self.start(context, job).await? {
            Ok(format!("{name} was started again"))
        } else {
            Ok(format!("{name} was stopped on purpose, and stays off"))
        }
    }

    /// Starts the VM in its turn, and returns whether it runs.
    async fn start(&self, context: &VmContext, job: &JobContext) -> Result<bool, ApiError> {
        // Each start does this, since it may follow a takeover that was interrupted after its commit.
        if self.vm.uses_replica
            && let Err(error) = self.mark_diverged_copies().await
        {
            job.report(&error.message);
        }

        let rank = self.vm.startup.rank();
        let mut queue = self.queue.subscribe();
        // The sender outlives this.
        let _ = queue.wait_for(|queue| queue.first().is_none_or(|(first, _)| *first >= rank)).await;

        let request = VmRequest::Failover(FailoverRequest::Start(self.vm.id.clone()));
        match self.run_worker(request, context, job).await {
            Ok(vm) if vm.running => {
                self.report(job, "the VM runs");
                Ok(true)
            }
            Ok(_) | Err(WorkerError::Superseded(_)) => Ok(false),
            Err(WorkerError::Failed(error)) => Err(error),
        }
    }

    async fn run_worker(
        &self,
        request: VmRequest,
        context: &VmContext,
        job: &JobContext,
    ) -> Result<VmDetails, WorkerError> {
        let _permit = self.permits.acquire().await;
        let context = context.clone().in_task(job.id());
        // Dropping the input would cancel the worker.
        let (mut events, _input) = self.vms.start_worker(request, context).await?;
        loop {
            match events.next().await {
                VmEvent::Output(line) if warnings_in(&line).is_empty() => {
                    job.print(&self.with_elapsed(&line))
                }
                VmEvent::Output(warning) => job.print(&warning),
                VmEvent::Done(Err(error)) if error.kind == VmErrorKind::Cancelled => {
                    return Err(WorkerError::Superseded(error.message));
                }
                VmEvent::Done(result) => return Ok(into_vm(self.vms.finish(result)?)?),
                _ => {}
            }
        }
    }

    /// Adds a line to the task, with the time since the former owner fell silent.
    fn report(&self, job: &JobContext, line: &str) {
        job.report(&self.with_elapsed(line));
    }

    fn with_elapsed(&self, line: &str) -> String {
        let Some(since_ms) = self.vm.silent_since_ms else { return line.to_owned() };
        let seconds = self.vms.0.node.now().wall_ms.saturating_sub(since_ms) / 1000;
        format!("after {seconds} s: {line}")
    }
}

/// Why a worker has not done its work.
enum WorkerError {
    /// Another node was faster, for this reason.
    Superseded(String),
    Failed(ApiError),
}

impl From<ApiError> for WorkerError {
    fn from(error: ApiError) -> Self {
        Self::Failed(error)
    }
}
