//! Supervises this node's consumers: the hooks, templates, storages and metrics targets that apply
//! to it, and the sections that are applied to its host automatically.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path as File;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use peerage_base::task::spawn;
use peerage_cluster::roster::{Member, Roster};
use peerage_crdt::{Path, Replica};
use peerage_helper::HelperClient;
use peerage_helper_proto::HostConfigKind;
use peerage_monitor_proto::resources::StorageUsage;
use peerage_monitor_proto::{metrics, notify};
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_settings::effective_fields_for_node;
use peerage_types::id::NodeId;
use peerage_types::notice::NoticeTopic;
use serde_json::Value;
use tokio::sync::{self, Notify};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::checkpoint::CheckpointStore;
use super::consumer::{Consumer, HOOKS, TEMPLATES};
use super::context::ApplyContext;
use super::credentials::CredentialUnits;
use super::delivery::TargetSender;
use super::file_group::FileGroups;
use super::mirror::Mirror;
use super::queue::{DirtyPaths, query_replica};
use super::status::{ConsumerDescription, ConsumerStatus};
use super::storage::{self, STORAGES, STORAGES_MAX};
use super::{network, section};

/// Time for which changes are coalesced into one batch.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// Interval between full reconciliations, which repair files that were edited manually.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(600);

/// Interval at which the allowlist is checked for changes while a consumer cannot do its work.
const ALLOWLIST_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of hooks, templates and metrics targets per node. Without a limit, any user who
/// can write settings could start any number of tasks.
const CONSUMERS_MAX: usize = 256;

/// The settings sections in which each document defines one consumer: a task that applies settings
/// to the host. Storages are handled separately.
const CONSUMER_SECTIONS: [&str; 3] = [HOOKS, metrics::SECTION, TEMPLATES];

/// Maximum number of failed consumers named in a message.
const NAMED_FAILURES_MAX: usize = 5;

/// The number of consumers in each status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ConsumerCounts {
    /// Consumers that are up to date.
    pub current: usize,
    /// Consumers that are pending or running.
    pub due: usize,
    /// Consumers that have failed.
    pub failed: usize,
}

/// The set of running consumers. Cheap to clone; clones share state.
#[derive(Debug, Clone)]
pub(super) struct Consumers {
    checkpoints: CheckpointStore,
    named_attributes: CheckpointStore,
    mirror: Option<Mirror>,
    /// The systemd units that get credentials from this node.
    pub(super) units: CredentialUnits,
    running: Arc<Mutex<BTreeMap<Path, RunningConsumer>>>,
}

