//! Supervises this node's consumers: the hooks, templates, storages and metrics targets that apply
//! to it, and the sections that are applied to its host automatically.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path as File;
use std::ptr;
use std::sync::{Arc, Mutex};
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
use crate::lock;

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
    fn spawn(consumer: Consumer, context: Arc<ApplyContext>) -> Self {
        let consumer = Arc::new(consumer);
        let task_consumer = consumer.clone();
        let task = spawn(async move { task_consumer.run_apply_loop(&context).await });
        Self { consumer, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }
}

impl Consumers {
    /// Creates an empty set that stores its checkpoints in `folder`.
    pub(super) fn new(folder: &File, mirror: Option<Mirror>) -> Self {
        Self {
            checkpoints: CheckpointStore::new(folder.to_owned()),
            named_attributes: CheckpointStore::new(folder.join("files")),
            mirror,
            units: CredentialUnits::default(),
            running: Arc::default(),
        }
    }

    /// Returns the consumers that watch the document at `path` or are defined by it.
    pub(super) fn for_document(&self, path: &Path) -> Vec<(Path, Arc<Consumer>)> {
        let running = lock(&self.running);
        running
            .iter()
            .filter(|(key, running)| *key == path || running.consumer.watches(path))
            .map(|(key, running)| (key.clone(), running.consumer.clone()))
            .collect()
    }

    /// Returns the consumer that the document at `path` defines.
    pub(super) fn get(&self, path: &str) -> Option<Arc<Consumer>> {
        lock(&self.running).get(path).map(|running| running.consumer.clone())
    }

    /// Returns the consumers of storages, or `None` until the settings have been read.
    pub(super) fn storages(&self) -> Option<Vec<(Path, Arc<Consumer>)>> {
        let running = lock(&self.running);
        // Once the settings have been read, at least the built-in consumers exist.
        if running.is_empty() {
            return None;
        }
        let storages = running.iter().filter(|(path, _)| path.begins_with(STORAGES));
        Some(storages.map(|(path, storage)| (path.clone(), storage.consumer.clone())).collect())
    }

    /// Returns all consumers. There are none until the settings have been read.
    pub(super) fn all(&self) -> Vec<Arc<Consumer>> {
        lock(&self.running).values().map(|running| running.consumer.clone()).collect()
    }

