//! A consumer applies part of the settings to the host, in a task of its own.
//!
//! A change makes it *due*. It then waits for a quiet period (`Pending`), applies the settings
//! (`Running`), and ends as `Done`, `Off` or `Failed`. A failure is retried with backoff. Some kinds
//! also run periodically, or when the host drifts from the settings.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_crdt::{Path, Stamp};
use peerage_helper_proto::{CommandError, HostConfigKind};
use peerage_monitor_proto::metrics;
use peerage_monitor_proto::tasks::TaskRecord;
use peerage_node::command_output::mask_secrets;
use peerage_node::tasks::RunningTask;
use peerage_settings::deserialize_document;
use peerage_storage::Usage;
use peerage_types::backoff::Backoff;
use rand::RngExt;
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::info;

use super::context::ApplyContext;
use super::error::ApplyError;
use super::file_group::{FileGroup, RenderPermit};
use super::hook::Hook;
use super::network::{NETWORK, NetworkConsumer};
use super::queue::DirtyPaths;
use super::section;
use super::snapshot::Fields;
use super::status::{ConsumerDescription, ConsumerStatus};
use super::storage::{self, PROBE_INTERVAL, STORAGES, SWEEP, StorageConsumer};
use super::template::Template;
use crate::lock;

pub(super) const HOOKS: &str = "hooks/";
pub(super) const TEMPLATES: &str = "templates/";

const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_secs(5), Duration::from_secs(300));

/// The kinds of task that apply settings to the host.
#[derive(Debug)]
enum ConsumerKind {
    Hook(Hook),
    Template(Template),
    Section(HostConfigKind),
    Storage(StorageConsumer),
    Network(Box<NetworkConsumer>),
    /// Unmounts storages that were removed.
    Sweep,
    /// Sends this node's metrics to a server.
    Metrics(metrics::Schedule),
}

impl ConsumerKind {
    fn from_document(path: &Path, fields: &Fields) -> Result<Self, Arc<str>> {
        if let Some(kind) =
            HostConfigKind::ALL.into_iter().find(|kind| section::consumer_path(*kind) == *path)
        {
            Ok(Self::Section(kind))
        } else if path.as_str() == SWEEP {
            Ok(Self::Sweep)
        } else if path.begins_with(STORAGES) {
            Ok(Self::Storage(StorageConsumer::new(fields)))
        } else if path.as_str() == NETWORK {
            Ok(Self::Network(Box::default()))
        } else if path.begins_with(metrics::SECTION) {
            deserialize_document(path.as_str(), fields.clone())
                .map(Self::Metrics)
                .map_err(|problem| problem.message.into())
        } else if path.begins_with(HOOKS) {
            Deserialize::deserialize(Value::from_iter(fields.clone()))
                .map(Hook::new)
                .map(Self::Hook)
                .map_err(invalid_document_error)
        } else {
            Deserialize::deserialize(Value::from_iter(fields.clone()))
                .map(Template::new)
                .map(Self::Template)
                .map_err(invalid_document_error)
        }
    }

    /// Returns the group whose files are installed together, and registers a template's secrets.
    /// Every other kind gets a group of its own.
    fn join_file_group(&self, context: &ApplyContext) -> Arc<FileGroup> {
        let Self::Template(template) = self else { return Arc::default() };
        let group = context.file_groups.for_command(template.program());
        if template.has_secrets() {
            group.has_secrets.store(true, Relaxed);
            context.secret_commands.add(template.commands());
        }
        group
    }

    /// Returns the interval at which the consumer runs even without a change.
    fn repeat_interval(&self) -> Option<Duration> {
        match self {
            Self::Storage(_) => Some(PROBE_INTERVAL),
            Self::Metrics(schedule) => Some(Duration::from_secs(schedule.interval)),
            _ => None,
        }
    }

