//! The periodic sync of each directory's users, by which those who leave lose their access.
//!
//! One node runs the sync and records it. The others step in if the record does not arrive, so a
//! node that is down, cannot reach the directory or has no realms is replaced. In a partition, each
//! side syncs for itself.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_access_proto::{Access, Realm, RealmLink, RealmStatus, RealmUsers, SyncRecord};
use peerage_base::task::spawn;
use peerage_node::replica::Edits;
use peerage_types::id::{NodeId, UserId};
use peerage_types::notice::NoticeTopic;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::error::RealmError;
use super::ldap::DirectorySnapshot;
use super::provider::node_failure;
use super::service::{RealmService, Replication};

/// The longest sleep, so that a step of the clock is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Delay before a node repeats a failed sync, unless the realm's interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// In a larger cluster, the delay grows so that the directory sees no more retries than from this
/// many nodes.
const RETRYING_NODES_MAX: usize = 8;

/// The task that syncs a directory, and the definition with which the task was started.
struct SyncTask {
    realm: Arc<Realm>,
    _handle: AbortOnDropHandle<()>,
}

impl RealmService {
    /// Keeps one task running for each directory, and the notice about realms current.
    pub async fn run_syncs(self) {
        let mut memberships = self.node.watch_membership();
        let mut tasks = BTreeMap::new();
        let mut current_notice = None;
        loop {
            let mut views = memberships
                .borrow_and_update()
                .as_ref()
                .map(|membership| membership.replica.views());
            let access: Arc<Access> = match &mut views {
                Some(views) => views.borrow_and_update().access.clone(),
                None => Arc::default(),
            };
            let realms = access.realms();
            self.retain_states(|name| realms.named(name).is_some());
            self.update_tasks(&mut tasks, &access);

            let notice = realms
                .all()
                .filter(|realm| realms.users(&realm.name).next().is_some())
                .find_map(|realm| self.notice(realm, realms.status(realm)));
            if notice != current_notice {
                current_notice = notice;
                let with_hint = notice.map(|message| (message, "`peerage realm list` shows why"));
                self.node.notices().set_part(NoticeTopic::Consumers, "realms", with_hint);
            }

            tokio::select! {
                Some(()) = async { views.as_mut()?.changed().await.ok() } => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Stops the tasks of changed or removed realms, and starts one for each enabled directory
    /// that has none.
    fn update_tasks(&self, tasks: &mut BTreeMap<String, SyncTask>, access: &Access) {
        let realms = access.realms();
        tasks.retain(|name, task| realms.named(name) == Some(&task.realm));

        for realm in realms.all().filter(|realm| realm.is_in_use() && realm.kind.is_directory()) {
            tasks.entry(realm.name.clone()).or_insert_with(|| {
                let handle = spawn(self.clone().keep_synced(realm.clone()));
                SyncTask { realm: realm.clone(), _handle: AbortOnDropHandle::new(handle) }
            });
        }
    }

    /// Returns the problem of a realm that it is this node's task to report.
    fn notice(&self, realm: &Realm, status: RealmStatus) -> Option<&'static str> {
        let me = self.node.id();
        if realm.is_contested {
            // Every node sees the conflict, so only the online node with the lowest ID reports it.
            let is_first =
                self.node.membership()?.members.alive().first().is_none_or(|other| me < *other);
            if !is_first {
                return None;
            }
            Some("a realm is disabled, because it was changed on both sides of a partition")
        } else if self.has_own_problem(realm, status.failure) {
            Some("a realm cannot be synced, so users who leave its directory keep their access")
        } else if self.has_own_problem(realm, status.success) {
            // The problem of a successful sync is its warning.
            Some("a rule of a realm matches no group in its directory")
        } else {
            None
        }
    }

    /// Whether a realm is in use, and `sync` was run by this node and had a problem.
    fn has_own_problem(&self, realm: &Realm, sync: Option<SyncRecord>) -> bool {
        realm.is_in_use()
            && sync.is_some_and(|sync| sync.node == self.node.id() && sync.problem.is_some())
    }

    /// Syncs a directory whenever a sync is due and no other node runs it first.
    async fn keep_synced(self, realm: Arc<Realm>) {
        let interval = realm.sync_interval().unwrap_or(SLEEP_MAX);
        loop {
            while !self.time_until_sync(&realm, interval).is_zero() {
                sleep(self.time_until_sync(&realm, interval).min(SLEEP_MAX)).await;
            }

            let status_before = self.access().realms().status(&realm);
            let online = self.online_members();
            let retry_delay =
                interval.min(RETRY_DELAY) * (1 + online.len() / RETRYING_NODES_MAX) as u32;
            sleep(status_before.takeover_delay(self.node.id(), online)).await;

            // Another node's sync counts, unless its clock is ahead.
            let status_after = self.access().realms().status(&realm);
            let is_synced_by_other =
                status_after.success != status_before.success && self.sync_age(&realm).is_some();
            let force = false;
            if !is_synced_by_other && let Err(error) = self.sync(&realm, force).await {
                debug!(realm = realm.name, error.message, "the sync failed");
                sleep(retry_delay).await;
            }
        }
    }

    fn sync_age(&self, realm: &Realm) -> Option<Duration> {
        self.access().realms().status(realm).sync_age(realm, self.node.now().wall_ms)
    }

    fn time_until_sync(&self, realm: &Realm, interval: Duration) -> Duration {
        self.sync_age(realm).map_or(Duration::ZERO, |age| interval.saturating_sub(age))
    }

    /// Syncs a directory now, and records the result. With `force`, an empty answer is believed.
    ///
    /// # Errors
    /// No server gave a complete and plausible answer.
    pub async fn sync(&self, realm: &Arc<Realm>, force: bool) -> Result<(), RealmError> {
        let state = self.state(realm);
        let _permit = state.sync.acquire().await;
        let access = self.access();
        let links: BTreeMap<_, _> = access
            .realms()
            .users(&realm.name)
            .filter(|(_, link)| link.is_of(realm))
            .map(|(id, link)| (id, link.clone()))
            .collect();
        let snapshot = self.read_snapshot(realm, &links, force).await;

        let online = self.online_members();
        let committed = self.commit(realm, Replication::Background, move |users| {
            let snapshot = snapshot.unwrap_or_else(|error| DirectorySnapshot {
                failure: Some(error),
                ..DirectorySnapshot::default()
            });
            let mut edits = user_edits(users, &links, &snapshot);
            let record = sync_record(users, &snapshot);

            if let Some(failure) = snapshot.failure {
                if !is_failure_recorded(users, &record, &online) {
                    edits.push(RealmStatus::failure_edit(users.realm, &record));
                }
                return (Err(failure), edits);
            }
            edits.push(RealmStatus::success_edit(users.realm, &record));
            (Ok(()), edits)
        });
        committed.await.map_err(node_failure)?
    }

    async fn read_snapshot(
        &self,
        realm: &Arc<Realm>,
        links: &BTreeMap<UserId, RealmLink>,
        force: bool,
    ) -> Result<DirectorySnapshot, RealmError> {
        let provider = self.provider(realm).await?;
        let links: Vec<_> = links.values().collect();
        provider.read_snapshot(&links, force).await
    }

    /// Returns the other members that are online.
    fn online_members(&self) -> BTreeSet<NodeId> {
        self.node.membership().map(|membership| membership.members.alive()).unwrap_or_default()
    }

    fn access(&self) -> Arc<Access> {
        self.node
            .membership()
            .map(|membership| membership.replica.views().borrow().access.clone())
            .unwrap_or_default()
    }
}

/// Returns the record of a sync. Its problem is the snapshot's failure, or else its warning.
fn sync_record(users: RealmUsers<'_>, snapshot: &DirectorySnapshot) -> SyncRecord {
    let failure = snapshot.failure.as_ref().map(|error| &error.message);
    SyncRecord {
        at_ms: users.stamp.at_ms,
        node: users.stamp.by,
        revision: users.realm.revision(),
        problem: failure.or(snapshot.warning.as_ref()).cloned(),
    }
}

/// Whether the realm's status already covers a failed sync. Of all the nodes that fail in an
/// outage, only one records the failure.
fn is_failure_recorded(
    users: RealmUsers<'_>,
    failure: &SyncRecord,
    online: &BTreeSet<NodeId>,
) -> bool {
    let Some(recorded) = users.access.realms().status(users.realm).failure else { return false };
    let is_repeat = recorded.node == failure.node && recorded.problem == failure.problem;
    recorded.revision == failure.revision && (online.contains(&recorded.node) || is_repeat)
}

/// Applies a snapshot to the users whose links are still as they were when it was begun.
fn user_edits(
    users: RealmUsers<'_>,
    links: &BTreeMap<UserId, RealmLink>,
    snapshot: &DirectorySnapshot,
) -> Edits {
    let mut edits = Vec::new();
    for (id, link) in links {
        if users.access.realms().link(id) == Some(link)
            && let Some(account) = users.access.account(id)
            && let Some(groups) = snapshot.answers.get(&link.subject)
        {
            edits.extend(users.update(account, groups.as_ref(), snapshot.may_be_stale));
        }
    }
    edits
}