    /// Returns the usage of the storages that are active and report a size.
    pub(super) fn storage_usage(&self) -> Vec<StorageUsage> {
        let mut usages = Vec::new();
        for (path, RunningConsumer { consumer, .. }) in lock(&self.running).iter() {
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
        use ConsumerStatus::{Failed, Off};
        let running = lock(&self.running);
        running.values().any(|entry| matches!(entry.consumer.status(), Failed(_) | Off(Some(_))))
    }

    pub(super) fn counts(&self) -> ConsumerCounts {
        let mut counts = ConsumerCounts {
            failed: self.units.awaited_secret_paths().len(),
            ..ConsumerCounts::default()
        };
        for running in lock(&self.running).values() {
            match running.consumer.status() {
                ConsumerStatus::Off(_) => {}
                ConsumerStatus::Done(_) => counts.current += 1,
                ConsumerStatus::Pending | ConsumerStatus::Running => counts.due += 1,
                ConsumerStatus::Failed(_) => counts.failed += 1,
            }
        }
        counts
    }

    /// Stops all consumers.
    pub(super) fn clear(&self) {
        lock(&self.running).clear();
    }

    /// Keeps the consumers in step with one cluster's settings until the membership ends. Signals
    /// `routes` whenever the notification routes might have changed.
    pub(super) async fn follow_settings(&self, node: &Node, sender: TargetSender, routes: &Notify) {
        let membership = sender.membership.clone();
        let feed = node.changes();
        let mut views = membership.replica.views();
        // Poll the feed's counter and read changes in batches. This runs on every node, so it
        // avoids the cost of a task that forwards them one by one.
        let mut feed_count = feed.watch_count();
        let mut feed_position = feed.count();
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

        let mut last_views = views.borrow_and_update().clone();
        let mut failing = BTreeSet::new();
        let mut units = self.units.subscribe();
        let mut dirty = DirtyPaths { all: true, ..DirtyPaths::default() };
        loop {
            if dirty.touches_section(notify::SECTION) {
                routes.notify_one();
            }
            let has_new_definitions = dirty.touches_section(STORAGES)
                || CONSUMER_SECTIONS.iter().any(|section| dirty.touches_section(section));
            if has_new_definitions && self.reconcile_consumers(&context).await.is_none() {
                return;
            }
            if !dirty.is_empty() {
                for running in lock(&self.running).values() {
                    running.consumer.on_change(&dirty);
                }
            }
            dirty = DirtyPaths::default();
            failing = self.report_failures(node, &failing);

            let is_blocked = self.has_blocked_consumer();
            tokio::select! {
                _ = feed_count.changed() => {}
                changed = views.changed() => {
                    let new_views = views.borrow_and_update().clone();
                    dirty.all = invalidates_consumers(&new_views, &last_views);
                    if new_views.revisions.network != last_views.revisions.network
                        && let Some(consumer) = self.get(network::NETWORK)
                    {
                        consumer.on_change(&DirtyPaths { all: true, ..DirtyPaths::default() });
                    }
                    if new_views.revisions.claims != last_views.revisions.claims
                        && let Some(consumer) = self.get(network::NETWORK)
                        && let Some(network) = consumer.as_network()
                    {
                        network.claims_changed.notify_one();
                    }
                    last_views = new_views;
                    if changed.is_err() {
                        return;
                    }
                }
                () = context.changed.notified() => {}
                _ = units.changed() => {}
                _ = reconcile_timer.tick() => dirty.all = true,
                _ = allowlist_timer.tick(), if is_blocked => {
                    let new_times = modification_times(&context.helper);
                    dirty.all = new_times != allowlist_times;
                    allowlist_times = new_times;
                }
            }
            if dirty.all || feed_position < feed.count() {
                sleep(BATCH_DELAY).await;
                dirty.add_changes_since(feed, &mut feed_position);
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
        let mut running = lock(&self.running);
        let before = std::mem::take(&mut *running);
        for (path, description) in definitions {
            let entry = match before.get(&path) {
                Some(old) if old.consumer.description == description => old.clone(),
                old => {
                    let previous_status = old.map(|old| old.consumer.status());
                    let consumer = Consumer::new(path.clone(), description, previous_status);
                    RunningConsumer::spawn(consumer, context.clone())
                }
            };
            running.insert(path, entry);
        }
        Some(())
    }

    /// Updates the notice about failed consumers, and emits an event for those not in `before`.
    /// Returns all failed consumers.
    fn report_failures(&self, node: &Node, before: &BTreeSet<String>) -> BTreeSet<String> {
        let running = lock(&self.running);
        let failing = running.values().flat_map(|entry| entry.consumer.failed_paths());
        let failing = BTreeSet::from_iter(failing.chain(self.units.awaited_secret_paths()));
        let networks = running.values().filter_map(|entry| entry.consumer.as_network());
        let removed_bridge =
            networks.flat_map(|network| network.paths_with_detached_guests()).next();
        let detached_notice = removed_bridge.map(|path| {
            let message = format!(
                "guests have no network, because {path} was removed while they were attached"
            );
            (message, format!("`peerage settings status {path}` shows what to do"))
        });

        // The messages are joined, and the first hint is kept.
        let notices = failure_notice(&failing).into_iter().chain(detached_notice);
        let joined = notices.reduce(|(what, hint), (more, _)| (format!("{what}; {more}"), hint));
        let notice = joined.as_ref().map(|(what, hint)| (what.as_str(), hint.as_str()));
        node.notices().set_part(NoticeTopic::Consumers, "consumers", notice);

        // The first failures are reported by the notice itself.
        if !before.is_empty()
            && let Some((what, hint)) = failure_notice(&(&failing - before))
        {
            node.notices().report_newly_affected(NoticeTopic::Consumers, format!("{what}; {hint}"));
        }
        failing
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
    let mut writer_by_file = BTreeMap::new();
    for (nth, (path, description)) in definitions.iter_mut().enumerate() {
        let mut first_writer = path;
        if path.begins_with(TEMPLATES)
            && let Some(file) = description.fields.get("file").and_then(Value::as_str)
        {
            first_writer = *writer_by_file.entry(file.to_owned()).or_insert(path);
        }
        if first_writer != path {
            let other = first_writer;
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
    let is_resync =
        !Arc::ptr_eq(&now.roster, &before.roster) && !Arc::ptr_eq(&now.access, &before.access);
    let mut old_members = before.roster.current();
    let are_members_unchanged = now
        .roster
        .current()
        .all(|member| old_members.next().is_some_and(|old| has_same_rendered_fields(member, old)));
    is_resync || !are_members_unchanged || old_members.next().is_some()
}

/// Returns whether two versions of a member agree in the fields that generated files can contain:
/// id, name, addresses and host key.
fn has_same_rendered_fields(now: &Member, before: &Member) -> bool {
    // Compare pointers first, because successive rosters share their unchanged members.
    ptr::eq(now, before)
        || (now.id == before.id
            && now.name == before.name
            && now.all_addresses() == before.all_addresses()
            && now.host_key == before.host_key)
}

/// Returns the consumers that documents define for this node.
fn read_definitions(
    replica: &Replica,
    roster: &Roster,
    me: &NodeId,
) -> BTreeMap<Path, ConsumerDescription> {
    let mut definitions = BTreeMap::new();
    for (path, document) in
        CONSUMER_SECTIONS.into_iter().flat_map(|section| replica.documents(section))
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