    /// Waits until the host may no longer match the settings, though they have not changed.
    async fn wait_for_drift(&self, context: &ApplyContext) {
        match self {
            Self::Storage(storage) => storage.wait_for_drift(context).await,
            Self::Network(network) => network.wait_for_drift(context).await,
            _ => std::future::pending().await,
        }
    }

    async fn apply_once(
        &self,
        consumer_path: &Path,
        permit: RenderPermit,
        context: &ApplyContext,
    ) -> Result<ConsumerStatus, CommandError> {
        let result = match self {
            Self::Hook(hook) => {
                hook.run_for_changed_paths(consumer_path, context).await.map(ConsumerStatus::Done)
            }
            Self::Template(template) => {
                return template
                    .render_and_install(consumer_path, permit, context)
                    .await
                    .map(ConsumerStatus::Done);
            }
            Self::Section(kind) => section::apply_section(*kind, consumer_path, context).await,
            Self::Storage(storage) => storage.activate(consumer_path, context).await,
            Self::Network(network) => network.apply(context).await,
            Self::Sweep => storage::unmount_removed_storages(context).await,
            Self::Metrics(_) => {
                context.sender.send_metrics(consumer_path).await.map_err(ApplyError::Delivery)?;
                Ok(ConsumerStatus::Done(None))
            }
        };
        Ok(result?)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DebounceConfig {
    /// Time without changes that must pass before a run.
    quiet_period: Duration,
    /// Maximum delay of a run while changes continue.
    max_delay: Duration,
    /// Maximum random extra delay, which spreads the runs of different nodes.
    splay: Duration,
}

/// A hook, template, section, storage or metrics target on this node, with its status.
#[derive(Debug)]
pub(super) struct Consumer {
    path: Path,
    pub(super) description: ConsumerDescription,
    kind: Result<ConsumerKind, Arc<str>>,
    debounce: DebounceConfig,
    /// Whether anything has changed since the last run.
    due: AtomicBool,
    wakeup: Notify,
    /// Starts a periodic run early, unless the consumer has failed.
    early_run: Notify,
    /// When the last run has ended.
    last_run: watch::Sender<Instant>,
    status: Mutex<ConsumerStatus>,
}

impl Consumer {
    /// Creates the consumer that a document describes. If the consumer that it replaces had failed,
    /// it keeps that status until its own first run. A storage does not, because a mount can take long.
    pub(super) fn new(
        path: Path,
        description: ConsumerDescription,
        previous_status: Option<ConsumerStatus>,
    ) -> Self {
        let fields = &description.fields;
        let kind = match &description.rejection {
            Some(why) => Err(why.as_str().into()),
            None => ConsumerKind::from_document(&path, fields),
        };
        // Debounce the kinds that run commands, so that a burst of changes causes one run.
        let debounces = matches!(
            kind,
            Ok(ConsumerKind::Hook(_) | ConsumerKind::Template(_) | ConsumerKind::Section(_))
        );

        let default_quiet_period = if debounces { Duration::from_secs(1) } else { Duration::ZERO };
        let quiet_period = duration_field(fields, "wait").unwrap_or(default_quiet_period);
        let max_delay = duration_field(fields, "wait-max").unwrap_or(Duration::from_secs(10));
        let debounce = DebounceConfig {
            quiet_period,
            max_delay: max_delay.max(quiet_period),
            splay: duration_field(fields, "splay").unwrap_or_default(),
        };

        let status = match (&kind, previous_status) {
            (Err(why), _) => ConsumerStatus::Failed(Arc::clone(why)),
            (Ok(ConsumerKind::Storage(_)), _) => ConsumerStatus::Pending,
            (Ok(_), Some(ConsumerStatus::Failed(why))) => ConsumerStatus::Failed(why),
            (Ok(_), _) => ConsumerStatus::Pending,
        };
        let due = AtomicBool::new(true);
        Self {
            path,
            description,
            kind,
            debounce,
            due,
            wakeup: Notify::new(),
            early_run: Notify::new(),
            last_run: watch::Sender::new(Instant::now()),
            status: Mutex::new(status),
        }
    }

    pub(super) fn on_change(&self, changed: &DirtyPaths) {
        let is_affected = changed.paths.iter().any(|path| self.watches(path));
        // Retry a failed consumer whenever its own document is touched. An approval, for example,
        // changes no field but can resolve the failure, or give a template more secrets.
        let should_retry = changed.paths.contains(&self.path)
            && (matches!(self.status(), ConsumerStatus::Failed(_))
                || matches!(self.kind, Ok(ConsumerKind::Template(_))));
        if !is_affected && !should_retry && !changed.all {
            return;
        }
        self.due.store(true, Relaxed);
        let mut status = lock(&self.status);
        if is_affected && matches!(&*status, ConsumerStatus::Done(_)) {
            *status = ConsumerStatus::Pending;
        }
        self.wakeup.notify_one();
    }

    /// Makes a storage or the network observe the host again. It is pending until it has.
    pub(super) fn observe_again(&self) {
        if !matches!(self.kind, Ok(ConsumerKind::Storage(_) | ConsumerKind::Network(_))) {
            return;
        }
        self.due.store(true, Relaxed);
        let mut status = lock(&self.status);
        if matches!(&*status, ConsumerStatus::Done(_)) {
            *status = ConsumerStatus::Pending;
        }
        self.wakeup.notify_one();
    }

    /// Returns the age of a storage's usage, if it works and reports one.
    pub(super) fn usage_age(&self) -> Option<Duration> {
        self.usage()?.used?;
        matches!(self.status(), ConsumerStatus::Done(_)).then(|| self.last_run.borrow().elapsed())
    }

    /// Waits for the end of a run, which it starts unless one is in progress.
    pub(super) async fn run_early(&self) {
        let mut runs = self.last_run.subscribe();
        self.early_run.notify_waiters();
        // The sender lives as long as `self`.
        let _ = runs.changed().await;
    }

    /// Returns the paths of its storage or networks that have not been seen to work or to fail yet.
    pub(super) fn pending_paths(&self) -> Vec<String> {
        match (&self.kind, self.status()) {
            (
                Ok(ConsumerKind::Storage(_) | ConsumerKind::Network(_)),
                ConsumerStatus::Pending | ConsumerStatus::Running,
            ) => vec![self.path.to_string()],
            (Ok(ConsumerKind::Network(network)), _) => network.pending_paths(),
            _ => Vec::new(),
        }
    }

    pub(super) fn watches(&self, path: &Path) -> bool {
        match &self.kind {
            Ok(ConsumerKind::Hook(hook)) => hook.watches(path),
            Ok(ConsumerKind::Template(template)) => template.watches(path),
            Ok(ConsumerKind::Section(kind)) => section::section_contains(*kind, path),
            Ok(ConsumerKind::Sweep) => path.begins_with(STORAGES),
            Ok(ConsumerKind::Network(_)) => path.begins_with(peerage_network::SECTION),
            Ok(ConsumerKind::Storage(_) | ConsumerKind::Metrics(_)) | Err(_) => false,
        }
    }

    /// Returns the consumer's destination: a command, file, directory or server.
    pub(super) fn destination(&self) -> String {
        match &self.kind {
            Ok(ConsumerKind::Hook(hook)) => hook.destination().to_owned(),
            Ok(ConsumerKind::Template(template)) => template.destination(),
            Ok(ConsumerKind::Section(_) | ConsumerKind::Sweep | ConsumerKind::Network(_)) => {
                "this host".to_owned()
            }
            Ok(ConsumerKind::Storage(_)) => {
                let mut sources = ["path", "vgname", "target", "datastore", "pool"]
                    .map(|name| self.text_field(name))
                    .into_iter();
                sources.find(|source| !source.is_empty()).unwrap_or_else(|| "this host".to_owned())
            }
            Ok(ConsumerKind::Metrics(_)) => self.text_field("server"),
            Err(_) => String::new(),
        }
    }

    fn text_field(&self, name: &str) -> String {
        self.description.fields.get(name).and_then(Value::as_str).unwrap_or_default().to_owned()
    }

    /// Returns the stamp of the latest applied change to the document at `path`. `latest` is the
    /// stamp of the latest change that the consumer's last run covered.
    pub(super) fn applied_stamp(&self, path: &Path, latest: Option<Stamp>) -> Option<Stamp> {
        if *path == self.path { self.description.stamp.or(latest) } else { latest }
    }

    pub(super) fn status(&self) -> ConsumerStatus {
        lock(&self.status).clone()
    }

    /// Returns the status of the document at `path`, whose latest change is `stamp`.
    pub(super) fn status_of(&self, path: &Path, stamp: Option<Stamp>) -> ConsumerStatus {
        match &self.kind {
            Ok(ConsumerKind::Network(network)) => network.status_of(path, stamp),
            _ => self.status(),
        }
    }

    /// Returns the paths under which `settings status` shows its failures.
    pub(super) fn failed_paths(&self) -> Vec<String> {
        match (&self.kind, self.status()) {
            (Ok(ConsumerKind::Network(network)), _) => network.failed_paths(),
            (_, ConsumerStatus::Failed(_)) => vec![self.path.to_string()],
            _ => Vec::new(),
        }
    }

    pub(super) fn as_network(&self) -> Option<&NetworkConsumer> {
        if let Ok(ConsumerKind::Network(network)) = &self.kind { Some(network) } else { None }
    }

    /// Returns the usage of a storage that has been active.
    pub(super) fn usage(&self) -> Option<Usage> {
        if let Ok(ConsumerKind::Storage(storage)) = &self.kind { storage.usage() } else { None }
    }

    /// Returns what an active storage cannot do.
    pub(super) fn limitation(&self) -> Option<String> {
        if let Ok(ConsumerKind::Storage(storage)) = &self.kind {
            storage.limitation()
        } else {
            None
        }
    }

    pub(super) fn is_shared_storage(&self) -> bool {
        matches!(&self.kind, Ok(ConsumerKind::Storage(storage)) if storage.is_shared)
    }

    /// Applies changes in a loop until the task is aborted.
    pub(super) async fn run_apply_loop(&self, context: &ApplyContext) {
        let Ok(kind) = &self.kind else { return };
        let group = kind.join_file_group(context);
        let mut failures = 0;
        let mut is_woken_by_group = false;
        let mut last_error = None;
        loop {
            let period = match kind.repeat_interval() {
                Some(interval) if !matches!(self.status(), ConsumerStatus::Off(_)) => interval,
                _ => Duration::MAX,
            };
            // `is_due` is false for a run that only the period, a drift or `run_early` has caused.
            let is_due = tokio::select! {
                biased;
                waited = timeout(period, self.wait_until_due()) => waited.is_ok(),
                () = kind.wait_for_drift(context) => false,
                () = self.early_run.notified() => false,
            };

            // The permit comes before the quiet period, so that the group waits for this file.
            let permit = group.clone().acquire().await;
            let is_retry = failures > 0 || is_woken_by_group;
            // Templates that woke each other in turn would retry without backoff.
            if !is_woken_by_group {
                group.retry.notify_waiters();
            }
            is_woken_by_group = false;
            if is_due {
                // A retry has waited already, and must not delay the other files of its group.
                if !is_retry {
                    self.wait_for_quiet_period().await;
                }
                self.due.store(false, Relaxed);
                self.set_status(ConsumerStatus::Running, context);
            }

            let is_listed = is_due && failures == 0;
            let task = self.begin_task(kind, is_listed, context);
            let result = kind.apply_once(&self.path, permit, context).await;
            // It is created now, so that a wakeup during the masking is not lost.
            let group_retry = group.retry.notified();
            let result = mask_secrets(&context.membership, result).await;

            // Retries and periodic checks are only recorded if their result differs.
            let error = result.as_ref().err().map(ToString::to_string);
            let has_applied_change = is_due && error.is_none();
            let is_news = has_applied_change || error != last_error;
            match (&last_error, &error) {
                // The error is left out, because it can quote a command's output.
                (None, Some(_)) => info!(path = %self.path, "applying the settings has failed"),
                (Some(_), None) => info!(path = %self.path, "the settings no longer fail to apply"),
                _ => {}
            }
            last_error = error;
            match task {
                Some(task) if is_news && !matches!(result, Ok(ConsumerStatus::Off(_))) => {
                    task.end_with(&result)
                }
                Some(task) => task.discard(),
                None => {}
            }

            match result {
                Ok(status) => {
                    failures = 0;
                    let is_due_again =
                        self.due.load(Relaxed) && !matches!(status, ConsumerStatus::Off(_));
                    let status = if is_due_again { ConsumerStatus::Pending } else { status };
                    self.set_status(status, context);
                    self.last_run.send_replace(Instant::now());
                }
                Err(why) => {
                    self.due.store(true, Relaxed);
                    self.set_status(ConsumerStatus::Failed(why.to_string().into()), context);
                    self.last_run.send_replace(Instant::now());
                    // Retry before the backoff ends if the settings change, since that could fix
                    // the failure.
                    tokio::select! {
                        () = self.wakeup.notified() => failures = 0,
                        () = kind.wait_for_drift(context) => {}
                        () = group_retry => is_woken_by_group = true,
                        () = sleep(RETRY_BACKOFF.wait(failures).min(period)) => failures += 1,
                    }
                }
            }
        }
    }

    /// Begins the task for a consumer that changes the host. A hook records its own runs. Unless
    /// `is_listed`, the task is only recorded when it ends.
    fn begin_task(
        &self,
        kind: &ConsumerKind,
        is_listed: bool,
        context: &ApplyContext,
    ) -> Option<RunningTask> {
        let action = match kind {
            ConsumerKind::Storage(_) => "storage.mount",
            ConsumerKind::Network(_) => "network.apply",
            _ => return None,
        };
        let task = TaskRecord::new(action, self.path.as_str(), format!("settings/{}", self.path));
        Some(if is_listed { context.tasks.begin(task) } else { context.tasks.begin_unlisted(task) })
    }

    async fn wait_until_due(&self) {
        while !self.due.load(Relaxed) {
            self.wakeup.notified().await;
        }
    }

    /// Waits until no change has arrived for the quiet period. Then adds a random delay.
    async fn wait_for_quiet_period(&self) {
        let deadline = Instant::now() + self.debounce.max_delay;
        while Instant::now() < deadline {
            let quiet_until = deadline.min(Instant::now() + self.debounce.quiet_period);
            if timeout_at(quiet_until, self.wakeup.notified()).await.is_err() {
                break;
            }
        }
        let share: f64 = rand::rng().random();
        sleep(self.debounce.splay.mul_f64(share)).await;
    }

    /// Updates the status. A failed or disabled consumer keeps that status while it runs.
    fn set_status(&self, new: ConsumerStatus, context: &ApplyContext) {
        let mut status = lock(&self.status);
        let keeps_status = matches!(
            (&*status, &new),
            (ConsumerStatus::Failed(_) | ConsumerStatus::Off(_), ConsumerStatus::Running)
        );
        if !keeps_status && *status != new {
            *status = new;
            context.changed.notify_one();
        }
    }
}

fn duration_field(fields: &Fields, name: &str) -> Option<Duration> {
    fields.get(name)?.as_u64().map(Duration::from_secs)
}

fn invalid_document_error(error: serde_json::Error) -> Arc<str> {
    format!("its document is invalid: {error}").into()
}
