//! The mirror: a local directory that holds every document as files, for programs that do not use
//! the API.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_access::Rights;
use peerage_access_proto::{CustomRole, Grantee, Policy};
use peerage_base::task::spawn_blocking;
use peerage_crdt::{Path, Stamp};
use peerage_host::config::MirrorConfig;
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_types::id::{GrantId, NodeId};
use peerage_types::notice::{NoticeText, NoticeTopic};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use super::error::DocumentError;
use super::folder::MirrorDir;
use super::permissions::Readers;
use super::queue::{BATCH_MAX, DirtyPaths, RETRY_INTERVAL, query_replica};
use super::snapshot::DocumentSnapshot;
use crate::lock;

/// Time for which changes are coalesced, so that a file watcher sees a burst as one change.
const BATCH_DELAY: Duration = Duration::from_millis(10);

/// Time after which a stalled disk write raises a notice that the disk does not respond.
const SLOW_DISK_THRESHOLD: Duration = Duration::from_secs(30);

/// Maximum time that callers wait for the files to be updated.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The mirror's status for one document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct MirroredDocument {
    /// The path of the document's files, without the format extension.
    pub(super) file: PathBuf,
    /// The stamp of the mirrored version, or `None` if there are no files.
    pub(super) stamp: Option<Stamp>,
    /// The reason why the files are out of date.
    pub(super) why: Option<String>,
}

/// The number of mirrored documents in each status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MirrorCounts {
    /// Documents whose files are up to date.
    pub current: usize,
    /// Documents whose files could not be updated.
    pub failed: usize,
}

/// The service that mirrors settings into a local directory. Cheap to clone; clones share state.
#[derive(Debug, Clone)]
pub(super) struct Mirror {
    config: Arc<MirrorConfig>,
    /// The mirror directory, once it has been opened. The lock is held during disk I/O, and only on
    /// blocking threads.
    folder: Arc<Mutex<Option<MirrorDir>>>,
    status: Arc<Mutex<MirrorStatus>>,
    /// Signalled after each pass that updates the files.
    rounds: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct MirrorStatus {
    stamps: BTreeMap<Path, Stamp>,
    /// The error for each document whose files are out of date.
    failed: BTreeMap<Path, Arc<str>>,
    /// The error that prevented the removal of deleted documents' files.
    cleanup_error: Option<Arc<str>>,
}

impl MirrorStatus {
    /// Whether each document's files have failed, have reached its stamp, or are gone if it has none.
    fn has_reached(&self, min_stamps: &BTreeMap<Path, Option<Stamp>>) -> bool {
        min_stamps.iter().all(|(path, stamp)| {
            let mirrored = self.stamps.get(path);
            self.failed.contains_key(path)
                || match stamp {
                    Some(stamp) => mirrored >= Some(stamp),
                    None => mirrored.is_none(),
                }
        })
    }

    fn record_outcome(&mut self, path: Path, outcome: MirrorResult) {
        match outcome {
            Ok(stamp) => {
                self.failed.remove(&path);
                match stamp {
                    Some(stamp) => drop(self.stamps.insert(path, stamp)),
                    None => drop(self.stamps.remove(&path)),
                }
            }
            Err(why) => drop(self.failed.insert(path, why)),
        }
    }
}

/// The result of updating a document's files: their stamp, or the error.
type MirrorResult = Result<Option<Stamp>, Arc<str>>;

impl Mirror {
    /// Creates a mirror. It writes nothing until [`Self::keep_in_sync`] runs.
    pub(super) fn new(config: MirrorConfig) -> Self {
        let (rounds, _) = watch::channel(());
        Self { config: Arc::new(config), folder: Arc::default(), status: Arc::default(), rounds }
    }

    pub(super) fn status_of(&self, path: &Path) -> MirroredDocument {
        let status = lock(&self.status);
        let stamp = status.stamps.get(path);
        let why = status.failed.get(path);
        MirroredDocument {
            file: self.config.folder.join(path.as_str()),
            stamp: stamp.copied(),
            why: why.map(|why| why.to_string()),
        }
    }

    /// Waits until each document's files are at least as new as its stamp in `min_stamps`, or are
    /// removed if that is `None`. The wait has a timeout, and skips files that cannot be written.
    pub(super) async fn wait_for_files(&self, min_stamps: &BTreeMap<Path, Option<Stamp>>) {
        let mut rounds = self.rounds.subscribe();

        let waiting = async {
            while !lock(&self.status).has_reached(min_stamps) && rounds.changed().await.is_ok() {}
        };
        let _ = timeout(WAIT_TIMEOUT, waiting).await;
    }

    pub(super) fn counts(&self) -> MirrorCounts {
        let status = lock(&self.status);
        let current =
            status.stamps.keys().filter(|path| !status.failed.contains_key(*path)).count();
        MirrorCounts { current, failed: status.failed.len() }
    }

