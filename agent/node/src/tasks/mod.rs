//! This node's task log, and the events that outlast a restart.
//!
//! Recording never waits for the disk: a background task writes in batches. The log is outside the
//! replica, and is synced only for jobs, so a power failure can lose its last seconds.

mod files;
mod running;
mod segments;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use peerage_base::task::{spawn, spawn_blocking};
use peerage_host::clock::Clock;
use peerage_monitor_proto::tasks::{TaskEntry, TaskFilter, TaskRecord, TaskStatus};
use peerage_types::id::NodeId;
use peerage_types::time::is_in_future;
pub use running::RunningTask;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::warn;

use self::files::{ACTIONS, ALL_CLASSES, Files, WRITES, class_of, mark_interrupted};
use crate::feed::{Feed, FeedEvent};

/// Maximum number of ended tasks that wait in memory.
const PENDING_MAX: usize = 2_000;

/// The pause after each write, and the most events that one write takes.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
const EVENTS_PER_WRITE_MAX: u64 = 100;

/// A search passes this many entries that are too old, since a wrong clock may have dated them.
const OUT_OF_ORDER_MAX: usize = 30;

/// Maximum number of searches that read the files at once.
const SEARCHES_MAX: usize = 2;

/// How long a suspended task waits to be resumed before it counts as interrupted.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// How long [`TaskLog::save`] waits for the disk.
const SAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How much of the log is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The age of the oldest entry, in days.
    pub days: u64,
    /// The size of all files.
    pub bytes: u64,
}

impl Retention {
    fn age_ms(self) -> u64 {
        self.days * 86_400_000
    }
}

/// An event as it is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StoredEvent {
    /// Its position in the feed.
    pub id: String,
    /// When it was published, in Unix milliseconds.
    pub at_ms: u64,
    /// See [`FeedEvent::kind`].
    pub kind: String,
    /// See [`FeedEvent::node`].
    pub node: Option<String>,
    /// See [`FeedEvent::message`].
    pub message: String,
    /// See [`FeedEvent::data`].
    pub data: Value,
}

impl StoredEvent {
    /// Converts an entry of the feed.
    pub fn new(id: String, at_ms: u64, event: FeedEvent) -> Self {
        Self {
            id,
            at_ms,
            kind: event.kind.to_owned(),
            node: event.node,
            message: event.message,
            data: event.data,
        }
    }

    /// Converts it back. The feed's kinds are static, so each distinct kind is allocated once.
    pub fn to_feed_event(&self) -> FeedEvent {
        static KINDS: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
        let mut kinds = lock(&KINDS);
        let kind = kinds.iter().copied().find(|kind| *kind == self.kind).unwrap_or_else(|| {
            kinds.push(self.kind.clone().leak());
            kinds[kinds.len() - 1]
        });
        FeedEvent {
            kind,
            node: self.node.clone(),
            message: self.message.clone(),
            data: self.data.clone(),
        }
    }
}

/// The log. Clones share their state.
#[derive(Clone)]
pub struct TaskLog(Arc<Shared>);

struct Shared {
    me: NodeId,
    clock: Clock,
    events: Feed<FeedEvent>,
    past_events: OnceLock<Vec<StoredEvent>>,
    state: Mutex<State>,
    /// It is locked from taking the pending tasks until they are written. Only blocking code locks it.
    writer: Mutex<Option<Writer>>,
    changes: watch::Sender<u64>,
    searches: Arc<Semaphore>,
}

#[derive(Default)]
struct State {
    serial: u16,
    running: BTreeMap<String, TaskEntry>,
    /// The IDs of the running tasks that have no handle, with the deadline for resuming each.
    suspended: BTreeMap<String, Instant>,
    pending: VecDeque<TaskEntry>,
}

