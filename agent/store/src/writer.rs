//! The task that owns the disk, and the handle through which it is used.
//!
//! It implements group commit: while one commit runs, further commits queue up, and the next one
//! writes them all in order with a single sync. Disk latency therefore limits commit latency, but
//! not throughput.

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use peerage_base::task::spawn_blocking;
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

use super::record::{self, VALUE_BYTES_MAX};
use super::{Disk, Label, RecoveredState, Report, StoreError, Write, backup};
use crate::backup::archive::archive_replica;

/// The metadata name under which [`Store::probe_write`] writes its probe values.
const PROBE_NAME: &str = "tried";

/// Capacity of the request queue. Further callers wait.
const QUEUE_MAX: usize = 1024;

/// Size at which a commit group is closed, in bytes. Remaining commits go into the next group.
pub const GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A cloneable handle to the store. Its [`DiskOwner`] exits and unlocks the data directory after
/// [`Store::close`], or when the last handle is dropped.
#[derive(Debug, Clone)]
pub struct Store {
    jobs: mpsc::Sender<Job>,
    health: watch::Receiver<Health>,
    /// The size on disk, as last reported by the [`DiskOwner`] task.
    size_bytes: Arc<AtomicU64>,
    /// The backup directory, locked while a backup file is created there.
    backups: Arc<Mutex<PathBuf>>,
}

/// The write health of the disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// The error of the last commit; `None` if it succeeded.
    pub failing: Option<StoreError>,
    /// The number of failed commits since startup.
    pub failures: u64,
    /// The size of the largest recently failed commit group, in bytes, capped at
    /// [`VALUE_BYTES_MAX`]. The disk counts as healthy again only after a commit of at least this
    /// size succeeds.
    pub wanted: usize,
}

type StoreReplySender<T> = oneshot::Sender<Result<T, StoreError>>;

#[derive(Debug)]
struct CommitJob {
    writes: Vec<Write>,
    /// Signalled between the append and the sync.
    appended: Option<oneshot::Sender<()>>,
    reply: StoreReplySender<()>,
}

#[derive(Debug)]
enum Job {
    Commit(CommitJob),
    Load(StoreReplySender<RecoveredState>),
    Check(StoreReplySender<Report>),
    Archive(String, StoreReplySender<PathBuf>),
    Copy(StoreReplySender<File>),
    Label(Label, StoreReplySender<()>),
    Rebind(NodeId, StoreReplySender<()>),
    Compact(StoreReplySender<()>),
    Close(oneshot::Sender<()>),
}

impl Store {
    /// Starts a store that runs `disk` on its own thread. Backups go into the directory `backups`.
    ///
    /// # Errors
    /// [`StoreError`] if the thread cannot be spawned.
    pub fn start(disk: impl Disk, backups: PathBuf) -> Result<Self, StoreError> {
        let path = backups.clone();
        let (store, owner) = Self::with_disk(disk, backups);
        thread::Builder::new()
            .name("store".into())
            .spawn(move || owner.run_blocking())
            .map_err(StoreError::at("start a thread for", &path))?;
        Ok(store)
    }

    /// Creates a store and its disk owner, which the caller must run. Backups go into the directory
    /// `backups`.
    pub fn with_disk<D: Disk>(disk: D, backups: PathBuf) -> (Self, DiskOwner<D>) {
        let (jobs, queue) = mpsc::channel(QUEUE_MAX);
        let (health_sender, health) = watch::channel(Health::default());
        let size_bytes = Arc::new(AtomicU64::new(disk.size_bytes()));
        let shared_backups = Arc::new(Mutex::new(backups.clone()));
        let store = Self { jobs, health, size_bytes: size_bytes.clone(), backups: shared_backups };
        (store, DiskOwner { disk, backups, queue, next: None, health: health_sender, size_bytes })
    }

    /// Returns a watch channel of the disk's write health. It closes with the store.
    pub fn health(&self) -> watch::Receiver<Health> {
        self.health.clone()
    }

    /// Durably commits the writes, in a group with other queued commits. They apply atomically, and
    /// after those of every earlier call. If this future is dropped, the writes may still happen.
    ///
    /// # Errors
    /// [`StoreError`], shared by the whole group. After the next start, either all of the group's
    /// writes are present or none.
    pub async fn commit(&self, writes: Vec<Write>) -> Result<(), StoreError> {
        self.commit_and_signal(writes, None).await
    }

