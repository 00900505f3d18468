//! Supervises this node's consumers: the hooks, templates, storages and metrics targets that apply
//! to it, and the sections that are applied to its host automatically.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path as File;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_cluster::roster::Member;
use peerage_crdt::{Path, Replica};
use peerage_model::hands::Followed;
use peerage_model::settings::for_node;
use peerage_model::{metrics, notify};
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_types::notice::{NoticeKind, State};
use serde_json::Value;
use tokio::sync::{self, Notify};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::consumer::{Consumer, HOOKS, TEMPLATES};
use super::courier::Courier;
use super::credentials::Units;
use super::due::{Due, read};
use super::ground::Ground;
use super::mirror::Mirror;
use super::records::Records;
use super::section;
use super::standing::{Description, Standing};
use super::storage::{self, STORAGES, STORAGES_MAX};

/// Time for which changes are coalesced into one batch.
const GATHER: Duration = Duration::from_millis(10);

/// Interval between full reconciliations, which repair files that were edited manually.
const LOOK_EVERY: Duration = Duration::from_secs(600);

/// Maximum number of consumers per node. Otherwise any user who can write settings could start an
/// unbounded number.
const CONSUMERS_MAX: usize = 256;

/// The sections whose documents describe consumers, in addition to storages.
const DESCRIBING: [&str; 3] = [HOOKS, metrics::SECTION, TEMPLATES];

/// Maximum number of failed consumers named in a message.
const NAMED_MAX: usize = 5;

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
    records: Records,
    mirror: Option<Mirror>,
    /// The systemd units that get credentials from this node.
    pub(super) units: Units,
    running: Arc<Mutex<BTreeMap<Path, Running>>>,
}

/// A consumer and its task, which is aborted when the last clone is dropped.
#[derive(Debug, Clone)]
struct Running {
    consumer: Arc<Consumer>,
    _task: Arc<AbortOnDropHandle<()>>,
}

impl Running {
    fn start(consumer: Consumer, ground: Arc<Ground>) -> Self {
        let consumer = Arc::new(consumer);
        let own = consumer.clone();
        let task = tokio::spawn(async move { own.keep(&ground).await });
        Self { consumer, _task: Arc::new(AbortOnDropHandle::new(task)) }
    }
}

impl Consumers {
    /// Creates an empty set that stores its checkpoints in `folder`.
    pub(super) fn new(folder: &File, mirror: Option<Mirror>) -> Self {
        let records = Records::new(folder.to_owned());
        Self { records, mirror, units: Units::default(), running: Arc::default() }
    }

    /// Returns the consumers that watch the document at `path` or are described by it.
    pub(super) fn of(&self, path: &Path) -> Vec<(Path, Arc<Consumer>)> {
        let running = self.running();
        let concerned =
            running.iter().filter(|(own, running)| *own == path || running.consumer.heeds(path));
        concerned.map(|(own, running)| (own.clone(), running.consumer.clone())).collect()
    }

    /// Counts the consumers by status.
    pub(super) fn counts(&self) -> ConsumerCounts {
        let mut counts =
            ConsumerCounts { failed: self.units.awaited().len(), ..ConsumerCounts::default() };
        for running in self.running().values() {
            *match running.consumer.stands() {
                Standing::Off(_) => continue,
                Standing::Done(_) => &mut counts.current,
                Standing::Due | Standing::AtWork => &mut counts.due,
                Standing::Failed(_) => &mut counts.failed,
            } += 1;
        }
        counts
    }

    /// Stops all consumers.
    pub(super) fn clear(&self) {
        self.running().clear();
    }

    /// Follows the settings of one cluster until the membership ends. Signals `routes` when the
    /// notification routes may have changed.
    pub(super) async fn follow(&self, node: &Node, courier: Courier, routes: &Notify) {
        let membership = courier.membership.clone();
        let (feed, mut views) = (node.changes(), membership.replica.views());
        // This runs on every node, so it reads changes in batches instead of having a task forward
        // them one by one.
        let (mut grown, mut taken) = (feed.grown(), feed.count());
        let ground = Arc::new(Ground {
            membership: membership.clone(),
            hands: courier.hands.clone(),
            courier,
            records: self.records.clone(),
            mirror: self.mirror.clone(),
            rendering: sync::Mutex::new(()),
            changed: Notify::new(),
        });
        let mut look = interval(LOOK_EVERY);
        look.set_missed_tick_behavior(MissedTickBehavior::Delay);
        look.reset();
        let mut seen = views.borrow_and_update().clone();
        let (mut failing, mut units) = (BTreeSet::new(), self.units.changes());
        let mut due = Due { all: true, ..Due::default() };
        loop {
            if due.touches(notify::SECTION) {
                routes.notify_one();
            }
            if DESCRIBING.iter().chain([&STORAGES]).any(|section| due.touches(section))
                && self.renew(&ground).await.is_none()
            {
                return;
            }
            if !due.is_empty() {
                self.running().values().for_each(|running| running.consumer.tell(&due));
            }
            due = Due::default();
            failing = self.tell_failures(node, &failing);
            tokio::select! {
                _ = grown.changed() => {}
                changed = views.changed() => {
                    let now = views.borrow_and_update().clone();
                    due.all = changes_consumers(&now, &seen);
                    seen = now;
                    if changed.is_err() {
                        return;
                    }
                }
                () = ground.changed.notified() => {}
                _ = units.changed() => {}
                _ = look.tick() => due.all = true,
            }
            if due.all || taken < feed.count() {
                sleep(GATHER).await;
                due.catch_up(feed, &mut taken);
            }
        }
    }

