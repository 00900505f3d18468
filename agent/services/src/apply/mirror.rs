//! The mirror: a local directory that holds every document as files, for programs that do not use
//! the API.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use peerage_crdt::{Path, Replica, Stamp};
use peerage_host::config::MirrorConfig;
use peerage_model::access::{Grant, Grantee, OwnRole, Policy};
use peerage_node::membership::Membership;
use peerage_node::node::Node;
use peerage_node::replica::Views;
use peerage_types::id::{GrantId, NodeId};
use peerage_types::notice::{NoticeKind, State};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout, timeout_at};

use super::due::{BATCH_MAX, Due, LOOK_AGAIN, read};
use super::folder::Folder;
use super::readers::Readers;
use super::sheet::Sheet;
use crate::access::Rights;

/// Time for which changes are coalesced, so that a file watcher sees a burst as one change.
const GATHER: Duration = Duration::from_millis(10);

/// Time after which a notice reports that the disk does not respond.
const SLOW: Duration = Duration::from_secs(30);

/// Maximum time that callers wait for the files to be updated.
const REACH_MAX: Duration = Duration::from_secs(10);

/// The mirror's status for one document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Shown {
    /// The path of its files, without the format extension.
    pub(super) file: PathBuf,
    /// The stamp of the mirrored version, or `None` if there are no files.
    pub(super) stamp: Option<Stamp>,
    /// The reason why the files are out of date.
    pub(super) why: Option<String>,
}

/// The number of mirrored documents in each status.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Documents whose files are up to date.
    pub current: usize,
    /// Documents whose files could not be updated.
    pub failed: usize,
}

/// The mirror. Cheap to clone; clones share it.
#[derive(Debug, Clone)]
pub(super) struct Mirror {
    place: Arc<MirrorConfig>,
    /// The directory, once claimed. The lock is held during disk I/O, and only on blocking threads.
    folder: Arc<Mutex<Option<Folder>>>,
    standing: Arc<Mutex<Standing>>,
    /// Signalled after each pass that updates the files.
    rounds: watch::Sender<()>,
}

/// The status of all mirrored files.
#[derive(Debug, Default)]
struct Standing {
    shown: BTreeMap<Path, Stamp>,
    /// The error for each document whose files are out of date.
    failed: BTreeMap<Path, Arc<str>>,
    /// The error that prevented the removal of deleted documents' files.
    unswept: Option<Arc<str>>,
}

impl Standing {
    fn take(&mut self, path: Path, outcome: Outcome) {
        match outcome {
            Ok(stamp) => {
                self.failed.remove(&path);
                match stamp {
                    Some(stamp) => drop(self.shown.insert(path, stamp)),
                    None => drop(self.shown.remove(&path)),
                }
            }
            Err(why) => drop(self.failed.insert(path, why)),
        }
    }
}

/// The result of updating a document's files: their stamp, or the error.
type Outcome = Result<Option<Stamp>, Arc<str>>;

impl Mirror {
    /// Creates a mirror. It writes nothing until it is [run](Self::keep).
    pub(super) fn new(place: MirrorConfig) -> Self {
        let (rounds, _) = watch::channel(());
        Self { place: Arc::new(place), folder: Arc::default(), standing: Arc::default(), rounds }
    }

    /// Returns the status of one document.
    pub(super) fn shown(&self, path: &Path) -> Shown {
        let standing = self.standing();
        let (stamp, why) = (standing.shown.get(path), standing.failed.get(path));
        Shown {
            file: self.place.folder.join(path.as_str()),
            stamp: stamp.copied(),
            why: why.map(|why| why.to_string()),
        }
    }

    /// Waits until the files have reached at least these stamps; `None` means that the document is
    /// removed. The wait has a timeout, and skips files that cannot be written.
    pub(super) async fn reach(&self, wanted: &BTreeMap<Path, Option<Stamp>>) {
        let mut rounds = self.rounds.subscribe();
        let is_reached = || {
            let standing = self.standing();
            wanted.iter().all(|(path, stamp)| {
                let shown = standing.shown.get(path);
                standing.failed.contains_key(path)
                    || stamp.as_ref().map_or(shown.is_none(), |stamp| shown >= Some(stamp))
            })
        };
        let reaching = async { while !is_reached() && rounds.changed().await.is_ok() {} };
        let _ = timeout(REACH_MAX, reaching).await;
    }