    /// Like [`commit`](Self::commit), and signals `appended` when only the sync is left.
    pub async fn commit_and_signal(
        &self,
        writes: Vec<Write>,
        appended: Option<oneshot::Sender<()>>,
    ) -> Result<(), StoreError> {
        if writes.is_empty() {
            return Ok(());
        }
        // Reject an oversized write here, so that it does not fail the rest of its group.
        for write in &writes {
            record::estimate_size(write)?;
        }
        self.submit_job(|reply| Job::Commit(CommitJob { writes, appended, reply })).await
    }

    /// Returns all committed and acknowledged state. Callers recover from this after a failed
    /// commit.
    ///
    /// # Errors
    /// [`StoreError`] if the disk cannot be read.
    pub async fn load(&self) -> Result<RecoveredState, StoreError> {
        self.submit_job(Job::Load).await
    }

    /// Reads the whole file and verifies every checksum, without writing. Blocks commits while it
    /// runs.
    ///
    /// # Errors
    /// [`StoreError`] if the disk cannot be read.
    pub async fn self_check(&self) -> Result<Report, StoreError> {
        self.submit_job(Job::Check).await
    }

    /// Rewrites the journal without its superseded records. Blocks commits while it runs.
    ///
    /// # Errors
    /// [`StoreError`]; committed data is unaffected.
    pub async fn compact(&self) -> Result<(), StoreError> {
        self.submit_job(Job::Compact).await
    }

    /// Probes the disk by writing `bytes` bytes and deleting them again. The result also updates
    /// the health.
    ///
    /// # Errors
    /// [`StoreError`] if commits of that size would currently fail.
    pub async fn probe_write(&self, bytes: usize) -> Result<(), StoreError> {
        let delete = Write::MetaDelete { name: PROBE_NAME };
        if bytes <= VALUE_BYTES_MAX {
            let probe = Write::Meta { name: PROBE_NAME, value: vec![0; bytes] };
            return self.commit(vec![probe, delete]).await;
        }
        // The probe exceeds the size limit of one value, so it is written in parts. Each part grows
        // the journal, and the compaction at the end frees the space again.
        let mut left = bytes;
        let mut write_result = Ok(());
        while left > 0 && write_result.is_ok() {
            let part = left.min(VALUE_BYTES_MAX);
            let probe = Write::Meta { name: PROBE_NAME, value: vec![0; part] };
            write_result = self.commit(vec![probe]).await;
            left -= part;
        }
        let cleared = self.commit(vec![delete]).await;
        let rewritten = self.compact().await;
        write_result.and(cleared).and(rewritten)
    }