/// A consumer and its task, which is aborted when the last clone is dropped.
#[derive(Debug, Clone)]
struct RunningConsumer {
    consumer: Arc<Consumer>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl RunningConsumer {
    fn spawn_consumer(consumer: Consumer, context: Arc<ApplyContext>) -> Self {
        let consumer = Arc::new(consumer);
        let own = consumer.clone();
        let task = spawn(async move { own.run_apply_loop(&context).await });
        Self { consumer, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }
}

impl Consumers {
    /// Creates an empty set that stores its checkpoints in `folder`.
    pub(super) fn new(folder: &File, mirror: Option<Mirror>) -> Self {
        let records = CheckpointStore::new(folder.to_owned());
        Self {
            checkpoints: records,
            named_attributes: CheckpointStore::new(folder.join("files")),
            mirror,
            units: CredentialUnits::default(),
            running: Arc::default(),
        }
    }

    /// Returns the consumers that watch the document at `path` or are defined by it.
    pub(super) fn for_document(&self, path: &Path) -> Vec<(Path, Arc<Consumer>)> {
        let running = self.lock_running();
        let concerned =
            running.iter().filter(|(own, running)| *own == path || running.consumer.watches(path));
        concerned.map(|(own, running)| (own.clone(), running.consumer.clone())).collect()
    }

    /// Returns the consumer that the document at `path` defines.
    pub(super) fn get(&self, path: &str) -> Option<Arc<Consumer>> {
        self.lock_running().get(path).map(|running| running.consumer.clone())
    }

    /// Returns the consumers of storages, or `None` until the settings have been read.
    pub(super) fn storages(&self) -> Option<Vec<(Path, Arc<Consumer>)>> {
        let running = self.lock_running();
        let storages = running.iter().filter(|(path, _)| path.begins_with(STORAGES));
        // The built-in consumers always exist then.
        (!running.is_empty()).then(|| {
            storages.map(|(path, storage)| (path.clone(), storage.consumer.clone())).collect()
        })
    }

    /// Returns all consumers. There are none until the settings have been read.
    pub(super) fn all(&self) -> Vec<Arc<Consumer>> {
        self.lock_running().values().map(|running| running.consumer.clone()).collect()
    }

    /// Returns the usage of the storages that are active and report a size.
    pub(super) fn storage_usage(&self) -> Vec<StorageUsage> {
        let mut usages = Vec::new();
        for (path, RunningConsumer { consumer, .. }) in self.lock_running().iter() {
            if let Some(usage) = consumer.usage()
                && !matches!(consumer.status(), ConsumerStatus::Failed(_))
                && let Some(id) = path.as_str().strip_prefix(STORAGES)
                && let (Some(used), Some(total)) = (usage.used, usage.total)
            {
                let is_shared = consumer.is_shared_storage();
                usages.push(StorageUsage { id: id.to_owned(), is_shared, used, total });
            }
        }
        usages
    }

    /// Returns whether a consumer might be waiting for root to allow it.
    fn has_blocked_consumer(&self) -> bool {
        let is_blocked =
            |status| matches!(status, ConsumerStatus::Failed(_) | ConsumerStatus::Off(Some(_)));
        self.lock_running().values().any(|running| is_blocked(running.consumer.status()))
    }

    /// Counts the consumers by status.
    pub(super) fn counts(&self) -> ConsumerCounts {
        let mut counts = ConsumerCounts {
            failed: self.units.awaited_secret_paths().len(),
            ..ConsumerCounts::default()
        };
        for running in self.lock_running().values() {
            *match running.consumer.status() {
                ConsumerStatus::Off(_) => continue,
                ConsumerStatus::Done(_) => &mut counts.current,
                ConsumerStatus::Pending | ConsumerStatus::Running => &mut counts.due,
                ConsumerStatus::Failed(_) => &mut counts.failed,
            } += 1;
        }
        counts
    }

    /// Stops all consumers.
    pub(super) fn clear(&self) {
        self.lock_running().clear();
    }

    /// Keeps the consumers in step with one cluster's settings until the membership ends. Signals
    /// `routes` whenever the notification routes might have changed.
    pub(super) async fn follow_settings(&self, node: &Node, sender: TargetSender, routes: &Notify) {
        let membership = sender.membership.clone();
        let feed = node.changes();
        let mut views = membership.replica.views();
        // Poll the feed's counter and read changes in batches. This runs on every node, so it
        // avoids the cost of a task that forwards them one by one.
        let mut grown = feed.watch_count();
        let mut position = feed.count();
        let context = Arc::new(ApplyContext {
            membership: membership.clone(),
            helper: sender.helper.clone(),
            tasks: node.tasks().clone(),
            sender,
            checkpoints: self.checkpoints.clone(),
            named_attributes: self.named_attributes.clone(),
            secret_commands: Default::default(),
            file_groups: FileGroups::default(),
            mirror: self.mirror.clone(),
            rendering: sync::Mutex::new(()),
            changed: Notify::new(),
        });
        let mut reconcile_timer = interval(RECONCILE_INTERVAL);
        reconcile_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        reconcile_timer.reset();
        let mut allowlist_timer = interval(ALLOWLIST_POLL_INTERVAL);
        allowlist_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut allowlist_times = modification_times(&context.helper);
        let mut seen = views.borrow_and_update().clone();
        let mut failing = BTreeSet::new();
        let mut units = self.units.subscribe();
        let mut due = DirtyPaths { all: true, ..DirtyPaths::default() };
        loop {
            if due.touches_section(notify::SECTION) {
                routes.notify_one();
            }
            if CONSUMER_SECTIONS
                .iter()
                .chain([&STORAGES])
                .any(|section| due.touches_section(section))
                && self.reconcile_consumers(&context).await.is_none()
            {
                return;
            }
            if !due.is_empty() {
                self.lock_running().values().for_each(|running| running.consumer.on_change(&due));
            }
            due = DirtyPaths::default();
            failing = self.report_failures(node, &failing);
            let is_blocked = self.has_blocked_consumer();
            tokio::select! {
                _ = grown.changed() => {}
                changed = views.changed() => {
                    let now = views.borrow_and_update().clone();
                    due.all = invalidates_consumers(&now, &seen);
                    seen = now;
                    if changed.is_err() {
                        return;
                    }
                }
                () = context.changed.notified() => {}
                _ = units.changed() => {}
                _ = reconcile_timer.tick() => due.all = true,
                _ = allowlist_timer.tick(), if is_blocked => {
                    let now = modification_times(&context.helper);
                    due.all = now != std::mem::replace(&mut allowlist_times, now.clone());
                }
            }
            if due.all || position < feed.count() {
                sleep(BATCH_DELAY).await;
                due.add_changes_since(feed, &mut position);
            }
        }
    }

    /// Starts the consumers that the settings newly define, and stops or replaces those whose
    /// definition is gone or has changed. Returns `None` if the replica has stopped.
    async fn reconcile_consumers(&self, context: &Arc<ApplyContext>) -> Option<()> {
        let roster = context.membership.roster();
        let me = context.membership.me;
        let mut definitions = query_replica(&context.membership, move |replica| {
            read_definitions(replica, &roster, &me)
        })
        .await?;
        let built_in = HostConfigKind::ALL
            .map(section::consumer_path)
            .into_iter()
            .chain([storage::unmount_task_path(), network::consumer_path()]);
        definitions.extend(built_in.map(|path| (path, ConsumerDescription::default())));
        context.checkpoints.retain(definitions.keys()).await;
        let mut running = self.lock_running();
        let before = std::mem::take(&mut *running);
        for (path, description) in definitions {
            let one = match before.get(&path) {
                Some(one) if one.consumer.description == description => one.clone(),
                other => {
                    let stood = other.map(|one| one.consumer.status());
                    RunningConsumer::spawn_consumer(
                        Consumer::new(path.clone(), description, stood),
                        context.clone(),
                    )
                }
            };
            running.insert(path, one);
        }
        Some(())
    }

    /// Updates the notice about failed consumers, and emits an event for those not in `before`.
    /// Returns all failed consumers.
    fn report_failures(&self, node: &Node, before: &BTreeSet<String>) -> BTreeSet<String> {
        let running = self.lock_running();
        let failing = running.values().flat_map(|one| one.consumer.failed_paths());
        let failing = BTreeSet::from_iter(failing.chain(self.units.awaited_secret_paths()));
        let networks = running.values().filter_map(|one| one.consumer.as_network());
        let detached =
            networks.flat_map(|network| network.paths_with_detached_guests()).next().map(|path| {
                let message = format!(
                    "guests have no network, because {path} was removed while they were attached"
                );
                (message, format!("`peerage settings status {path}` shows what to do"))
            });
        let notices = failure_notice(&failing).into_iter().chain(detached);
        let state = notices.reduce(|(what, hint), (more, _)| (format!("{what}; {more}"), hint));
        let state = state.as_ref().map(|(what, hint)| (what.as_str(), hint.as_str()));
        node.notices().set_part(NoticeTopic::Consumers, "consumers", state);
        if let Some((what, hint)) =
            failure_notice(&(&failing - before)).filter(|_| !before.is_empty())
        {
            node.notices().report_newly_affected(NoticeTopic::Consumers, format!("{what}; {hint}"));
        }
        failing
    }

    fn lock_running(&self) -> MutexGuard<'_, BTreeMap<Path, RunningConsumer>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns when the helper's allowlist and socket last changed.
fn modification_times(helper: &HelperClient) -> Vec<Option<SystemTime>> {
    helper.paths_to_watch().iter().map(|path| path.metadata().ok()?.modified().ok()).collect()
}

/// Returns the notice message and hint if any consumer has failed.
fn failure_notice(failing: &BTreeSet<String>) -> Option<(String, String)> {
    let first = failing.first()?;
    let named = Vec::from_iter(failing.iter().take(NAMED_FAILURES_MAX).cloned()).join(", ");
    let more = match failing.len().saturating_sub(NAMED_FAILURES_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!("some settings are not applied: {named}{more} failed");
    Some((message, format!("`peerage settings status {first}` shows why; the agent tries again")))
}

/// Marks as refused the consumers that conflict with another or exceed the limit.
fn refuse_conflicts(definitions: &mut BTreeMap<Path, ConsumerDescription>) {
    let mut files = BTreeMap::new();
    for (nth, (path, description)) in definitions.iter_mut().enumerate() {
        let file = description.fields.get("file").and_then(Value::as_str).map(str::to_owned);
        let file = file.filter(|_| path.begins_with(TEMPLATES));
        let other = file.and_then(|file| match files.entry(file) {
            Entry::Occupied(other) => Some(Path::clone(other.get())),
            Entry::Vacant(free) => {
                free.insert(path.clone());
                None
            }
        });
        if let Some(other) = other {
            description.rejection = Some(format!("{other} writes the same file"));
        } else if nth >= CONSUMERS_MAX {
            description.rejection = Some(format!(
                "a node can have at most {CONSUMERS_MAX} hooks, templates and metric servers"
            ));
        }
    }
}

/// Returns whether the views changed in a way that requires all consumers to run again, without a
/// document change.
fn invalidates_consumers(now: &Views, before: &Views) -> bool {
    // Detect a full resync, which replaces all views and can remove documents without emitting a
    // change.
    let are_all_new =
        !Arc::ptr_eq(&now.roster, &before.roster) && !Arc::ptr_eq(&now.access, &before.access);
    let mut now = now.roster.current();
    let mut before = before.roster.current();
    let are_same =
        now.all(|now| before.next().is_some_and(|before| has_same_rendered_fields(now, before)));
    are_all_new || !are_same || before.next().is_some()
}

/// Returns whether two versions of a member agree in the fields that generated files can contain:
/// id, name, addresses and host key.
fn has_same_rendered_fields(now: &Member, before: &Member) -> bool {
    let rendered_fields =
        |member: &Member| (member.id, member.name.clone(), member.all_addresses(), member.host_key);
    // Compare pointers first, because successive rosters share their unchanged members.
    ptr::eq(now, before) || rendered_fields(now) == rendered_fields(before)
}

/// Returns the consumers that documents define for this node.
fn read_definitions(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
) -> BTreeMap<Path, ConsumerDescription> {
    let mut definitions = BTreeMap::new();
    for (path, document) in CONSUMER_SECTIONS.into_iter().flat_map(|below| replica.documents(below))
    {
        // Skip a document that does not match its section's schema, because it could be an older
        // custom document.
        if let Some(fields) = effective_fields_for_node(path, document, roster, me)
            && !fields.is_empty()
        {
            let stamp = document.stamp();
            definitions
                .insert(path.clone(), ConsumerDescription { stamp, fields, rejection: None });
        }
    }
    refuse_conflicts(&mut definitions);

    let storages = storage::storages_for_node(replica, roster, me).take(STORAGES_MAX);
    definitions.extend(storages.filter(|(_, storage)| !storage.fields.is_empty()));
    definitions
}
