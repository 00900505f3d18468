//! The restart of a VM with pending changes, which only a new QEMU process applies.
//!
//! The steps are: store the intent, shut down, start, delete the intent. An agent that ends in
//! between leaves the intent, and the next one finishes it. A stop, a kill or a reset deletes the
//! intent, so the later request wins.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use peerage_access_proto::Privilege;
use peerage_api::{ApiError, ErrorCode, HumanDuration};
use peerage_base::task::spawn;
use peerage_inventory::{Action, DEADLINE, Guest, GuestKey, PowerOrder, State};
use peerage_jobs::{Completion, JobContext, JobSpec};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tracing::warn;

use super::{FileCache, LISTING_UPDATE_TIMEOUT, LocalGuests, Power, PowerRequest};
use crate::boot_id::read_boot_id;

const INTENTS_FILE: &str = "restarts";

/// How long after the timeout of its shutdown the next agent still finishes a restart. Later,
/// nobody expects the VM to start by itself.
const RESUME_WINDOW: Duration = Duration::from_secs(10 * 60);

/// How long the next agent waits for libvirt to list the VM.
const LISTING_TIMEOUT: Duration = Duration::from_secs(60);

const CANCEL_REMEDY: &str = "stop the VM instead, which ends the restart";

/// What a start or a restart needs to know of a managed guest. The service for VMs implements it.
#[async_trait]
pub trait PendingCheck: Send + Sync {
    /// Returns whether a guest has pending changes, or why that is unknown.
    async fn has_pending_changes(&self, guest: &Guest) -> Result<bool, ApiError>;

    /// Fails if another operation, such as a backup, holds the VM's lock, which a start needs.
    async fn check_idle(&self, guest: &Guest) -> Result<(), ApiError>;

    /// Fails unless the firewall of a guest that is about to start is in force.
    async fn prepare_start(&self, guest: &Guest) -> Result<(), ApiError>;
}

/// A restart whose start is outstanding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct RestartIntent {
    guest: GuestKey,
    operation: String,
    by: String,
    /// The process that was asked to shut down.
    pid: Option<u32>,
    boot_id: String,
    /// When the shutdown was requested, on the wall clock.
    begun_ms: u64,
    timeout: Duration,
}

impl RestartIntent {
    /// Returns whether the VM is gone or off, or already runs in a new process.
    fn has_shut_down(&self, listed: &LocalGuests) -> bool {
        let Some(guest) = listed.inventory.guest(&self.guest) else { return true };
        let has_new_pid = guest.pid.zip(self.pid).is_some_and(|(new, old)| new != old);
        guest.state.is_off() || (guest.state == State::Running && has_new_pid)
    }

    /// Returns what remains of the shutdown's timeout, unless the intent has expired.
    fn remaining(&self, boot_id: &str, now_ms: u64) -> Option<Duration> {
        // A clock that was set back cannot extend the timeout.
        let elapsed = Duration::from_millis(now_ms.saturating_sub(self.begun_ms));
        if self.boot_id != boot_id || elapsed > self.timeout + RESUME_WINDOW {
            return None;
        }
        Some(self.timeout.saturating_sub(elapsed))
    }
}

/// The restarts in progress.
pub(super) struct Restarts {
    cache: FileCache,
    check: OnceLock<Box<dyn PendingCheck>>,
    /// Held while the file is read and written.
    file_lock: Mutex<()>,
    /// Signals each change of the file.
    changes: watch::Sender<()>,
}

impl Restarts {
    pub(super) fn new(cache: FileCache) -> Self {
        let changes = watch::Sender::new(());
        Self { cache, check: OnceLock::new(), file_lock: Mutex::new(()), changes }
    }

    /// Keeps a restart of this guest from starting it.
    pub(super) async fn cancel(&self, guest: &GuestKey) {
        self.update(|intents| intents.retain(|intent| intent.guest != *guest)).await;
    }

    /// Stores an intent in place of an earlier one for its guest. Returns whether there was one.
    async fn insert(&self, intent: &RestartIntent) -> bool {
        let mut has_replaced = false;
        self.update(|intents| {
            has_replaced = intents.iter().any(|other| other.guest == intent.guest);
            intents.retain(|other| other.guest != intent.guest);
            intents.push(intent.clone());
        })
        .await;
        has_replaced
    }

