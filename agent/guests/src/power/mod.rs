//! Starts and stops this node's guests. Operations are deduplicated by id, so each runs at most
//! once.
//!
//! This file runs each operation as a job. `execution` has the steps of a power action, `restart`
//! those of a restart that applies pending changes, and `engine_action` the other actions.

mod engine_action;
mod execution;
mod restart;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use peerage_access_proto::Privilege;
use peerage_api::guests::Powered;
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_base::task::spawn;
use peerage_guest::vm::health::VmProblemKind;
use peerage_guest::{GuestError, GuestOperation, GuestOutcome};
use peerage_helper::HelperClient;
use peerage_inventory::{Action, Guest, GuestKey, PowerOrder, PowerOutcome, Source};
use peerage_jobs::{Completion, JobContext, JobSpec, JobWaiter, Jobs};
use peerage_monitor_proto::tasks::TaskRecord;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

pub use self::restart::PendingCheck;
use self::restart::Restarts;
use super::cache::FileCache;
use super::collector::CollectorRequest;
use super::dispatch;
use super::history::GuestHistory;
use super::local::{LocalGuests, is_healthy};

/// Maximum number of concurrent operations.
const CONCURRENT_OPERATIONS_MAX: usize = 64;

/// Maximum number of operations remembered for deduplication. [`REMEMBERED_MS`] is how long each is
/// remembered, in milliseconds.
const REMEMBERED_MAX: usize = 1024;
const REMEMBERED_MS: u64 = 3_600_000;

/// Maximum time to wait for an engine's guest list to reflect an action. [`LISTING_LAG`] is how
/// long to wait for a possibly outdated list to update before an action is skipped as unnecessary.
const LISTING_UPDATE_TIMEOUT: Duration = Duration::from_secs(5);
const LISTING_LAG: Duration = Duration::from_millis(1200);

const CANCEL_EFFECT: &str = "the task stops waiting; an action that the engine has already \
     received cannot be withdrawn, and may still take effect";

const CANCEL_REMEDY: &str = "it is a step of a drain or a resume: cancel that task instead";

type PowerResult = Result<Powered, ApiError>;

/// A request for a power action.
#[derive(Debug, Clone)]
pub struct PowerRequest {
    /// The guest.
    pub guest: GuestKey,
    /// The action to perform.
    pub action: Action,
    /// Time that the guest is given to complete the action.
    pub timeout: Option<Duration>,
    /// The idempotency key of the operation.
    pub operation: String,
    /// The requester, for events.
    pub by: String,
}

impl PowerRequest {
    /// Creates a request with a new operation id and the default timeout.
    pub fn new(guest: GuestKey, action: Action, by: String) -> Self {
        Self { guest, action, timeout: None, operation: Self::new_id(), by }
    }

    /// Generates a random operation id.
    pub fn new_id() -> String {
        format!("{:016x}", rand::random::<u64>())
    }
}

/// The number of operations that have finished since the agent started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PowerCounts {
    /// Operations that succeeded.
    pub done: u64,
    /// Operations that failed or were refused.
    pub failed: u64,
}

/// Performs power actions on this node's guests.
pub struct Power {
    local_guests: watch::Receiver<LocalGuests>,
    pub(super) helper: HelperClient,
    cache: FileCache,
    history: GuestHistory,
    collector: mpsc::Sender<CollectorRequest>,
    jobs: Jobs,
    operations: Mutex<BTreeMap<(GuestKey, String), PowerOperation>>,
    permits: Arc<Semaphore>,
    /// The libvirt VMs that users want to be off, until the health monitor has read that.
    stop_requests: watch::Sender<BTreeSet<GuestKey>>,
    /// The VMs that are frozen after a takeover. libvirt lists them as running.
    frozen: watch::Sender<BTreeSet<GuestKey>>,
    restarts: Restarts,
    /// Held while the operations file is read and written.
    file_lock: tokio::sync::Mutex<()>,
    done: AtomicU64,
    failed: AtomicU64,
}

struct PowerOperation {
    action: Action,
    at_ms: u64,
    begun: Instant,
    job: JobWaiter<Powered>,
}