    /// Returns the size on disk in bytes, as of the last completed job. Does not block.
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Ordering::Relaxed)
    }

    /// Archives the replica: copies the disk's contents into a backup called `name`, then clears
    /// the replica in one commit. A crash leaves the old or the new state, and a complete backup or
    /// none.
    ///
    /// Returns the backup's directory, which gets a numeric suffix if the name is taken. Only the
    /// newest [`super::BACKUPS_MAX`] backups are kept.
    ///
    /// # Errors
    /// [`StoreError`]. The replica is then unchanged, unless the final commit failed: it may then
    /// be gone after the next start, but the backup is complete.
    pub async fn archive(&self, name: &str) -> Result<PathBuf, StoreError> {
        let name = name.to_owned();
        self.submit_job(|reply| Job::Archive(name, reply)).await
    }

    /// Creates a backup file for [`super::Backup`] to read. It contains the replica, and if `key`
    /// is given also the key and all metadata. `made` is the creation time. The file is unlinked,
    /// so it disappears when closed. Blocks commits while the journal is copied.
    pub async fn back_up(
        &self,
        node: NodeId,
        key: Option<Keypair>,
        made: String,
    ) -> Result<File, StoreError> {
        let backups = self.backups.clone().lock_owned().await;
        let copy = self.submit_job(Job::Copy).await?;
        let task = spawn_blocking(move || {
            backup::build_backup(&copy, &backups, &node, key.as_ref(), &made)
        });
        task.await.unwrap_or(Err(StoreError::Closed))
    }

    /// Like [`back_up`](Self::back_up) without a key, but returns the file that `transform` writes
    /// from the backup. `transform` runs on a blocking thread, and never twice at once.
    pub async fn back_up_transformed(
        &self,
        node: NodeId,
        made: String,
        transform: impl FnOnce(super::Backup, &File) -> std::io::Result<()> + Send + 'static,
    ) -> Result<File, StoreError> {
        let file = self.back_up(node, None, made).await?;
        let backups = self.backups.clone().lock_owned().await;
        let task = spawn_blocking(move || backup::transform_backup(file, &backups, transform));
        task.await.unwrap_or(Err(StoreError::Closed))
    }

    /// Records the node's name and cluster beside the journal.
    ///
    /// # Errors
    /// [`StoreError`]; the previous label may remain.
    pub async fn label(&self, label: Label) -> Result<(), StoreError> {
        self.submit_job(|reply| Job::Label(label, reply)).await
    }

    /// Transfers the journal to another node, for a host that takes a new identity.
    ///
    /// # Errors
    /// [`StoreError`]; the journal's owner after the next start is then unknown.
    pub async fn rebind(&self, node: NodeId) -> Result<(), StoreError> {
        self.submit_job(|reply| Job::Rebind(node, reply)).await
    }

    /// Finishes the queued requests and unlocks the data directory, so that another agent can open
    /// it on return. Later calls on any handle fail with [`StoreError::Closed`].
    pub async fn close(&self) {
        let (reply, closed) = oneshot::channel();
        if self.jobs.send(Job::Close(reply)).await.is_ok() {
            // The result is ignored, because a dropped sender also means that the store's thread
            // has ended.
            let _ = closed.await;
        }
    }

    async fn submit_job<T>(
        &self,
        job: impl FnOnce(StoreReplySender<T>) -> Job,
    ) -> Result<T, StoreError> {
        let (reply, reply_receiver) = oneshot::channel();
        self.jobs.send(job(reply)).await.map_err(|_| StoreError::Closed)?;
        reply_receiver.await.map_err(|_| StoreError::Closed)?
    }
}

/// The sole user of the disk. Runs jobs sequentially and groups commits.
#[derive(Debug)]
pub struct DiskOwner<D> {
    disk: D,
    backups: PathBuf,
    queue: mpsc::Receiver<Job>,
    /// A job already dequeued, to be run next.
    next: Option<Job>,
    health: watch::Sender<Health>,
    size_bytes: Arc<AtomicU64>,
}

/// A deferred reply to the callers of a job. Callers that have gone away are ignored.
type Reply = Box<dyn FnOnce() + Send>;

impl<D: Disk> DiskOwner<D> {
    /// Runs the blocking job loop on a dedicated thread.
    fn run_blocking(self) {
        let mut owner = Some(self);
        while let Some(mut this) = owner.take() {
            let Some(job) = this.next.take().or_else(|| this.queue.blocking_recv()) else { return };
            let (remaining_owner, reply) = this.run_job(job);
            reply();
            owner = remaining_owner.map(Self::compact_if_needed);
        }
    }

    /// Runs the job loop as an async task over an in-memory disk, for simulations without threads.
    ///
    /// `pause` returns the simulated disk latency, applied before the job, before a commit's sync and
    /// before the reply. A crash in the last pause leaves unacknowledged writes on disk, and an
    /// earlier one loses the job.
    pub async fn serve(self, mut pause: impl FnMut() -> Duration + Send) {
        let mut owner = Some(self);
        while let Some(mut this) = owner.take() {
            let next = match this.next.take() {
                Some(job) => Some(job),
                None => this.queue.recv().await,
            };
            let Some(job) = next else { return };
            tokio::time::sleep(pause()).await;
            let (remaining_owner, reply) = if let Job::Commit(first) = job {
                let group = this.append_group(first);
                tokio::time::sleep(pause()).await;
                let reply = this.sync_group(group);
                (Some(this), reply)
            } else {
                this.run_job(job)
            };
            tokio::time::sleep(pause()).await;
            reply();
            owner = remaining_owner.map(Self::compact_if_needed);
        }
    }

