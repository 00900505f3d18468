//! Compares the users of each directory with it at intervals, so that those who leave lose access.
//!
//! One node does that and records it. The others step in if the record does not arrive, so a node
//! that is down, cannot reach the directory or has no realms is replaced. In a partition, each side
//! syncs for itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use peerage_api::doctor::Finding;
use peerage_base::task::spawn;
use peerage_model::access::{Access, Realm, RealmLink, RealmStatus, RealmUsers, SyncRecord};
use peerage_node::replica::Edits;
use peerage_types::id::UserId;
use peerage_types::notice::NoticeKind;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::debug;

use super::ldap::DirectorySnapshot;
use super::provider::node_failure;
use super::service::RealmService;

/// The longest sleep, so that a step of the clock is noticed.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Delay before a node repeats a failed sync, unless the realm's interval is shorter.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// In a larger cluster, the delay grows so that the directory sees no more retries than from this many nodes.
const RETRYING_NODES_MAX: usize = 8;

impl RealmService {
    /// Keeps one task running for each directory, and the notice about realms current.
    pub async fn run_syncs(self) {
        let mut memberships = self.node.watch_membership();
        let mut tasks = BTreeMap::new();
        let mut shown = None;
        loop {
            let mut views = memberships.borrow_and_update().as_ref().map(|it| it.replica.views());
            let access =
                views.as_mut().map(|it| it.borrow_and_update().access.clone()).unwrap_or_default();
            let realms = access.realms();
            self.retain_states(|name| realms.named(name).is_some());
            tasks.retain(|name: &String, (realm, _)| realms.named(name) == Some(&*realm));

            for realm in realms.all().filter(|it| it.is_in_use() && it.kind.is_directory()) {
                let start = || {
                    (
                        realm.clone(),
                        AbortOnDropHandle::new(spawn(self.clone().keep_synced(realm.clone()))),
                    )
                };
                tasks.entry(realm.name.clone()).or_insert_with(start);
            }
            let notice = realms
                .all()
                .filter(|it| realms.users(&it.name).next().is_some())
                .find_map(|it| self.notice(it, realms.status(it)));
            if std::mem::replace(&mut shown, notice) != notice {
                self.node.notices().set_part(
                    NoticeKind::Consumers,
                    "realms",
                    notice.map(|it| (it, "`peerage realm list` shows why")),
                );
            }
            tokio::select! {
                Some(()) = async { views.as_mut()?.changed().await.ok() } => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Returns the problem of a realm that it is this node's task to report.
    fn notice(&self, realm: &Realm, status: RealmStatus) -> Option<&'static str> {
        let me = self.node.id();
        let is_reported = |sync: Option<SyncRecord>| {
            realm.is_in_use() && sync.is_some_and(|it| it.node == me && it.problem.is_some())
        };
        if realm.is_contested {
            let is_first =
                self.node.membership()?.members.alive().first().is_none_or(|other| me < *other);
            is_first.then_some(
                "a realm is disabled, because it was changed on both sides of a partition",
            )
        } else if is_reported(status.failure) {
            Some("a realm cannot be synced, so users who leave its directory keep their access")
        } else {
            is_reported(status.success)
                .then_some("a rule of a realm matches no group in its directory")
        }
    }

    async fn keep_synced(self, realm: Arc<Realm>) {
        let interval = realm.sync_interval().unwrap_or(SLEEP_MAX);
        let status = || self.access().realms().status(&realm);
        let time_left = || {
            interval.saturating_sub(
                status().sync_age(&realm, self.node.now().wall_ms).unwrap_or(interval),
            )
        };
        loop {
            while !time_left().is_zero() {
                sleep(time_left().min(SLEEP_MAX)).await;
            }
            let before = status();
            let online = self.node.membership().map(|it| it.members.alive()).unwrap_or_default();
            let retry_delay =
                interval.min(RETRY_DELAY) * (1 + online.len() / RETRYING_NODES_MAX) as u32;
            sleep(before.takeover_delay(self.node.id(), online)).await;
            // Another node's sync counts, unless its clock is ahead.
            let is_done = status().success != before.success
                && status().sync_age(&realm, self.node.now().wall_ms).is_some();
            if !is_done && let Err(finding) = self.sync(&realm, false).await {
                debug!(realm = realm.name, finding.message, "the sync failed");
                sleep(retry_delay).await;
            }
        }
    }

    /// Syncs a directory now, and records the result. With `force`, an empty answer is believed.
    ///
    /// # Errors
    /// No server gave a complete and plausible answer.
    pub async fn sync(&self, realm: &Arc<Realm>, force: bool) -> Result<(), Finding> {
        let state = self.state(realm);
        let _permit = state.sync.acquire().await;
        let access = self.access();
        let links = access.realms().users(&realm.name).filter(|it| it.1.is_of(realm));
        let links = BTreeMap::from_iter(links.map(|(id, link)| (id, link.clone())));
        let snapshot = async {
            self.provider(realm).await?.read_snapshot(&Vec::from_iter(links.values()), force).await
        }
        .await;
        let online = self.node.membership().map(|it| it.members.alive()).unwrap_or_default();
        let committed = self.commit(realm, false, move |users| {
            let (mut edits, result) = match snapshot {
                Ok(snapshot) => (
                    user_edits(users, &links, &snapshot),
                    snapshot.failure.map_or(Ok(snapshot.warning), Err),
                ),
                Err(finding) => (Vec::new(), Err(finding)),
            };
            let problem =
                result.as_ref().map_or_else(Some, Option::as_ref).map(|it| it.message.clone());
            let record = SyncRecord {
                at_ms: users.stamp.at_ms,
                node: users.stamp.by,
                revision: users.realm.revision(),
                problem,
            };
            // Of all the nodes that fail in an outage, one says so.
            let is_recorded = users.access.realms().status(users.realm).failure.is_some_and(|it| {
                it.revision == record.revision
                    && (online.contains(&it.node)
                        || (it.node, &it.problem) == (record.node, &record.problem))
            });
            match &result {
                Ok(_) => edits.push(RealmStatus::success_edit(users.realm, &record)),
                Err(_) => edits.extend(
                    (!is_recorded).then(|| RealmStatus::failure_edit(users.realm, &record)),
                ),
            }
            (result.map(drop), edits)
        });
        committed.await.map_err(node_failure)?
    }

    fn access(&self) -> Arc<Access> {
        self.node
            .membership()
            .map(|it| it.replica.views().borrow().access.clone())
            .unwrap_or_default()
    }
}

/// Applies a snapshot to the users whose links are still as they were when it was begun.
fn user_edits(
    users: RealmUsers<'_>,
    links: &BTreeMap<UserId, RealmLink>,
    snapshot: &DirectorySnapshot,
) -> Edits {
    let unchanged = links.iter().filter(|(id, link)| users.access.realms().link(id) == Some(link));
    let edits = unchanged.filter_map(|(id, link)| {
        Some(users.update(
            users.access.account(id)?,
            snapshot.answers.get(&link.subject)?.as_ref(),
            snapshot.may_be_stale,
        ))
    });
    edits.flatten().collect()
}