    /// Starts newly described consumers, and stops or replaces those whose description is gone or
    /// has changed. Returns `None` if the replica has stopped.
    async fn renew(&self, ground: &Arc<Ground>) -> Option<()> {
        let (roster, me) = (ground.membership.roster(), ground.membership.me);
        let described = move |replica: &Replica| {
            let documents = DESCRIBING.into_iter().flat_map(|below| replica.documents(below));
            let own = documents.filter_map(|(path, document)| {
                // A document that does not match its section's schema may be an older custom
                // document.
                let fields =
                    for_node(path, document, &roster, &me).filter(|own| !own.is_empty())?;
                let description = Description { stamp: document.stamp(), fields, refused: None };
                Some((path.clone(), description))
            });
            let mut own = own.collect();
            refuse(&mut own);
            let storages = storage::described(replica, &roster, &me).take(STORAGES_MAX);
            own.extend(storages.filter(|(_, one)| !one.fields.is_empty()));
            own
        };
        let mut described = read(&ground.membership, described).await?;
        let built_in =
            Followed::ALL.map(section::path_of).into_iter().chain([storage::sweep_path()]);
        described.extend(built_in.map(|path| (path, Description::default())));
        ground.records.retain(described.keys()).await;
        let mut running = self.running();
        let before = std::mem::take(&mut *running);
        for (path, description) in described {
            let one = match before.get(&path) {
                Some(one) if one.consumer.description == description => one.clone(),
                other => {
                    let stood = other.map(|one| one.consumer.stands());
                    Running::start(Consumer::new(path.clone(), description, stood), ground.clone())
                }
            };
            running.insert(path, one);
        }
        Some(())
    }

    /// Updates the notice about failed consumers, and emits an event for those not in `before`.
    /// Returns all failed consumers.
    fn tell_failures(&self, node: &Node, before: &BTreeSet<String>) -> BTreeSet<String> {
        let running = self.running();
        let failing =
            running.iter().filter(|(_, one)| matches!(one.consumer.stands(), Standing::Failed(_)));
        let failing = BTreeSet::from_iter(
            failing.map(|(path, _)| path.to_string()).chain(self.units.awaited()),
        );
        let state = trouble(&failing).map(|(what, hint)| State::new(what, hint));
        node.notices().set(NoticeKind::Consumers, state);
        if let Some((what, hint)) = trouble(&(&failing - before)).filter(|_| !before.is_empty()) {
            node.notices().spreads(NoticeKind::Consumers, format!("{what}; {hint}"));
        }
        failing
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<Path, Running>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the notice message and hint if any consumer has failed.
fn trouble(failing: &BTreeSet<String>) -> Option<(String, String)> {
    let first = failing.first()?;
    let named = Vec::from_iter(failing.iter().take(NAMED_MAX).cloned()).join(", ");
    let more = match failing.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let message = format!("some settings are not applied: {named}{more} failed");
    Some((message, format!("`peerage settings status {first}` shows why; the agent tries again")))
}

/// Marks as refused the consumers that conflict with another or exceed the limit.
fn refuse(described: &mut BTreeMap<Path, Description>) {
    let mut files = BTreeMap::new();
    for (nth, (path, description)) in described.iter_mut().enumerate() {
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
            description.refused = Some(format!("{other} makes the same file"));
        } else if nth >= CONSUMERS_MAX {
            description.refused = Some(format!(
                "a node has at most {CONSUMERS_MAX} hooks, templates and targets of metrics"
            ));
        }
    }
}

/// Returns whether the views changed in a way that requires all consumers to run again, without a
/// document change.
fn changes_consumers(now: &Views, before: &Views) -> bool {
    // After a full resync all views are new, and documents may have disappeared without a change.
    let are_all_new =
        !Arc::ptr_eq(&now.roster, &before.roster) && !Arc::ptr_eq(&now.access, &before.access);
    let (mut now, mut before) = (now.roster.current(), before.roster.current());
    let are_same = now.all(|now| before.next().is_some_and(|before| is_same_in_files(now, before)));
    are_all_new || !are_same || before.next().is_some()
}

/// Compares the member fields that generated files can contain: id, name, addresses and host key.
fn is_same_in_files(now: &Member, before: &Member) -> bool {
    let told = |member: &Member| (member.id, member.name.clone(), member.places(), member.host_key);
    // Rosters share unchanged members.
    ptr::eq(now, before) || told(now) == told(before)
}