    /// Runs a job. A commit is grouped with the commits queued behind it. Returns `self`, or `None`
    /// if the job closed the store, and the reply to send.
    fn run_job(mut self, job: Job) -> (Option<Self>, Reply) {
        let deferred = match job {
            Job::Commit(first) => {
                let group = self.append_group(first);
                self.sync_group(group)
            }
            Job::Load(reply) => deferred_reply(reply, self.disk.load()),
            Job::Check(reply) => deferred_reply(reply, self.disk.check()),
            Job::Archive(name, reply) => {
                deferred_reply(reply, archive_replica(&mut self.disk, &self.backups, &name))
            }
            Job::Copy(reply) => {
                deferred_reply(reply, backup::copy_to_temp_file(&mut self.disk, &self.backups))
            }
            Job::Label(label, reply) => deferred_reply(reply, self.disk.label(&label)),
            Job::Rebind(node, reply) => deferred_reply(reply, self.disk.rebind(&node)),
            Job::Compact(reply) => deferred_reply(reply, self.disk.compact()),
            Job::Close(reply) => {
                if let Err(error) = self.disk.close() {
                    tracing::warn!(%error, "the journal was closed without a mark");
                }
                // Unlock the data directory before the caller learns that the store is closed.
                drop(self);
                return (None, Box::new(move || _ = reply.send(())));
            }
        };
        self.size_bytes.store(self.disk.size_bytes(), Ordering::Relaxed);
        (Some(self), deferred)
    }

    /// Appends a commit together with those queued directly behind it, up to [`GROUP_BYTES_MAX`].
    fn append_group(&mut self, first: CommitJob) -> CommitGroup {
        let mut group = CommitGroup::default();
        group.add(first);
        while group.bytes < GROUP_BYTES_MAX
            && let Ok(job) = self.queue.try_recv()
        {
            let Job::Commit(commit) = job else {
                self.next = Some(job);
                break;
            };
            group.add(commit);
        }

        group.append_error = self.disk.append(&group.writes).err();
        if group.append_error.is_none() {
            for appended in group.appended.drain(..) {
                // The caller may have gone away.
                let _ = appended.send(());
            }
        }
        group
    }

    /// Syncs an appended group, and updates the health.
    fn sync_group(&mut self, mut group: CommitGroup) -> Reply {
        let result = match group.append_error.take() {
            Some(error) => Err(error),
            None => self.disk.sync(),
        };
        self.size_bytes.store(self.disk.size_bytes(), Ordering::Relaxed);
        group.finish(result, &self.health)
    }

    /// Compacts the disk if needed, after the replies were sent.
    fn compact_if_needed(mut self) -> Self {
        if let Err(error) = self.disk.tidy() {
            tracing::error!(%error, "the journal could not be compacted");
        }
        self.size_bytes.store(self.disk.size_bytes(), Ordering::Relaxed);
        self
    }
}

fn deferred_reply<T: Send + 'static>(
    reply: StoreReplySender<T>,
    result: Result<T, StoreError>,
) -> Reply {
    Box::new(move || drop(reply.send(result)))
}

/// The commits that share a sync.
#[derive(Default)]
struct CommitGroup {
    writes: Vec<Write>,
    appended: Vec<oneshot::Sender<()>>,
    reply_senders: Vec<StoreReplySender<()>>,
    bytes: usize,
    append_error: Option<StoreError>,
}

impl CommitGroup {
    fn add(&mut self, CommitJob { writes, appended, reply }: CommitJob) {
        self.bytes +=
            writes.iter().map(|write| record::estimate_size(write).unwrap_or(0)).sum::<usize>();
        self.writes.extend(writes);
        self.appended.extend(appended);
        self.reply_senders.push(reply);
    }

    fn finish(self, result: Result<(), StoreError>, health: &watch::Sender<Health>) -> Reply {
        if let Err(error) = &result {
            tracing::debug!(%error, waiting = self.reply_senders.len(), "a commit failed");
        }
        health.send_if_modified(|health| {
            match &result {
                Err(error) => {
                    health.failing = Some(error.clone());
                    health.failures += 1;
                    health.wanted = health.wanted.max(self.bytes.min(VALUE_BYTES_MAX));
                    true
                }
                // Keep reporting the failure, because a small commit can succeed on a disk that is
                // too full for a larger one.
                Ok(()) if self.bytes < health.wanted => false,
                Ok(()) => {
                    health.wanted = 0;
                    health.failing.take().is_some()
                }
            }
        });
        Box::new(move || {
            for reply in self.reply_senders {
                drop(reply.send(result.clone()));
            }
        })
    }
}