    /// Counts the mirrored documents by status.
    pub(super) fn counts(&self) -> Counts {
        let standing = self.standing();
        let is_current = |path: &&Path| !standing.failed.contains_key(*path);
        let current = standing.shown.keys().filter(is_current).count();
        Counts { current, failed: standing.failed.len() }
    }

    /// Keeps the directory in sync with the settings. A node that leaves its cluster keeps the last
    /// files until it joins another, because its programs may need them.
    pub(super) async fn keep(self, node: Arc<Node>, rights: Rights) {
        let mut memberships = node.memberships();
        loop {
            let membership = memberships.borrow_and_update().clone();
            let following = async {
                if let Some(membership) = &membership {
                    self.follow(&node, &rights, membership).await;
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
    async fn follow(&self, node: &Node, rights: &Rights, membership: &Membership) {
        let (feed, mut views) = (node.changes(), membership.replica.views());
        let Ok(mut changes) = feed.follow(Some(&feed.latest()), true) else { return };
        let mut look_again = interval(LOOK_AGAIN);
        look_again.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seen = policy(rights, membership);
        let mut due = Due { all: true, ..Due::default() };
        loop {
            let catching_up = self.catch_up(std::mem::take(&mut due), rights, membership);
            tokio::pin!(catching_up);
            let done = match timeout(SLOW, &mut catching_up).await {
                Ok(done) => done,
                Err(_) => {
                    let message = "settings cannot be written for local programs: a disk does not answer";
                    let hint = "check the disks of the directories that `mirror` and `data_dir` name";
                    node.notices().set(NoticeKind::Mirror, Some(State::new(message, hint)));
                    catching_up.await
                }
            };
            let Some(is_lost) = done else { return };
            self.rounds.send_replace(());
            node.notices().set(NoticeKind::Mirror, self.trouble());
            due.all = is_lost;
            if !is_lost {
                tokio::select! {
                    next = changes.next.recv() => match next {
                        Some(next) => due.take(next),
                        None => return,
                    },
                    changed = views.changed() => if changed.is_err() { return },
                    _ = look_again.tick() => {
                        let standing = self.standing();
                        due.all |= standing.unswept.is_some();
                        due.paths.extend(standing.failed.keys().cloned());
                    }
                }
            }
            let until = Instant::now() + GATHER;
            while let Ok(Some(next)) = timeout_at(until, changes.next.recv()).await {
                due.take(next);
            }
            let now = policy(rights, membership);
            due.all |= changes_files(&now, &seen);
            seen = now;
        }
    }

    /// Writes the files of the changed documents. Returns whether everything must be rewritten
    /// because the directory was removed, or `None` if the replica has stopped.
    async fn catch_up(&self, due: Due, rights: &Rights, membership: &Membership) -> Option<bool> {
        let Due { all, mut paths } = due;
        let mut known = None;
        if all {
            let stored = |replica: &Replica| {
                replica.documents("").map(|(path, _)| path.clone()).collect::<BTreeSet<_>>()
            };
            paths = read(membership, stored).await?;
            known = Some(paths.clone());
        }
        let (paths, secrets, mut is_new) = (Vec::from_iter(paths), self.place.secrets, false);
        for (nth, batch) in paths.chunks(BATCH_MAX).enumerate() {
            let (batch, roster) = (batch.to_vec(), membership.roster());
            let look = move |replica: &Replica| {
                let look = |path: &Path| (path.clone(), Sheet::of(replica, path, &roster, secrets));
                batch.iter().map(look).collect::<Vec<_>>()
            };
            let (look, policy) = (read(membership, look).await?, policy(rights, membership));
            let paths: Vec<Path> = look.iter().map(|(path, _)| path.clone()).collect();
            let put = move |folder: &mut Folder| {
                let put = |(path, sheet): (Path, Result<Option<Sheet>, String>)| {
                    let outcome = put(folder, &path, sheet, Readers::of(&policy, &path));
                    (path, outcome.map_err(Arc::from))
                };
                Ok(look.into_iter().map(put).collect::<Vec<(Path, Outcome)>>())
            };
            let outcomes = match self.with_folder(put).await {
                Ok((outcomes, was_made)) => {
                    // A directory created at the start of a full pass will be complete.
                    is_new |= was_made && (nth > 0 || !all);
                    outcomes
                }
                Err(why) => paths.into_iter().map(|path| (path, Err(why.clone()))).collect(),
            };
            let mut standing = self.standing();
            outcomes.into_iter().for_each(|(path, outcome)| standing.take(path, outcome));
        }
        if paths.is_empty() && !all {
            // Nothing has checked yet whether the directory still exists.
            is_new |= self.with_folder(|_| Ok(())).await.map_or(true, |((), was_made)| was_made);
        }
        if let Some(known) = known {
            {
                let mut standing = self.standing();
                standing.shown.retain(|path, _| known.contains(path));
                standing.failed.retain(|path, _| known.contains(path));
            }
            // Sweep after writing, so that a directory that must stay restricted is never briefly
            // listable.
            let swept = self.with_folder(move |folder| folder.sweep(&known)).await;
            is_new |= matches!(swept, Ok((_, true)));
            self.standing().unswept = swept.err();
        }
        Some(is_new)
    }

    /// Runs `work` on the directory on a blocking thread. Also returns whether the directory had to
    /// be claimed first.
    async fn with_folder<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Folder) -> io::Result<T> + Send + 'static,
    ) -> Result<(T, bool), Arc<str>> {
        let (place, folder) = (self.place.clone(), self.folder.clone());
        let done = spawn_blocking(move || {
            let mut folder = folder.lock().unwrap_or_else(PoisonError::into_inner);
            let is_new = !folder.as_ref().is_some_and(Folder::is_there);
            let claimed = match folder.take().filter(Folder::is_there) {
                Some(claimed) => claimed,
                None => Folder::claim(&place.folder, place.secrets)?,
            };
            Ok((work(folder.insert(claimed))?, is_new))
        });
        match done.await {
            Ok(done) => done.map_err(|error: io::Error| error.to_string().into()),
            Err(_) => Err("the agent is stopping".into()),
        }
    }

    /// Returns the notice state if anything has failed. It names no document, because its readers
    /// may not have access to all of them.
    fn trouble(&self) -> Option<State> {
        let standing = self.standing();
        let why = standing.failed.values().next().or(standing.unswept.as_ref())?;
        let message = match standing.failed.len() {
            0 => format!(
                "the settings mirror directory is out of date: {why}"
            ),
            1 => format!("the files of 1 document are out of date: {why}"),
            count => format!("the files of {count} documents are out of date: {why}"),
        };
        let hint = "programs on this node keep the last good version, and the agent tries again; `peerage \
             settings status PATH` shows the status of one document";
        Some(State::new(message, hint))
    }

    fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Updates the files of a document. Access is revoked first, so that it takes effect even if the
/// rest fails.
fn put(
    folder: &mut Folder,
    path: &Path,
    sheet: Result<Option<Sheet>, String>,
    readers: Readers,
) -> Result<Option<Stamp>, String> {
    if !matches!(sheet, Ok(None)) {
        folder.close(path, readers).map_err(|error| error.to_string())?;
    }
    let sheet = sheet?;
    folder.put(path, sheet.as_ref(), readers).map_err(|error| error.to_string())?;
    Ok(sheet.map(|sheet| sheet.stamp))
}

/// Returns this cluster's access policy, even while the node is leaving.
fn policy(rights: &Rights, membership: &Membership) -> Policy {
    let Views { roster, access, .. } = membership.replica.views().borrow().clone();
    Policy { roster, access, ..rights.policy() }
}

/// Returns whether files may change without a document change: node names or the permissions of
/// local users have changed.
fn changes_files(now: &Policy, before: &Policy) -> bool {
    let has_new_roster = !Arc::ptr_eq(&now.roster, &before.roster);
    // After a full resync all views are new, and documents may have disappeared without a change.
    (has_new_roster && !Arc::ptr_eq(&now.access, &before.access))
        || now.host != before.host
        || deciding(now) != deciding(before)
        || (has_new_roster && names(now) != names(before))
}

/// Returns the parts of the policy that determine local users' permissions.
fn deciding(policy: &Policy) -> (Vec<Option<GrantId>>, Vec<Grantee>, Vec<&OwnRole>) {
    let access = &policy.access;
    let is_local = |grant: &&Grant| matches!(grant.to, Grantee::Local(..));
    let holding = access.grants().filter(is_local).filter(|grant| grant.holds_at(policy.now_ms));
    let defaults = access.defaults_of(policy.me).map(|grant| grant.to);
    (holding.map(|grant| grant.id).collect(), defaults.collect(), access.own_roles().collect())
}

fn names(policy: &Policy) -> Vec<(NodeId, &str)> {
    policy.roster.all().map(|member| (member.id, member.name.as_str())).collect()
}
