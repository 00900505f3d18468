//! The files of the task log. Everything here blocks.
//!
//! Ended tasks and events are appended to logs. Each class has its own share of the space, so that a
//! flood of one cannot push out another. Running tasks are in the file `running`: those that it has
//! at a start were interrupted, unless they have a checkpoint.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use peerage_base::atomic_file::Replacement;
use peerage_monitor_proto::tasks::{TaskEntry, TaskStatus};

use super::segments::{Segments, scan};
use super::{Retention, StoredEvent};

/// The classes of tasks: the name of their files, and their share of the space in 32nds.
const CLASSES: [(&str, u64); 5] = [
    ("actions", 14),
    ("writes", 8),
    ("failed-sign-ins", 1),
    ("sessions", 2),
    ("own-credentials", 1),
];

/// The positions in [`CLASSES`].
pub(super) const ACTIONS: usize = 0;
pub(super) const WRITES: usize = 1;
const FAILED_SIGN_INS: usize = 2;
const SESSIONS: usize = 3;
const OWN_CREDENTIALS: usize = 4;
pub(super) const ALL_CLASSES: &[usize] =
    &[ACTIONS, WRITES, FAILED_SIGN_INS, SESSIONS, OWN_CREDENTIALS];

/// The events' share of the space, in 32nds.
const EVENTS_SHARE: u64 = 6;

/// How many events are restored at a start.
const RESTORED_EVENTS_MAX: usize = 500;

/// Returns the position of a task's class in [`CLASSES`]. Programs can write settings at a high rate,
/// and any user can sign in, or change their own credentials, again and again.
pub(super) fn class_of(task: &TaskEntry) -> usize {
    let is_failed = task.status == TaskStatus::Failed;
    match task.action.as_str() {
        "sign-in" if is_failed => FAILED_SIGN_INS,
        "sign-in" | "sign-in.link" | "session.end" => SESSIONS,
        _ if is_failed && task.subject.starts_with("access") => SESSIONS,
        _ if task.subject == "access/own" => OWN_CREDENTIALS,
        action if action.starts_with("settings.") => WRITES,
        _ => ACTIONS,
    }
}

/// Ends a task that an earlier agent left running.
pub(super) fn mark_interrupted(task: &mut TaskEntry) {
    task.record.status = TaskStatus::Interrupted;
    task.checkpoint = None;
    task.report("the agent stopped while this task was running");
}

fn read_running(path: &Path) -> Option<Vec<TaskEntry>> {
    if !path.is_file() {
        return None;
    }
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

#[derive(Debug)]
pub(super) struct Files {
    classes: Vec<Segments>,
    events: Segments,
    running_path: PathBuf,
    /// The contents of the file `running`.
    pub(super) running: Vec<TaskEntry>,
    pub(super) retention: Retention,
}

impl Files {
    /// Opens the directory, and ends the tasks that were running and cannot be resumed.
    pub(super) fn open(folder: &Path, retention: Retention, now_ms: u64) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        if !fs::symlink_metadata(folder)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let open = |(name, share): (_, u64)| {
            Segments::open(folder, name, retention.bytes / 32 * share, retention.age_ms(), now_ms)
        };
        let running_path = folder.join("running");
        let running = read_running(&running_path).unwrap_or_default();
        let classes = CLASSES.into_iter().map(open).collect::<Result<_, _>>()?;
        let events = open(("events", EVENTS_SHARE))?;
        let mut files = Self { classes, events, running_path, running, retention };

        let mut interrupted = files.running.clone();
        // A task may have ended just before the crash.
        if !files.running.is_empty() {
            for paths in files.paths() {
                // The last append can have filled one file and begun the next.
                let newest_two = &paths[..paths.len().min(2)];
                scan(newest_two, |ended: TaskEntry| {
                    interrupted.retain(|task| task.id != ended.id);
                    true // Keep scanning.
                });
            }
        }
        let resumable = interrupted.extract_if(.., |task| task.checkpoint.is_some()).collect();
        interrupted.iter_mut().for_each(mark_interrupted);
        files.write(&interrupted, resumable, &[], now_ms)?;
        Ok(files)
    }

    pub(super) fn write(
        &mut self,
        ended: &[TaskEntry],
        running: Vec<TaskEntry>,
        events: &[StoredEvent],
        now_ms: u64,
    ) -> io::Result<()> {
        for (class, segments) in self.classes.iter_mut().enumerate() {
            let tasks = ended.iter().filter(|task| class_of(task) == class);
            // A job's result must be on the disk before the job leaves the file `running`.
            let has_job = tasks.clone().any(|task| task.job.is_some());
            segments.append(tasks, now_ms)?;
            if has_job {
                segments.sync()?;
            }
        }
        self.events.append(events.iter(), now_ms)?;
        if running != self.running {
            Replacement::new(&self.running_path).write(&serde_json::to_vec(&running)?)?;
            self.running = running;
        }
        Ok(())
    }

    /// Returns the files of each class, newest first.
    pub(super) fn paths(&self) -> Vec<Vec<PathBuf>> {
        self.classes.iter().map(Segments::paths).collect()
    }

    /// Returns the last stored events, oldest first.
    pub(super) fn read_events(&self, now_ms: u64) -> Vec<StoredEvent> {
        let mut events = Vec::new();
        scan(&self.events.paths(), |event: StoredEvent| {
            if now_ms.saturating_sub(event.at_ms) > self.retention.age_ms() {
                return false;
            }
            events.push(event);
            events.len() < RESTORED_EVENTS_MAX
        });
        events.reverse();
        events
    }
}