    /// Keeps the directory in sync with the settings. A node that leaves its cluster keeps the last
    /// files until it joins another, because its programs may need them.
    pub(super) async fn keep_in_sync(self, node: Arc<Node>, rights: Rights) {
        let mut memberships = node.watch_membership();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let following = async {
                if let Some(membership) = &membership {
                    self.follow_settings(&node, &rights, membership).await;
                }
                pending::<()>().await;
            };
            tokio::select! {
                () = following => {}
                changed = memberships.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Follows the settings of one cluster until the membership ends.
    async fn follow_settings(&self, node: &Node, rights: &Rights, membership: &Membership) {
        let feed = node.changes();
        let mut views = membership.replica.views();
        let include_future = true;
        let Ok(mut changes) = feed.follow(Some(&feed.latest()), include_future) else { return };
        let mut retry_timer = interval(RETRY_INTERVAL);
        retry_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_policy = current_policy(rights, membership);
        let mut dirty = DirtyPaths { all: true, ..DirtyPaths::default() };
        loop {
            let writing =
                self.write_changed_documents(std::mem::take(&mut dirty), rights, membership);
            let result = report_slow_disk(node, writing).await;
            let Some(needs_rewrite) = result else { return };
            self.rounds.send_replace(());
            node.notices().set(NoticeTopic::Mirror, self.failure_notice());

            dirty.all = needs_rewrite;
            if !needs_rewrite {
                tokio::select! {
                    next = changes.next.recv() => match next {
                        Some(next) => dirty.add_feed_message(next),
                        None => return,
                    },
                    changed = views.changed() => if changed.is_err() { return },
                    _ = retry_timer.tick() => {
                        let status = lock(&self.status);
                        dirty.all |= status.cleanup_error.is_some();
                        dirty.paths.extend(status.failed.keys().cloned());
                    }
                }
            }

            let until = Instant::now() + BATCH_DELAY;
            while let Ok(Some(next)) = timeout_at(until, changes.next.recv()).await {
                dirty.add_feed_message(next);
            }
            let policy = current_policy(rights, membership);
            dirty.all |= invalidates_files(&policy, &last_policy);
            last_policy = policy;
        }
    }

    /// Writes the files of the changed documents. Returns whether everything must be rewritten
    /// because the directory was removed, or `None` if the replica has stopped.
    async fn write_changed_documents(
        &self,
        dirty: DirtyPaths,
        rights: &Rights,
        membership: &Membership,
    ) -> Option<bool> {
        let DirtyPaths { all, mut paths } = dirty;
        let mut existing = None;
        if all {
            paths = query_replica(membership, |replica| {
                replica.documents("").map(|(path, _)| path.clone()).collect::<BTreeSet<_>>()
            })
            .await?;
            existing = Some(paths.clone());
        }
        let paths = Vec::from_iter(paths);
        let secrets = self.config.secrets;
        let mut needs_rewrite = false;

        for (nth, batch) in paths.chunks(BATCH_MAX).enumerate() {
            let batch_paths = batch.to_vec();
            let roster = membership.roster();
            let snapshots = query_replica(membership, move |replica| {
                Vec::from_iter(batch_paths.iter().map(|path| {
                    (path.clone(), DocumentSnapshot::from_replica(replica, path, &roster, secrets))
                }))
            })
            .await?;

            let policy = current_policy(rights, membership);
            let written = self.with_folder(move |folder| {
                let mut outcomes = Vec::new();
                for (path, snapshot) in snapshots {
                    let readers = Readers::for_document(&policy, &path);
                    let outcome = update_document(folder, &path, snapshot, readers);
                    outcomes.push((path, outcome));
                }
                Ok(outcomes)
            });
            let outcomes = match written.await {
                Ok((outcomes, was_created)) => {
                    // A recreated directory needs a full rewrite, unless it was created for the
                    // first batch of a pass that writes everything anyway.
                    let begins_full_pass = all && nth == 0;
                    needs_rewrite |= was_created && !begins_full_pass;
                    outcomes
                }
                Err(why) => batch.iter().map(|path| (path.clone(), Err(why.clone()))).collect(),
            };
            let mut status = lock(&self.status);
            for (path, outcome) in outcomes {
                status.record_outcome(path, outcome);
            }
        }

        if paths.is_empty() && !all {
            // No file was written in this pass, so check separately that the directory still
            // exists.
            let checked = self.with_folder(|_| Ok(())).await;
            let is_intact = checked.is_ok_and(|((), was_created)| !was_created);
            needs_rewrite |= !is_intact;
        }
        if let Some(existing) = existing {
            {
                let mut status = lock(&self.status);
                status.stamps.retain(|path, _| existing.contains(path));
                status.failed.retain(|path, _| existing.contains(path));
            }
            // Remove stale files only after writing, so that a directory that must stay restricted
            // is never briefly listable.
            let cleanup =
                self.with_folder(move |folder| folder.remove_stale_files(&existing)).await;
            needs_rewrite |= cleanup.as_ref().is_ok_and(|((), was_created)| *was_created);
            lock(&self.status).cleanup_error = cleanup.err();
        }
        Some(needs_rewrite)
    }

    /// Runs `work` on the mirror directory on a blocking thread. Also returns whether the directory
    /// first had to be created or reopened.
    async fn with_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut MirrorDir) -> io::Result<T> + Send + 'static,
    ) -> Result<(T, bool), Arc<str>> {
        let config = self.config.clone();
        let folder = self.folder.clone();
        let result = spawn_blocking(move || {
            let mut folder = lock(&folder);
            let was_created = !folder.as_ref().is_some_and(MirrorDir::exists);
            let claimed = match folder.take().filter(MirrorDir::exists) {
                Some(claimed) => claimed,
                None => MirrorDir::claim(&config.folder, config.secrets)?,
            };
            Ok((work(folder.insert(claimed))?, was_created))
        });
        match result.await {
            Ok(result) => result.map_err(|error: io::Error| error.to_string().into()),
            Err(_) => Err("the agent is stopping".into()),
        }
    }

