//! Keeps signed copies of each node's recent tasks on other nodes, for when it is offline.
//!
//! A node sends its copy to its next three online successors on the ring whenever a task begins or
//! ends, and when those change. An idle node sends nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use peerage_base::atomic_file::Replacement;
use peerage_base::task::{spawn, spawn_blocking};
use peerage_cluster::wire::StreamKind;
use peerage_mesh::{Session, read_frame, write_response};
use peerage_monitor_proto::tasks::{CopyRequest, SignedCopy, TaskEntry, keepers_of};
use peerage_node::membership::Membership;
use peerage_node::membership::join_debounce::JoinDebounce;
use peerage_node::node::Node;
use peerage_swim::liveness::State;
use peerage_types::id::NodeId;
use peerage_types::token_bucket::{RateLimit, TokenBucket};
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How many nodes keep a copy, and how many are asked for it, since the ring may have changed.
const KEEPERS: usize = 3;
const ASKED_KEEPERS: usize = 8;

const ACTIONS_MAX: usize = 60;

/// Maximum number of nodes whose copies one node stores.
const COPIES_MAX: usize = 32;

/// How often a node sends its copy. A burst of tasks is sent at once, a steady stream less often.
const SEND_RATE_LIMIT: RateLimit = RateLimit { per_second: 0.1, burst: 6.0 };
const SEND_DELAY: Duration = Duration::from_millis(250);

/// How long a node waits after its start before it sends a copy without new tasks. The keepers normally
/// have that copy, and connecting to them would slow down a cold start.
const START_DELAY: Duration = Duration::from_secs(3);

/// How often a peer may make this node write a copy.
const KEEP_RATE_LIMIT: RateLimit = RateLimit { per_second: 0.5, burst: 20.0 };

/// Maximum number of requests that are served at once.
const REQUESTS_MAX: usize = 64;

const SEND_TIMEOUT: Duration = Duration::from_secs(5);
const RECALL_TIMEOUT: Duration = Duration::from_millis(500);

/// How often one copy is sent to a keeper that does not take it.
const ATTEMPTS_MAX: u8 = 8;

/// How long the result of a search for a former member's copy is used. A keeper may return meanwhile.
const FORMER_COPY_LIFETIME: Duration = Duration::from_secs(600);

/// When the copy of each former member was recalled, and its tasks.
type FormerCopies = BTreeMap<NodeId, (Instant, Option<Vec<TaskEntry>>)>;

/// For each keeper, the digest of the tasks that were last sent, and the attempts that are left.
type Attempts = BTreeMap<NodeId, ([u8; 32], u8)>;

/// The service. Clones share their state.
#[derive(Clone)]
pub struct TaskCopies {
    node: Arc<Node>,
    folder: PathBuf,
    /// The rate limit of each sender. It is locked while a copy is written.
    senders: Arc<Mutex<BTreeMap<NodeId, TokenBucket>>>,
    attempts: Arc<std::sync::Mutex<Attempts>>,
    former: Arc<std::sync::Mutex<FormerCopies>>,
}

impl TaskCopies {
    /// Starts sending this node's copy, and keeping those of others in `folder`.
    pub fn spawn(node: Arc<Node>, folder: PathBuf, sessions: mpsc::Receiver<Session>) -> Self {
        let copies = Self {
            node,
            folder,
            senders: Arc::default(),
            attempts: Arc::default(),
            former: Arc::default(),
        };
        spawn(copies.clone().serve(sessions));
        spawn(copies.clone().send_on_changes());
        copies
    }

    /// Returns the tasks in the newest copy of a node, or `None` if no online node has one.
    pub async fn recall(&self, owner: NodeId) -> Option<Vec<TaskEntry>> {
        let membership = self.node.membership()?;
        let request = CopyRequest::Recall(owner).encode();
        let keepers =
            Vec::from_iter(keepers_of(owner, &candidates(&membership)).take(ASKED_KEEPERS));
        let asked =
            join_all(keepers.iter().map(|keeper| self.request(*keeper, &request, RECALL_TIMEOUT)));
        let (answers, stored_here) = tokio::join!(asked, self.read(owner));
        let encoded = answers.into_iter().flatten().chain([stored_here]);
        let copies =
            encoded.filter_map(|bytes| SignedCopy::verify(&bytes, &owner, membership.datacenter));
        copies.max_by_key(|copy| copy.version).map(|copy| copy.tasks)
    }