impl State {
    /// Queues an ended task for writing. A full queue drops its oldest task that is not an action,
    /// or else its oldest.
    fn end(&mut self, task: TaskEntry) {
        self.running.remove(&task.id);
        if self.pending.len() >= PENDING_MAX {
            let expendable = self.pending.iter().position(|task| class_of(task) != ACTIONS);
            self.pending.remove(expendable.unwrap_or(0));
        }
        self.pending.push_back(task);
    }

    /// Ends the suspension of the task whose checkpoint has this key, and returns the task.
    fn take_suspended(&mut self, key: &str) -> Option<TaskEntry> {
        let mut tasks = self.suspended.keys().filter_map(|id| self.running.get(id));
        let task =
            tasks.find(|task| task.checkpoint.iter().any(|checkpoint| checkpoint.key == key))?;
        let task = task.clone();
        self.suspended.remove(&task.id);
        Some(task)
    }

    fn end_expired_suspensions(&mut self) {
        for (id, deadline) in std::mem::take(&mut self.suspended) {
            if deadline > Instant::now() {
                self.suspended.insert(id, deadline);
            } else if let Some(mut task) = self.running.remove(&id) {
                mark_interrupted(&mut task);
                self.end(task);
            }
        }
    }
}

struct Writer {
    files: Files,
    /// How many events of the feed have been handled.
    events_written: u64,
    has_failed: bool,
}

impl TaskLog {
    /// Creates a log that is only in memory until it is opened.
    pub fn new(me: NodeId, clock: Clock, events: Feed<FeedEvent>) -> Self {
        Self(Arc::new(Shared {
            me,
            clock,
            events,
            past_events: OnceLock::new(),
            state: Mutex::default(),
            writer: Mutex::default(),
            changes: watch::Sender::default(),
            searches: Arc::new(Semaphore::new(SEARCHES_MAX)),
        }))
    }

    /// Stores the log in `folder` from now on. If that fails, it stays in memory.
    pub async fn open(&self, folder: &Path, retention: Retention) {
        let log = self.clone();
        let folder = folder.to_owned();
        let _ = spawn_blocking(move || log.open_files(&folder, retention)).await;
        spawn(self.clone().run_writer());
    }

    fn open_files(&self, folder: &Path, retention: Retention) {
        match Files::open(folder, retention, self.now_ms()) {
            Ok(files) => {
                for task in &files.running {
                    self.suspend(task.clone());
                }
                let _ = self.0.past_events.set(files.read_events(self.now_ms()));
                *lock(&self.0.writer) =
                    Some(Writer { files, events_written: 0, has_failed: false });
            }
            Err(error) => warn!(
                "the task log in {} cannot be opened: {error}; tasks are only kept in memory",
                folder.display()
            ),
        }
    }

    /// Begins a task. It is listed as running, and as interrupted after a crash.
    pub fn begin(&self, task: TaskRecord) -> RunningTask {
        let is_listed = true;
        RunningTask::begin(self.clone(), task.into(), is_listed)
    }

    /// Resumes the suspended task whose checkpoint has the same key, or else begins `task`.
    pub fn begin_or_resume(&self, task: TaskEntry) -> RunningTask {
        let checkpoint = task.checkpoint.as_ref();
        let suspended =
            checkpoint.and_then(|checkpoint| lock(&self.0.state).take_suspended(&checkpoint.key));
        match suspended {
            Some(task) => RunningTask::resume(self.clone(), task),
            None => {
                let is_listed = true;
                RunningTask::begin(self.clone(), task, is_listed)
            }
        }
    }

    fn suspend(&self, task: TaskEntry) {
        self.update(|state| {
            state.suspended.insert(task.id.clone(), Instant::now() + RESUME_TIMEOUT);
            state.running.insert(task.id.clone(), task);
        });
    }

    /// Begins a task that is only recorded when it ends, which saves a synced write.
    pub fn begin_unlisted(&self, task: TaskRecord) -> RunningTask {
        let is_listed = false;
        RunningTask::begin(self.clone(), task.into(), is_listed)
    }

