//! Applies the settings to this host and its programs.
//!
//! This is level-triggered reconciliation: it follows the current state of the settings, not
//! individual changes, so anything missed while the agent was down or a disk was full is caught up
//! by the next pass. Failed work is retried, and the last good result stays in place until then.
//! [`Programs::uses`] reports each document's apply status on this host.
//!
//! - `consumers` runs a `consumer` for each `hook`, `template`, `storage`, `section` and `network`.
//! - `mirror` keeps every document as files in a `folder`.
//! - `credentials` hands secrets to systemd units.
//! - `notify` queues events for their targets, to which `delivery` sends them.

mod checkpoint;
mod consumer;
mod consumers;
mod context;
mod credentials;
mod delivery;
mod error;
mod file_group;
mod folder;
mod hook;
mod mirror;
mod network;
mod notify;
pub mod overdue_trials;
mod permissions;
mod queue;
pub mod scheduled_backups;
mod section;
mod snapshot;
mod status;
mod storage;
mod template;

use std::collections::BTreeSet;
use std::future::pending;
use std::path::{Path as File, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::join_all;
use peerage_access::Rights;
use peerage_api::settings::apply_status::{TestTarget, Use};
use peerage_api::storage::{StorageOnNode, StorageState};
use peerage_base::task::spawn;
use peerage_crdt::{Path, Stamp};
use peerage_egress::{DeliveryError, Egress};
use peerage_helper::HelperClient;
use peerage_host::config::MirrorConfig;
use peerage_mesh::Message;
use peerage_monitor_proto::metrics;
use peerage_monitor_proto::resources::StorageUsage;
use peerage_node::node::Node;
use peerage_storage::WriteObstacle;
use tokio::sync::{Notify, mpsc, watch};

use self::checkpoint::CheckpointStore;
pub use self::consumers::ConsumerCounts;
use self::consumers::Consumers;
pub use self::delivery::MetricsSource;
use self::delivery::{TargetSender, with_timeout};
use self::mirror::Mirror;
pub use self::mirror::MirrorCounts;
use self::network::NetworkConsumer;
pub use self::network::{HostUnderlay, NetworkState};
pub use self::notify::NotifyCounts;
use self::notify::{Notifier, NotifierStatus};
use self::status::ConsumerStatus;
pub use self::template::render::{RENDER, find_syntax_error, render_main};

/// Subdirectory of the data directory that records what each hook, template and other consumer of
/// settings last applied.
const CHECKPOINTS_DIR: &str = "consumers";

/// Subdirectory of the data directory for queued notifications.
const OUTBOXES_DIR: &str = "notifications";

/// Locks a mutex, even if a panic has poisoned it.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// All services that apply settings to this host's programs. Cheap to clone; clones share state.
#[derive(Clone)]
pub struct Programs {
    /// The directory in which settings are mirrored as files, or `None` if mirroring is disabled.
    mirror: Option<Mirror>,
    consumers: Consumers,
    /// The socket on which systemd fetches credentials for units, or `None` if it is disabled.
    credentials: Option<PathBuf>,
    helper: HelperClient,
    outboxes: CheckpointStore,
    notifications: watch::Sender<NotifierStatus>,
    /// The sender for notifications and metrics, while the node is in a cluster.
    sender: watch::Sender<Option<TargetSender>>,
}

impl Programs {
    /// Creates the services from the configuration, the helper client and the data directory.
    /// Nothing runs until they are [started](Self::start).
    pub fn new(
        mirror: Option<MirrorConfig>,
        credentials: Option<PathBuf>,
        helper: HelperClient,
        data: &File,
    ) -> Self {
        let mirror = mirror.map(Mirror::new);
        let consumers = Consumers::new(&data.join(CHECKPOINTS_DIR), mirror.clone());
        let outboxes = CheckpointStore::new(data.join(OUTBOXES_DIR));
        let (notifications, sender) = Default::default();
        Self { mirror, consumers, credentials, helper, outboxes, notifications, sender }
    }

    /// Spawns the tasks that apply the settings. `dispatches` receives the messages with which
    /// members coordinate who sends each notification.
    pub fn start(
        &self,
        node: &Arc<Node>,
        rights: &Rights,
        metrics_source: MetricsSource,
        dispatches: mpsc::Receiver<Message>,
    ) {
        if let Some(mirror) = self.mirror.clone() {
            spawn(mirror.keep_in_sync(node.clone(), rights.clone()));
        }
        if let Some(socket) = self.credentials.clone() {
            spawn(credentials::serve_credentials(
                socket,
                node.clone(),
                self.consumers.units.clone(),
            ));
        }
        spawn(self.clone().run_consumers_and_notifier(node.clone(), metrics_source, dispatches));
    }

    /// Runs the hooks, templates and other consumers, and the notifier. Restarts them whenever the
    /// node joins or leaves a cluster.
    async fn run_consumers_and_notifier(
        self,
        node: Arc<Node>,
        metrics_source: MetricsSource,
        mut dispatches: mpsc::Receiver<Message>,
    ) {
        let mut memberships = node.watch_membership();
        let egress = Egress::default();
        let mut events_after = None;
        loop {
            let sender = memberships.borrow_and_update().clone().map(|membership| TargetSender {
                egress: egress.for_cluster(membership.replica.clone()),
                membership,
                helper: self.helper.clone(),
                metrics_paused_until: Arc::default(),
                metrics_source: metrics_source.clone(),
            });
            self.sender.send_replace(sender.clone());
            let following = async {
                if let Some(sender) = sender {
                    let outboxes = self.outboxes.clone();
                    let status = self.notifications.clone();
                    let notifier = Notifier::new(node.clone(), sender.clone(), outboxes, status);
                    let routes = Notify::new();
                    tokio::join!(
                        self.consumers.follow_settings(&node, sender, &routes),
                        notifier.run(events_after, &routes, &mut dispatches),
                    );
                }
                pending().await
            };
            let changed = tokio::select! {
                never = following => never,
                changed = memberships.changed() => changed,
            };
            self.consumers.clear();
            // Skip all events so far, so that the next cluster's notification targets get none from
            // before this node joined it.
            events_after = Some(node.events().latest());
            if changed.is_err() {
                return;
            }
        }
    }

    /// Immediately sends the metrics, or a test notification on behalf of the user `who`, to a
    /// target.
    pub async fn test_target(
        &self,
        target: &Path,
        who: &str,
        at_ms: u64,
    ) -> Result<(), DeliveryError> {
        let sender = self.sender.borrow().clone();
        let sender = sender.ok_or_else(|| "this node is not in a cluster".to_owned())?;
        if target.begins_with(metrics::SECTION) {
            return with_timeout(TestTarget::TIMEOUT, sender.send_metrics(target)).await;
        }
        let message = sender.test_message(target, who, at_ms);
        match sender.deliver_notifications(target, &[message], None).await.failure() {
            Some(why) => Err(why.into()),
            None => Ok(()),
        }
    }

    /// Connects to the server of each notification target that `is_wanted`, and sends nothing. Returns
    /// those that fail, with the reason.
    pub async fn unreachable_targets(
        &self,
        is_wanted: impl Fn(&Path) -> bool,
    ) -> Vec<(Path, String)> {
        let sender = self.sender.borrow().clone();
        let Some(sender) = &sender else { return Vec::new() };
        let paths = Vec::from_iter(
            self.notifications.borrow().uses.keys().filter(|path| is_wanted(path)).cloned(),
        );
        let results = join_all(paths.iter().map(|path| sender.connect_to_target(path))).await;
        let checked = paths.into_iter().zip(results);
        checked.filter_map(|(path, result)| Some((path, result.err()?.why))).collect()
    }

    /// Returns the apply status of a document for each service that uses it. `stamp` identifies the
    /// document's latest change on this node, and `exists` is false if it was removed.
    pub fn uses(&self, path: &Path, stamp: Option<Stamp>, exists: bool) -> Vec<Use> {
        let mut uses = Vec::new();
        let stamp_text = stamp.map(|stamp| stamp.to_string());
        // Omit the mirror entry if the document was removed and its files are gone too.
        if let Some(mirrored) = self.mirror.as_ref().map(|mirror| mirror.status_of(path))
            && (exists || mirrored.stamp.is_some())
        {
            uses.push(Use {
                by: "mirror".to_owned(),
                at: mirrored.file.display().to_string(),
                stamp: mirrored.stamp.map(|stamp| stamp.to_string()),
                why: mirrored.why,
            });
        }

        for (consumer_path, consumer) in self.consumers.for_document(path) {
            let why = match consumer.status_of(path, stamp) {
                ConsumerStatus::Off(Some(why)) if exists => Some(why),
                ConsumerStatus::Off(_) => continue,
                ConsumerStatus::Done(latest) if stamp <= consumer.applied_stamp(path, latest) => {
                    None
                }
                ConsumerStatus::Done(_) | ConsumerStatus::Pending => Some(Use::QUEUED.to_owned()),
                ConsumerStatus::Running => Some(Use::RUNNING.to_owned()),
                ConsumerStatus::Failed(why) => Some(why.to_string()),
            };
            if exists || why.is_some() {
                let stamp = if why.is_none() { stamp_text.clone() } else { None };
                let tunnel = self.network(|network| network.tunnel_destination(path)).flatten();
                let tunnel = tunnel.filter(|_| consumer_path.as_str() == "network");
                uses.push(Use {
                    by: consumer_path.to_string(),
                    at: tunnel.map_or_else(|| consumer.destination(), str::to_owned),
                    stamp,
                    why,
                });
            }
        }

        if let Some(at) = self.network(|network| network.warning_of(path)).flatten() {
            uses.push(Use { by: Use::WARNING.to_owned(), at, stamp: stamp_text, why: None });
        }
        uses.extend(self.notifications.borrow().uses.get(path).cloned());
        uses.extend(self.consumers.units.unit_statuses(path, stamp));
        uses
    }

    /// Returns the names of the devices that the network settings create or use on this host.
    pub fn network_devices(&self) -> BTreeSet<String> {
        self.network(NetworkConsumer::devices).unwrap_or_default()
    }

    /// Returns the state of a network document that applies to this node, given its `stamp`.
    pub fn network_state(&self, path: &Path, stamp: Option<Stamp>) -> NetworkState {
        match self.network(|network| network.status_of(path, stamp)) {
            Some(ConsumerStatus::Done(_)) => NetworkState::Active,
            Some(ConsumerStatus::Failed(why)) => NetworkState::Failed(why.to_string()),
            _ => NetworkState::Pending,
        }
    }

    /// Returns the state of one of this node's port forwards.
    pub fn forward_state(&self, forward: &peerage_network::PortForward) -> NetworkState {
        self.network(|network| network.forward_state(forward)).unwrap_or(NetworkState::Pending)
    }

    fn network<T>(&self, read: impl FnOnce(&NetworkConsumer) -> T) -> Option<T> {
        self.consumers.get(network::NETWORK)?.as_network().map(read)
    }

    /// Measures those of the storages at `paths` whose usage is not current.
    pub async fn refresh_storage_usage(&self, paths: &[String]) {
        let mut outdated = Vec::new();
        for consumer in paths.iter().filter_map(|path| self.consumers.get(path)) {
            if let Some(age) = consumer.usage_age()
                && age > storage::LISTED_USAGE_AGE_MAX
            {
                outdated.push((age, consumer));
            }
        }
        outdated.sort_by_key(|(age, _)| *age);
        let oldest = outdated.iter().rev().take(storage::LISTING_PROBES_MAX);
        let probes = Vec::from_iter(oldest.map(|(_, consumer)| consumer.run_early()));
        // A slower probe goes on, and the next listing has its result.
        let _ = tokio::time::timeout(storage::LISTING_WAIT, join_all(probes)).await;
    }

    /// Like [`storage_status`](Self::storage_status), but the state also says if it cannot be written.
    pub fn storage_report(&self, path: &str, node: String) -> StorageOnNode {
        let mut status = self.storage_status(path, node);
        let usage = self.consumers.get(path).and_then(|consumer| consumer.usage());
        match usage.and_then(|usage| usage.write_obstacle()) {
            _ if status.state != StorageState::Active => {}
            Some(WriteObstacle::Full) => {
                status.state = StorageState::Full;
                let remedy = "it is full: free some space, or extend it";
                status.reason.get_or_insert_with(|| remedy.to_owned());
            }
            Some(WriteObstacle::ReadOnly) => status.state = StorageState::ReadOnly,
            None => {}
        }
        status
    }

    /// Returns the state of the storage at `path` on this node, whose name is `node`. One that is full or
    /// read-only is active, since its guests still start and its files can be read.
    pub fn storage_status(&self, path: &str, node: String) -> StorageOnNode {
        let mut status = StorageOnNode::new(node, StorageState::Pending, None);
        let Some(consumer) = self.consumers.get(path) else { return status };
        if let ConsumerStatus::Failed(why) = consumer.status() {
            status.state = StorageState::Failed;
            status.reason = Some(why.to_string());
        } else if let Some(usage) = consumer.usage() {
            status.state = StorageState::Active;
            status.total = usage.total;
            status.used = usage.used;
            status.reason = consumer.limitation();
        }
        status
    }

    /// Returns the IDs of the storages that apply to this node, once the settings have been read.
    pub fn storage_ids(&self) -> Option<BTreeSet<String>> {
        let storages = self.consumers.storages()?.into_iter();
        Some(storages.map(|(path, _)| storage::storage_id(&path)).collect())
    }

    /// Probes the storages and networks again.
    pub fn observe_again(&self) {
        for consumer in self.consumers.all() {
            consumer.observe_again();
        }
    }

    /// Returns the paths of the storages and networks whose state is not known yet.
    pub fn pending_paths(&self) -> Vec<String> {
        match &self.consumers.all()[..] {
            // The settings have not been read yet.
            [] => vec![storage::SWEEP.to_owned()],
            consumers => consumers.iter().flat_map(|consumer| consumer.pending_paths()).collect(),
        }
    }

    /// Returns the paths of the storages and networks that have failed.
    pub fn failed_host_paths(&self) -> Vec<String> {
        let sections = [storage::STORAGES, peerage_network::SECTION];
        let failed = self.consumers.all().into_iter().flat_map(|consumer| consumer.failed_paths());
        failed.filter(|path| sections.iter().any(|section| path.starts_with(section))).collect()
    }

    /// Returns the usage of the storages that are active on this node.
    pub fn storage_usage(&self) -> Vec<StorageUsage> {
        self.consumers.storage_usage()
    }

    /// Returns the document counts of the mirror directory, or `None` if it is disabled.
    pub fn mirror_counts(&self) -> Option<MirrorCounts> {
        self.mirror.as_ref().map(Mirror::counts)
    }

    /// Returns this node's notification counts.
    pub fn notify_counts(&self) -> NotifyCounts {
        self.notifications.borrow().counts
    }

    /// Returns this node's consumer counts by status.
    pub fn consumer_counts(&self) -> ConsumerCounts {
        self.consumers.counts()
    }
}