    /// Like [`recall`](Self::recall), for a node that has left or was removed. Its copy no longer
    /// changes, so the result is cached.
    pub async fn recall_former(&self, owner: NodeId) -> Option<Vec<TaskEntry>> {
        if let Some((_, tasks)) = self.former_copies().get(&owner) {
            return tasks.clone();
        }
        let tasks = self.recall(owner).await;
        let mut cached = self.former_copies();
        if cached.len() < COPIES_MAX {
            cached.insert(owner, (Instant::now(), tasks.clone()));
        }
        tasks
    }

    fn former_copies(&self) -> MutexGuard<'_, FormerCopies> {
        let mut cached = self.former.lock().unwrap_or_else(PoisonError::into_inner);
        cached.retain(|_, (recalled, _)| recalled.elapsed() < FORMER_COPY_LIFETIME);
        cached
    }

    /// Sends this node's copy to the keepers that lack it. Returns whether any is left to try again.
    pub async fn send(&self) -> bool {
        let Some(membership) = self.node.membership() else { return false };
        let version = (self.node.boot(), *self.node.tasks().changes().borrow());
        let tasks = self.node.tasks().recent(ACTIONS_MAX).await;
        let mut keepers = keepers(&membership);
        let digest: [u8; 32] =
            Sha256::digest(serde_json::to_vec(&tasks).unwrap_or_default()).into();
        {
            let mut attempts = self.attempts();
            attempts.retain(|keeper, (sent, _)| keepers.contains(keeper) && *sent == digest);
            keepers.retain(|keeper| attempts.get(keeper).is_none_or(|(_, left)| *left > 0));
        }
        if keepers.is_empty() || tasks.is_empty() {
            return false;
        }
        let copy = SignedCopy { version, tasks }.sign(self.node.key(), membership.datacenter);
        let request = CopyRequest::Keep(copy).encode();
        let requests = keepers.iter().map(|keeper| self.request(*keeper, &request, SEND_TIMEOUT));
        let responses = join_all(requests).await;
        let mut attempts = self.attempts();
        for (keeper, response) in keepers.into_iter().zip(responses) {
            let (_, left) = attempts.entry(keeper).or_insert((digest, ATTEMPTS_MAX));
            // A keeper that has taken the copy needs no more attempts.
            *left = if response.is_some() { 0 } else { left.saturating_sub(1) };
        }
        attempts.values().any(|(_, left)| *left > 0)
    }

    fn attempts(&self) -> MutexGuard<'_, Attempts> {
        self.attempts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn send_on_changes(self) {
        let mut memberships = self.node.watch_membership();
        let mut changes = self.node.tasks().changes();
        let mut bucket = TokenBucket::full(SEND_RATE_LIMIT, self.node.now().mono);
        // The count of task changes and the keepers at the last complete send.
        let mut sent = None;
        let changes_at_start = *changes.borrow();
        let _ = timeout(START_DELAY, changes.changed()).await;
        let mut debounce = JoinDebounce::default();
        loop {
            let membership = memberships.borrow_and_update().clone();
            // The keepers change as nodes join.
            if let Some(membership) = &membership {
                debounce.begin_round(&membership.members).await;
            }
            let mut statuses =
                membership.as_ref().map(|membership| membership.members.watch_statuses());
            let due =
                membership.map(|membership| (*changes.borrow_and_update(), keepers(&membership)));
            // After a start, the keepers change with each member that appears. Wait for all of them,
            // unless there are new tasks.
            let is_starting = sent.is_none()
                && *changes.borrow() == changes_at_start
                && statuses.as_ref().is_some_and(|statuses| {
                    statuses.borrow().values().any(|status| status.state == State::Unknown)
                });
            let has_keepers = due.as_ref().is_some_and(|(_, keepers)| !keepers.is_empty());
            if has_keepers && due != sent && !is_starting {
                bucket.refill(SEND_RATE_LIMIT, self.node.now().mono);
                if bucket.take() {
                    let needs_retry = self.send().await;
                    if !needs_retry {
                        sent = due;
                    }
                }
            } else {
                tokio::select! {
                    changed = memberships.changed() => if changed.is_err() { return },
                    _ = changes.changed() => {}
                    Some(()) = async { statuses.as_mut()?.changed().await.ok() } => {}
                }
            }
            sleep(SEND_DELAY).await;
        }
    }

    async fn request(&self, peer: NodeId, request: &[u8], limit: Duration) -> Option<Vec<u8>> {
        let response = self.node.mesh().dial_and_request(peer, StreamKind::Tasks, request);
        Some(timeout(limit, response).await.ok()?.ok()?.into())
    }

    async fn serve(self, mut sessions: mpsc::Receiver<Session>) {
        let mut serving = JoinSet::new();
        while let Some(session) = sessions.recv().await {
            while serving.try_join_next().is_some() {}
            if serving.len() < REQUESTS_MAX {
                serving.spawn(timeout(SEND_TIMEOUT, self.clone().answer(session)));
            } else {
                session.refuse_as_busy();
            }
        }
    }

    /// Serves one request. Returns `None` if it gets no response.
    async fn answer(self, Session { from, mut send, mut recv }: Session) -> Option<()> {
        let request = read_frame(&mut recv, StreamKind::Tasks.frame_bytes_max()).await.ok()??;
        let response = match CopyRequest::decode(&request).ok()? {
            CopyRequest::Keep(bytes) => self.keep(from, bytes).await.map(|()| Vec::new())?,
            CopyRequest::Recall(owner) => self.read(owner).await,
        };
        write_response(&mut send, StreamKind::Tasks, &response).await.ok()
    }

    /// Stores a copy, which only its own node can replace. A disk error is not reported, since the
    /// sender could only repeat the request. Returns `None` if the copy is refused.
    async fn keep(&self, owner: NodeId, bytes: Vec<u8>) -> Option<()> {
        let mut senders = self.senders.lock().await;
        let now = self.node.now().mono;
        let bucket =
            senders.entry(owner).or_insert_with(|| TokenBucket::full(KEEP_RATE_LIMIT, now));
        bucket.refill(KEEP_RATE_LIMIT, now);
        if !bucket.take() {
            return None;
        }
        SignedCopy::verify(&bytes, &owner, self.node.membership()?.datacenter)?;
        let path = self.path_of(owner);
        let saving = spawn_blocking(move || {
            if Replacement::new(&path).write(&bytes).is_ok() {
                remove_oldest(&path);
            }
        });
        saving.await.ok()
    }

    /// Returns the stored copy of a node, or no bytes if there is none.
    async fn read(&self, owner: NodeId) -> Vec<u8> {
        let path = self.path_of(owner);
        let reading =
            spawn_blocking(move || if path.is_file() { fs::read(path).ok() } else { None });
        reading.await.ok().flatten().unwrap_or_default()
    }

    fn path_of(&self, owner: NodeId) -> PathBuf {
        self.folder.join(format!("copy-{owner}"))
    }
}

/// Returns the other online members.
fn candidates(membership: &Membership) -> BTreeSet<NodeId> {
    let mut alive = membership.members.alive();
    alive.remove(&membership.me);
    alive
}

fn keepers(membership: &Membership) -> Vec<NodeId> {
    keepers_of(membership.me, &candidates(membership)).take(KEEPERS).collect()
}

/// Removes the copies beside `path` that were written longest ago, down to [`COPIES_MAX`].
fn remove_oldest(path: &Path) {
    let entries = path.parent().into_iter().flat_map(fs::read_dir).flatten().flatten();
    let copies = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("copy-"));
    let copies = BTreeSet::from_iter(
        copies.filter_map(|entry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()))),
    );
    for (_, old_copy) in copies.iter().rev().skip(COPIES_MAX) {
        let _ = fs::remove_file(old_copy);
    }
}