    /// Records a task that took no time.
    pub fn record(&self, task: TaskRecord, status: TaskStatus, output: &str) {
        self.begin_unlisted(task).end(status, output);
    }

    /// Returns a counter that increases whenever a task begins, reports or ends.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.0.changes.subscribe()
    }

    /// Returns the last events of earlier runs of the agent, oldest first.
    pub fn past_events(&self) -> &[StoredEvent] {
        self.0.past_events.get().map_or(&[], Vec::as_slice)
    }

    /// Writes all that is pending.
    pub async fn flush(&self) {
        let log = self.clone();
        let _ = spawn_blocking(move || log.write_pending()).await;
    }

    /// Like [`flush`](Self::flush), but a disk that hangs delays the caller only briefly.
    pub async fn save(&self) {
        let has_files = self.0.past_events.get().is_some();
        if has_files {
            let _ = timeout(SAVE_TIMEOUT, self.flush()).await;
        }
    }

    /// Returns the task with this ID.
    pub async fn find(&self, id: &str) -> Option<TaskEntry> {
        if let Some(task) = lock(&self.0.state).running.get(id) {
            return Some(task.clone());
        }
        let since_ms = TaskRecord::parse_id(id)?.0;
        // `before` is exclusive, so it must sort just after the ID.
        let before = Some(format!("{id}0"));
        let filter = TaskFilter { since_ms, before, ..TaskFilter::default() };
        self.search(filter, 1, |_| true).await.pop().filter(|task| task.id == id)
    }

    /// Returns the newest `limit` tasks that match and that `is_visible` accepts, newest first.
    pub async fn search(
        &self,
        filter: TaskFilter,
        limit: usize,
        is_visible: impl Fn(&TaskRecord) -> bool + Send + 'static,
    ) -> Vec<TaskEntry> {
        self.search_classes(filter, limit, ALL_CLASSES, is_visible).await
    }

    /// Returns the tasks for a copy on other nodes: the last actions, then half as many writes.
    pub async fn recent(&self, limit: usize) -> Vec<TaskEntry> {
        let actions = self.search_classes(TaskFilter::default(), limit, &[ACTIONS], |_| true).await;
        let writes =
            self.search_classes(TaskFilter::default(), limit / 2, &[WRITES], |_| true).await;
        [actions, writes].concat()
    }

    async fn search_classes(
        &self,
        filter: TaskFilter,
        limit: usize,
        classes: &'static [usize],
        is_visible: impl Fn(&TaskRecord) -> bool + Send + 'static,
    ) -> Vec<TaskEntry> {
        let log = self.clone();
        let permit = self.0.searches.clone().acquire_owned().await;
        // The search ends early if its caller has stopped waiting.
        let (waiter, _waiting) = oneshot::channel::<()>();
        let search = spawn_blocking(move || {
            let _permit = permit;
            log.search_blocking(filter, limit, classes, is_visible, || waiter.is_closed())
        });
        search.await.unwrap_or_default()
    }

    /// Searches the tasks in memory, and then the files of each class from the newest entry back.
    fn search_blocking(
        &self,
        mut filter: TaskFilter,
        limit: usize,
        classes: &[usize],
        is_visible: impl Fn(&TaskRecord) -> bool,
        is_cancelled: impl Fn() -> bool,
    ) -> Vec<TaskEntry> {
        let in_memory: Vec<TaskEntry> = {
            let state = lock(&self.0.state);
            let tasks = state.running.values().chain(&state.pending);
            tasks.filter(|task| classes.contains(&class_of(task))).cloned().collect()
        };
        let (paths, oldest_ms) = self.stored_files();
        let now_ms = self.now_ms();
        let since_ms = filter.since_ms;
        filter.since_ms = since_ms.max(oldest_ms);

        let mut found = BTreeMap::new();
        // Returns whether an older entry can still belong to the result. Entries are stored in the
        // order in which they ended.
        let mut add = |task: TaskEntry| {
            let ended_ms = task.duration_ms.map(|ms| task.time_ms().saturating_add(ms));
            if filter.matches(&task) && is_visible(&task) {
                found.insert(task.id.clone(), task);
            }
            if found.len() > limit {
                found.pop_first();
            }
            let cutoff_ms = match found.first_key_value() {
                Some((_, oldest)) if found.len() == limit => oldest.time_ms(),
                _ => since_ms,
            };
            ended_ms.is_none_or(|ended_ms| ended_ms >= cutoff_ms)
        };
        for task in in_memory {
            add(task);
        }

        // The files have only ended tasks.
        let classes = if filter.status == Some(TaskStatus::Running) { &[] } else { classes };
        for paths in classes.iter().filter_map(|class| paths.get(*class)) {
            let mut too_old_in_a_row = 0;
            segments::scan_with_file_times(paths, |task: TaskEntry, file_ms| {
                // A task from a clock that was behind says nothing about those before it.
                let is_misdated = file_ms <= now_ms && is_in_future(file_ms, task.time_ms());
                let older_can_match = add(task);
                too_old_in_a_row =
                    if older_can_match || is_misdated { 0 } else { too_old_in_a_row + 1 };
                too_old_in_a_row < OUT_OF_ORDER_MAX && !is_cancelled()
            });
        }
        found.into_values().rev().collect()
    }

    /// Returns the files of each class, and the time before which entries have expired.
    fn stored_files(&self) -> (Vec<Vec<PathBuf>>, u64) {
        let writer = lock(&self.0.writer);
        let Some(Writer { files, .. }) = writer.as_ref() else { return (Vec::new(), 0) };
        (files.paths(), self.now_ms().saturating_sub(files.retention.age_ms()))
    }

    async fn run_writer(self) {
        let mut tasks = self.changes();
        let mut events = self.0.events.watch_count();
        loop {
            self.flush().await;
            sleep(WRITE_INTERVAL).await;
            let deadline = lock(&self.0.state).suspended.values().min().copied();
            tokio::select! {
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.update(State::end_expired_suspensions);
                }
                _ = tasks.changed() => {}
                _ = events.changed() => {}
            }
        }
    }

    fn write_pending(&self) {
        let mut writer = lock(&self.0.writer);
        let Some(writer) = writer.as_mut() else { return };
        let mut state = lock(&self.0.state);
        let ended = Vec::from(std::mem::take(&mut state.pending));
        let running = state.running.values().cloned().collect();
        drop(state);
        let events = self.events_after(writer.events_written);
        if let Some(last) = events.last() {
            writer.events_written = event_number(&last.id);
        }

        let result = writer.files.write(&ended, running, &events, self.now_ms());
        if let Err(error) = &result
            && !writer.has_failed
        {
            warn!("the task log cannot be written: {error}; the latest tasks are kept in memory");
        }
        writer.has_failed = result.is_err();
        if writer.has_failed {
            let pending = &mut lock(&self.0.state).pending;
            for task in ended.into_iter().rev().take(PENDING_MAX - pending.len()) {
                pending.push_front(task);
            }
        }
    }

    /// Returns the newest events after the one with this number, oldest first.
    fn events_after(&self, number: u64) -> Vec<StoredEvent> {
        if self.0.events.count() <= number {
            return Vec::new();
        }
        let unwritten = self.0.events.newest().take_while(|event| event_number(&event.id) > number);
        let mut events: Vec<_> = unwritten
            .take(EVENTS_PER_WRITE_MAX as usize)
            .map(|event| StoredEvent::new(event.id, event.at_ms, FeedEvent::clone(&event.thing)))
            .collect();
        events.reverse();
        events
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.0.state));
        self.0.changes.send_modify(|count| *count += 1);
    }

    fn now_ms(&self) -> u64 {
        self.0.clock.now().wall_ms
    }
}