    async fn remove(&self, intent: &RestartIntent) {
        self.update(|intents| intents.retain(|other| other != intent)).await;
    }

    async fn list(&self) -> Vec<RestartIntent> {
        let _lock = self.file_lock.lock().await;
        self.cache.read_items(INTENTS_FILE).await
    }

    async fn update(&self, edit: impl FnOnce(&mut Vec<RestartIntent>)) {
        let _lock = self.file_lock.lock().await;
        let before: Vec<RestartIntent> = self.cache.read_items(INTENTS_FILE).await;
        let mut intents = before.clone();
        edit(&mut intents);
        if intents != before {
            self.cache.write_items(INTENTS_FILE, intents).await;
            self.changes.send_replace(());
        }
    }

    /// Waits until another request has deleted or replaced an intent.
    async fn wait_until_cancelled(&self, intent: &RestartIntent) {
        let mut changes = self.changes.subscribe();
        while self.list().await.contains(intent) && changes.changed().await.is_ok() {}
    }
}

impl Power {
    /// Sets what finds the pending changes that a restart applies.
    pub fn set_pending_check(&self, check: Box<dyn PendingCheck>) {
        // There is only one service for VMs, so this is the first call.
        let _ = self.restarts.check.set(check);
    }

    pub(super) async fn prepare_start(&self, guest: &Guest) -> Result<(), ApiError> {
        match self.restarts.check.get() {
            Some(check) => check.prepare_start(guest).await,
            None => Ok(()),
        }
    }

    /// Returns whether a restart of this guest must shut it down, or why that is unknown.
    pub(super) async fn has_pending_changes(&self, guest: &Guest) -> Result<bool, ApiError> {
        match self.restarts.check.get() {
            Some(check) => check.has_pending_changes(guest).await,
            None => Ok(false),
        }
    }

    /// Shuts a VM down and starts it again. Returns a message about the result.
    pub(super) async fn power_cycle(
        &self,
        guest: &Guest,
        request: &PowerRequest,
        job: &JobContext,
    ) -> Result<String, ApiError> {
        if let Some(check) = self.restarts.check.get() {
            check.check_idle(guest).await?;
        }
        let intent = RestartIntent {
            guest: request.guest.clone(),
            operation: request.operation.clone(),
            by: request.by.clone(),
            pid: guest.pid,
            boot_id: read_boot_id(),
            begun_ms: self.history.node.now().wall_ms,
            timeout: request.timeout.unwrap_or(DEADLINE),
        };
        let is_shutting_down = self.restarts.insert(&intent).await;

        job.report("it has pending changes, so it is shut down and started again");
        let result = async {
            // A stop that has arrived before the intent was stored could not delete it.
            if self.has_later_stop(request) {
                return Err(superseded_error());
            }
            let sent = self.send_step(guest, Action::Stop).await;
            // libvirt refuses if the restart that this one replaces has already shut the VM down.
            if !is_shutting_down {
                sent?;
            }
            let accepted = "libvirt has accepted the shutdown";
            self.history.record_power_step(guest, &intent.operation, "accepted", accepted);
            self.start_once_off(guest, &intent, intent.timeout, job).await
        }
        .await;
        self.restarts.remove(&intent).await;
        result
    }

    /// Finishes the restarts that the previous agent has left, each as a task of its own.
    pub async fn resume_restarts(self: Arc<Self>) {
        for intent in self.restarts.list().await {
            spawn(self.clone().resume_restart(intent));
        }
    }

    async fn resume_restart(self: Arc<Self>, intent: RestartIntent) {
        let listed = self
            .wait_for(LISTING_TIMEOUT, |listed| {
                let guest = listed.inventory.guest(&intent.guest);
                guest.is_some_and(|guest| super::is_current(listed, guest))
            })
            .await;
        let Some(guest) = listed.inventory.guest(&intent.guest).cloned() else {
            warn!(
                guest = intent.guest.key,
                "the VM is not listed, so its restart is not continued"
            );
            return self.restarts.remove(&intent).await;
        };
        let now_ms = self.history.node.now().wall_ms;
        let Some(remaining) = intent.remaining(&read_boot_id(), now_ms) else {
            let message = "its restart was interrupted too long ago, and is not continued";
            self.history.record_power_step(&guest, &intent.operation, "failed", message);
            return self.restarts.remove(&intent).await;
        };

        let task = self.new_task(Action::Restart.as_str(), &guest).by(&intent.by);
        let spec = JobSpec::uncancellable(task, Privilege::GuestPower, CANCEL_REMEDY);
        let power = self.clone();
        self.jobs.start(spec, |job| async move {
            job.report("continuing the restart that the previous agent began");
            let result = power.start_once_off(&guest, &intent, remaining, &job).await;
            power.restarts.remove(&intent).await;
            power.record_end(&guest, &intent.operation, result.as_deref());
            Ok::<_, ApiError>(Completion::ok(result?, ()).stored())
        });
    }