impl Power {
    pub(super) fn new(
        local_guests: watch::Receiver<LocalGuests>,
        helper: HelperClient,
        cache: FileCache,
        history: GuestHistory,
        collector: mpsc::Sender<CollectorRequest>,
        jobs: Jobs,
    ) -> Self {
        Self {
            local_guests,
            helper,
            restarts: Restarts::new(cache.clone()),
            cache,
            history,
            collector,
            jobs,
            operations: Mutex::default(),
            permits: Arc::new(Semaphore::new(CONCURRENT_OPERATIONS_MAX)),
            stop_requests: watch::Sender::default(),
            frozen: watch::Sender::default(),
            file_lock: tokio::sync::Mutex::default(),
            done: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Performs an action and waits for it to finish, or waits for the earlier operation with the
    /// same id. The action continues if the caller disconnects.
    ///
    /// # Errors
    /// If the guest does not exist, the action is not valid in its state, the helper's allowlist
    /// forbids it, the engine refuses it, or the guest does not comply in time.
    pub async fn perform(self: &Arc<Self>, request: PowerRequest) -> PowerResult {
        self.start(request).await?.wait().await
    }

    /// Like [`perform`](Self::perform), but the task cannot be cancelled: the next step of a drain
    /// or a resume must not begin while the engine works on this one.
    pub(super) async fn perform_step(self: &Arc<Self>, request: PowerRequest) -> PowerResult {
        let job = self.start_job(request, |task| {
            JobSpec::uncancellable(task, Privilege::GuestPower, CANCEL_REMEDY)
        });
        job.await?.wait().await
    }

    /// Notes that a user wants a guest to be off, even if it already is.
    pub fn note_stop_request(&self, guest: GuestKey) {
        if guest.engine.is_manageable(&guest.key) {
            self.stop_requests.send_if_modified(|guests| guests.insert(guest));
        }
    }

    /// Watches the guests that someone has asked to stop.
    pub fn watch_stop_requests(&self) -> watch::Receiver<BTreeSet<GuestKey>> {
        self.stop_requests.subscribe()
    }

    /// Returns and clears the stop requests, without waking their watcher.
    pub fn take_stop_requests(&self) -> BTreeSet<GuestKey> {
        let mut taken = BTreeSet::new();
        self.stop_requests.send_if_modified(|guests| {
            taken.append(guests);
            false
        });
        taken
    }

    /// Sets the VMs that are frozen, because another node has taken them over.
    pub fn set_frozen(&self, guests: BTreeSet<GuestKey>) {
        let has_changed = *self.frozen.borrow() != guests;
        if has_changed {
            self.frozen.send_replace(guests);
        }
    }

    /// Returns whether a VM is frozen after a takeover.
    pub fn is_frozen(&self, guest: &GuestKey) -> bool {
        self.frozen.borrow().contains(guest)
    }

    /// Watches the VMs that are frozen after a takeover.
    pub fn watch_frozen(&self) -> watch::Receiver<BTreeSet<GuestKey>> {
        self.frozen.subscribe()
    }

    /// Returns the number of finished operations.
    pub fn counts(&self) -> PowerCounts {
        PowerCounts {
            done: self.done.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
        }
    }

    /// Starts an action as a job, or returns the job of the earlier operation with the same id.
    ///
    /// # Errors
    /// If the guest does not exist, the id was used for another action, or too many are running.
    pub async fn start(
        self: &Arc<Self>,
        request: PowerRequest,
    ) -> Result<JobWaiter<Powered>, ApiError> {
        self.start_job(request, |task| {
            JobSpec::cancellable(task, Privilege::GuestPower, CANCEL_EFFECT)
        })
        .await
    }

    async fn start_job(
        self: &Arc<Self>,
        request: PowerRequest,
        describe: fn(TaskRecord) -> JobSpec,
    ) -> Result<JobWaiter<Powered>, ApiError> {
        // An earlier operation has a result even if its guest is gone.
        let guest = self.find_guest(&request.guest).await;
        let key = (request.guest.clone(), request.operation.clone());
        let at_ms = self.history.node.now().wall_ms;
        let mut operations = self.operations.lock().unwrap_or_else(PoisonError::into_inner);
        operations.retain(|_, operation| {
            !operation.job.has_ended() || at_ms.saturating_sub(operation.at_ms) < REMEMBERED_MS
        });
        match operations.get(&key) {
            Some(earlier) if earlier.action == request.action => {
                return Ok(earlier.job.clone());
            }
            Some(PowerOperation { action, .. }) => {
                let message = format!(
                    "the operation {} was already used to {action} this guest",
                    request.operation
                );
                return Err(ApiError::new(ErrorCode::BadRequest, message)
                    .hint("use a different ID for each action"));
            }
            None => {}
        }

        let permit = self.acquire_permit()?;
        if operations.len() >= REMEMBERED_MAX {
            let ended = operations.iter().filter(|(_, operation)| operation.job.has_ended());
            if let Some((oldest, _)) = ended.min_by_key(|(_, operation)| operation.at_ms) {
                let oldest = oldest.clone();
                operations.remove(&oldest);
            }
        }

        let guest = guest?;
        let action = request.action;
        let task = self.new_task(action.as_str(), &guest);
        let spec = describe(task.by(&request.by));
        let job = self.jobs.start(spec, |job| self.clone().run_job(guest, request, job, permit));
        let begun = Instant::now();
        operations.insert(key, PowerOperation { action, at_ms, begun, job: job.clone() });
        Ok(job)
    }

    /// Returns whether a stop or a kill of the same guest has arrived after `request`.
    fn has_later_stop(&self, request: &PowerRequest) -> bool {
        let operations = self.operations.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(operation) = operations.get(&(request.guest.clone(), request.operation.clone()))
        else {
            return false;
        };
        operations.iter().any(|((guest, _), other)| {
            *guest == request.guest
                && matches!(other.action, Action::Stop | Action::Kill)
                && other.begun > operation.begun
        })
    }

    fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        self.permits.clone().try_acquire_owned().map_err(|_| {
            let message = format!(
                "{CONCURRENT_OPERATIONS_MAX} guests of this node are being started or stopped"
            );
            ApiError::new(ErrorCode::Busy, message).hint("try again in a moment")
        })
    }

    fn new_task(&self, action: &str, guest: &Guest) -> TaskRecord {
        let subject = format!("guest/{engine}/{key}", engine = guest.engine, key = guest.key());
        TaskRecord::new(&format!("guest.{action}"), &self.history.qualified_name(guest), subject)
    }

    /// Counts an operation, and records its message or its error in the guest's events.
    fn record_end(&self, guest: &Guest, operation: &str, result: Result<&str, &ApiError>) {
        let (count, step, text) = match result {
            Ok(text) => (&self.done, "done", text),
            Err(error) => (&self.failed, "failed", error.message.as_str()),
        };
        count.fetch_add(1, Ordering::Relaxed);
        self.history.record_power_step(guest, operation, step, text);
    }

    async fn find_guest(&self, key: &GuestKey) -> Result<Guest, ApiError> {
        let listed = LocalGuests::wait_for_guest(&self.local_guests, key).await;
        listed.inventory.guest(key).cloned().ok_or_else(|| {
            let message = format!("{} has no guest {}", self.history.node.name(), key);
            ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage guest list` lists the guests")
        })
    }

    /// Waits for an operation until it ends or is cancelled. A call to an engine is never aborted,
    /// which could leave a restart half done, and the guest's events get its outcome in any case.
    async fn run_job(
        self: Arc<Self>,
        guest: Guest,
        request: PowerRequest,
        job: JobContext,
        permit: OwnedSemaphorePermit,
    ) -> Result<Completion<Powered>, ApiError> {
        let name = self.history.qualified_name(&guest);
        let action = request.action;
        let cancelled = job.cancelled();
        let (on_send, sent) = oneshot::channel();
        let operation = spawn(async move {
            let _permit = permit;
            self.run_operation(&guest, &request, &job, on_send).await
        });
        // Until the action is sent, the operation notices a cancellation itself.
        let abandoned = async {
            cancelled.await;
            sent.await
        };
        let ended = tokio::select! {
            biased;
            ended = operation => ended,
            Ok(()) = abandoned => return Err(abandoned_error(&name, action)),
        };
        let powered = ended
            .map_err(|_| ApiError::new(ErrorCode::Internal, "the operation was interrupted"))??;
        Ok(Completion::ok(powered.message.clone(), powered).stored())
    }

    fn check_not_frozen(&self, guest: &Guest) -> Result<(), ApiError> {
        if self.is_frozen(&guest.full_key()) {
            let message = "it is frozen, because another node has taken it over";
            let remedy = VmProblemKind::Frozen.remedy(&self.history.qualified_name(guest));
            return Err(ApiError::new(ErrorCode::Refused, message).hint(remedy));
        }
        Ok(())
    }

    fn no_answer_error(&self, guest: &Guest, limit: Duration) -> ApiError {
        let engine = guest.engine;
        let given = HumanDuration(limit);
        let name = self.history.qualified_name(guest);
        ApiError::new(ErrorCode::Failed, format!("{engine} has not answered within {given}")).hint(
            format!("the action may still complete: `peerage guest show {name}` shows the state"),
        )
    }

    async fn send_order(
        &self,
        local_guests: &LocalGuests,
        order: PowerOrder,
    ) -> Result<PowerOutcome, ApiError> {
        let source = order.source;
        match self.send(local_guests, &GuestOperation::Power(order)).await? {
            GuestOutcome::Power(outcome) => Ok(outcome),
            _ => Err(engine_error(source, &GuestError::UnexpectedResponse.to_string())),
        }
    }

    /// Sends a power command to the guest's engine. If the agent is denied access, sends it through
    /// the privileged helper.
    async fn send(
        &self,
        local_guests: &LocalGuests,
        operation: &GuestOperation,
    ) -> Result<GuestOutcome, ApiError> {
        let source = operation.source();
        let site =
            local_guests.site(source).ok_or_else(|| engine_error(source, "it is not installed"))?;
        dispatch::perform(&self.helper, site, operation).await.map_err(|error| match error {
            GuestError::NotAllowed(remedy) => {
                let message = format!("this node may not start and stop the guests of {source}");
                ApiError::new(ErrorCode::Refused, message).hint(remedy)
            }
            GuestError::HelperOutdated => ApiError::new(ErrorCode::Refused, error.to_string()),
            _ => engine_error(source, &error.to_string()),
        })
    }

    /// Waits up to `limit` until `is_wanted` holds, and returns the snapshot.
    async fn wait_for(
        &self,
        limit: Duration,
        is_wanted: impl FnMut(&LocalGuests) -> bool,
    ) -> LocalGuests {
        let mut local_guests = self.local_guests.clone();
        let _ = timeout(limit, local_guests.wait_for(is_wanted)).await;
        local_guests.borrow().clone()
    }
}

pub(super) fn cancelled_error() -> ApiError {
    ApiError::new(ErrorCode::Failed, "the task was cancelled, and nothing was done")
}

fn state_hint(name: &str) -> String {
    format!("`peerage guest show {name}` shows the state")
}

fn engine_error(source: Source, why: &str) -> ApiError {
    ApiError::new(ErrorCode::Failed, format!("{source} reports: {why}"))
}

/// The helper refuses too, but the agent may have access to libvirt without it.
fn check_not_migrating(guest: &Guest) -> Result<(), ApiError> {
    if guest.is_migrating() {
        let message = "the VM is being migrated: see `peerage guest migration list`";
        return Err(ApiError::new(ErrorCode::Busy, message));
    }
    Ok(())
}

fn abandoned_error(name: &str, action: Action) -> ApiError {
    let message =
        format!("the task was cancelled, but the {action} of {name} may still take effect");
    ApiError::new(ErrorCode::Failed, message).hint(state_hint(name))
}

fn with_name(error: ApiError, name: &str) -> ApiError {
    ApiError { message: format!("{name}: {error}"), ..error }
}

/// Returns whether the listing of a guest's engine is up to date.
fn is_current(local_guests: &LocalGuests, guest: &Guest) -> bool {
    is_healthy(&local_guests.inventory, guest.source())
}