/// Returns the `NUMBER` of a feed cursor `RUN-NUMBER`.
fn event_number(id: &str) -> u64 {
    id.rsplit('-').next().and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use peerage_types::identity::Keypair;

    use super::*;

    async fn open(folder: &Path) -> TaskLog {
        let log = TaskLog::new(
            Keypair::from_seed([1; 32]).node_id(),
            Clock::start(),
            Feed::new(1, FeedEvent::bytes),
        );
        log.open(folder, Retention { days: 90, bytes: 1 << 20 }).await;
        log
    }

    fn task(action: &str) -> TaskRecord {
        TaskRecord::new(action, "x", "access".to_owned())
    }

    #[tokio::test]
    async fn flood_of_sign_ins_and_writes_pushes_out_no_action() {
        let folder = tempfile::tempdir().unwrap();
        let log = open(folder.path()).await;
        log.record(task("guest.stop"), TaskStatus::Ok, "");
        for _ in 0..10 {
            (0..3_000).for_each(|n| {
                log.record(task(["sign-in", "settings.set"][n % 2]), TaskStatus::Failed, "wrong")
            });
            log.flush().await;
        }
        let filter = TaskFilter { action: Some("stop".to_owned()), ..TaskFilter::default() };
        assert_eq!(open(folder.path()).await.search(filter, 9, |_| true).await.len(), 1);
        let size: u64 = std::fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap().metadata().unwrap().len())
            .sum();
        assert!(size <= 1 << 20, "{size}");
    }

    #[tokio::test]
    async fn unprivileged_floods_push_out_no_change_of_credentials() {
        let own = |action| TaskRecord::new(action, "x", "access/own".to_owned());
        for (kept, flood) in [
            (task("user.password"), own("token.create")),
            (own("user.password"), own("sign-in.link")),
        ] {
            let folder = tempfile::tempdir().unwrap();
            let log = open(folder.path()).await;
            log.record(kept, TaskStatus::Ok, "");
            for _ in 0..4 {
                (0..500).for_each(|_| log.record(flood.clone(), TaskStatus::Ok, ""));
                log.flush().await;
            }
            let filter =
                TaskFilter { action: Some("password".to_owned()), ..TaskFilter::default() };
            assert_eq!(log.search(filter, 9, |_| true).await.len(), 1, "{flood:?}");
        }
    }

    #[tokio::test]
    async fn pages_have_each_task_once_although_tasks_end_out_of_order() {
        let folder = tempfile::tempdir().unwrap();
        let log = open(folder.path()).await;
        let mut running =
            Vec::from_iter((0..30).map(|n| log.begin(task(["guest.stop", "settings.set"][n % 2]))));
        running.drain(10..).rev().for_each(|task| task.end(TaskStatus::Ok, ""));
        log.flush().await;
        let mut ids = Vec::new();
        let mut filter = TaskFilter::default();
        while let page @ [.., last] = &log.search(filter.clone(), 7, |_| true).await[..] {
            filter.before = Some(last.id.clone());
            ids.extend(page.iter().map(|task| task.id.clone()));
        }
        assert!(ids.len() == 30 && ids.is_sorted_by(|a, b| a > b), "{ids:?}");
        let filter = TaskFilter { status: Some(TaskStatus::Interrupted), ..TaskFilter::default() };
        assert_eq!(open(folder.path()).await.search(filter, 99, |_| true).await.len(), 10);
    }

    #[tokio::test]
    async fn tasks_of_a_clock_that_was_behind_hide_no_earlier_one() {
        let folder = tempfile::tempdir().unwrap();
        let log = open(folder.path()).await;
        let earlier = log.begin(task("guest.stop"));
        let id = earlier.entry().id.clone();
        earlier.end(TaskStatus::Ok, "");
        log.flush().await;

        let mut misdated = log.find(&id).await.unwrap();
        misdated.id = TaskRecord::id_for(1000, &log.0.me, 0);
        for _ in 0..OUT_OF_ORDER_MAX {
            log.update(|state| state.end(misdated.clone()));
        }
        log.flush().await;
        assert!(log.find(&id).await.is_some());
    }
}