    /// Returns a notice if any file could not be updated. The notice names no document, because its
    /// readers might not be allowed to see all of them.
    fn failure_notice(&self) -> Option<NoticeText> {
        let status = lock(&self.status);
        let why = status.failed.values().next().or(status.cleanup_error.as_ref())?;
        let message = match status.failed.len() {
            0 => format!("the settings mirror directory is out of date: {why}"),
            1 => format!("the local files of 1 setting are out of date: {why}"),
            count => format!("the local files of {count} settings are out of date: {why}"),
        };
        let hint = "programs on this node keep the last valid settings, and the agent keeps \
             retrying; `peerage settings status PATH` shows the details";
        Some(NoticeText::new(message, hint))
    }
}

/// Awaits `writing`, and raises a notice if it takes longer than [`SLOW_DISK_THRESHOLD`].
async fn report_slow_disk<T>(node: &Node, writing: impl Future<Output = T>) -> T {
    tokio::pin!(writing);
    if let Ok(result) = timeout(SLOW_DISK_THRESHOLD, &mut writing).await {
        return result;
    }
    let message = "the settings cannot be written to files for local programs, because a \
         disk does not respond";
    let hint = "check the disks of the directories that `mirror` and `data_dir` name";
    node.notices().set(NoticeTopic::Mirror, Some(NoticeText::new(message, hint)));
    writing.await
}

/// Updates the files of a document. Access is revoked first, so that it takes effect even if the
/// rest fails.
fn update_document(
    folder: &mut MirrorDir,
    path: &Path,
    snapshot: Result<Option<DocumentSnapshot>, DocumentError>,
    readers: Readers,
) -> MirrorResult {
    if !matches!(snapshot, Ok(None)) {
        folder.restrict_access(path, readers).map_err(|error| error.to_string())?;
    }
    let snapshot = snapshot.map_err(|error| error.to_string())?;
    folder.write_document(path, snapshot.as_ref(), readers).map_err(|error| error.to_string())?;
    Ok(snapshot.map(|snapshot| snapshot.stamp))
}

/// Returns this cluster's access policy, even while the node is leaving.
fn current_policy(rights: &Rights, membership: &Membership) -> Policy {
    let Views { roster, access, .. } = membership.replica.views().borrow().clone();
    Policy { roster, access, ..rights.policy() }
}

/// Returns whether all files must be rewritten even though no document changed, because node names
/// or the permissions of local users have changed.
fn invalidates_files(now: &Policy, before: &Policy) -> bool {
    let has_new_roster = !Arc::ptr_eq(&now.roster, &before.roster);
    // A full resync replaces all views, and can remove documents without emitting a change.
    let is_resync = has_new_roster && !Arc::ptr_eq(&now.access, &before.access);
    is_resync
        || now.host != before.host
        || local_access_inputs(now) != local_access_inputs(before)
        || (has_new_roster && node_names(now) != node_names(before))
}

/// Returns the parts of the policy that determine local users' permissions.
fn local_access_inputs(policy: &Policy) -> (Vec<Option<GrantId>>, Vec<Grantee>, Vec<&CustomRole>) {
    let access = &policy.access;
    let local_grants = access
        .grants()
        .filter(|grant| matches!(grant.to, Grantee::Local(..)))
        .filter(|grant| grant.is_active_at(policy.now_ms));
    let defaults = access.defaults_of(policy.me).map(|grant| grant.to);
    (
        local_grants.map(|grant| grant.id).collect(),
        defaults.collect(),
        access.custom_roles().collect(),
    )
}

fn node_names(policy: &Policy) -> Vec<(NodeId, &str)> {
    policy.roster.all().map(|member| (member.id, member.name.as_str())).collect()
}