    /// Waits up to `limit` for the shutdown, and then starts the VM.
    async fn start_once_off(
        &self,
        guest: &Guest,
        intent: &RestartIntent,
        limit: Duration,
        job: &JobContext,
    ) -> Result<String, ApiError> {
        let name = self.history.qualified_name(guest);
        let shutdown = self.wait_for(limit, |listed| intent.has_shut_down(listed));
        let listed = tokio::select! {
            listed = shutdown => listed,
            () = self.restarts.wait_until_cancelled(intent) => return Err(superseded_error()),
        };
        if !self.restarts.list().await.contains(intent) {
            return Err(superseded_error());
        }
        if !intent.has_shut_down(&listed) {
            return Err(shutdown_timeout_error(&name, intent.timeout));
        }
        let Some(current) = listed.inventory.guest(&intent.guest) else {
            return Err(ApiError::new(ErrorCode::NotFound, "it is no longer on this node"));
        };

        // Someone else may have started it already.
        if current.state.is_off() {
            job.report("it has shut down, and is being started");
            self.send_step(current, Action::Start)
                .await
                .map_err(|error| start_error(&name, &error))?;
        }
        self.wait_for(LISTING_UPDATE_TIMEOUT, |listed| listed.is_running(&intent.guest)).await;
        Ok("it was shut down and started again, which has applied its pending changes".to_owned())
    }

    async fn send_step(&self, guest: &Guest, action: Action) -> Result<(), ApiError> {
        self.check_not_frozen(guest)?;
        super::check_not_migrating(guest)?;
        let order = PowerOrder::new(guest, action, None);
        let limit = order.response_timeout();
        let listed = self.local_guests.borrow().clone();
        match timeout(limit, self.send_order(&listed, order)).await {
            Ok(result) => result.map(drop),
            Err(_) => Err(self.no_answer_error(guest, limit)),
        }
    }
}

fn superseded_error() -> ApiError {
    ApiError::new(ErrorCode::Failed, "a later power action has replaced this restart")
}

fn shutdown_timeout_error(name: &str, limit: Duration) -> ApiError {
    let limit = HumanDuration(limit);
    let message = format!(
        "it has not shut down within {limit}, so its changes are still pending; it was not forced, \
         and stays off if it shuts down later"
    );
    ApiError::new(ErrorCode::Failed, message).hint(format!(
        "allow more time with --timeout, or run `peerage guest kill {name}` and start it again"
    ))
}

fn start_error(name: &str, error: &ApiError) -> ApiError {
    let message = format!("it has shut down, but could not be started again: {error}");
    ApiError::new(ErrorCode::Failed, message)
        .hint(format!("correct that, and run `peerage guest start {name}`"))
}

#[cfg(test)]
mod tests {
    use peerage_inventory::Engine;

    use super::*;

    #[test]
    fn intent_expires_with_the_boot_or_after_the_resume_window() {
        let intent = RestartIntent {
            guest: GuestKey { engine: Engine::Libvirt, key: "vm".to_owned() },
            operation: "1".to_owned(),
            by: "root".to_owned(),
            pid: None,
            boot_id: "first".to_owned(),
            begun_ms: 1_000_000,
            timeout: Duration::from_secs(60),
        };
        let remaining = |boot_id, now_ms| Some(intent.remaining(boot_id, now_ms)?.as_secs());
        assert_eq!(remaining("first", 1_010_000), Some(50));
        assert_eq!(remaining("first", 1_660_000), Some(0));
        assert_eq!(remaining("first", 0), Some(60), "the clock was set back");
        assert_eq!(remaining("first", 1_660_001), None);
        assert_eq!(remaining("second", 1_010_000), None);
    }
}
