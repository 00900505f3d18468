//! The handle of a task that has begun.

use std::fmt::Display;

use peerage_monitor_proto::tasks::{TaskEntry, TaskRecord, TaskStatus};

use super::{TaskLog, lock};

/// A task that has begun. If it is dropped, it is recorded as interrupted, or suspended if it has a
/// checkpoint.
#[must_use]
pub struct RunningTask {
    log: TaskLog,
    task: Option<TaskEntry>,
    is_listed: bool,
}

impl RunningTask {
    pub(super) fn begin(log: TaskLog, mut task: TaskEntry, is_listed: bool) -> Self {
        let serial = {
            let mut state = lock(&log.0.state);
            state.serial = state.serial.wrapping_add(1);
            state.serial
        };
        task.id = TaskRecord::id_for(log.now_ms(), &log.0.me, serial);
        let mut running = Self { log, task: Some(task), is_listed };
        running.report("");
        running
    }

    /// Lists the task as running from now on.
    pub fn list(&mut self) {
        self.is_listed = true;
        self.report("");
    }

    /// Takes over a task that is already listed.
    pub(super) fn resume(log: TaskLog, task: TaskEntry) -> Self {
        Self { log, task: Some(task), is_listed: true }
    }

    /// Returns the task as it is now.
    pub fn entry(&self) -> &TaskEntry {
        self.task.as_ref().expect("only methods that consume the handle take the task")
    }

    /// Adds a line to the output.
    pub fn report(&mut self, line: &str) {
        self.update(|task| task.report(line));
    }

    /// Changes the task.
    pub fn update(&mut self, change: impl FnOnce(&mut TaskEntry)) {
        let Some(task) = &mut self.task else { return };
        change(task);
        if self.is_listed {
            self.log.update(|state| drop(state.running.insert(task.id.clone(), task.clone())));
        }
    }

    /// Ends the task with a last line of output.
    pub fn end(mut self, status: TaskStatus, line: &str) {
        self.record(status, line);
    }

    /// Ends the task as failed if `result` is an error, which becomes its output.
    pub fn end_with<T>(self, result: &Result<T, impl Display>) {
        match result {
            Ok(_) => self.end(TaskStatus::Ok, ""),
            Err(error) => self.end(TaskStatus::Failed, &error.to_string()),
        }
    }

    /// Forgets the task, because it turned out to have nothing to do.
    pub fn discard(mut self) {
        if let Some(task) = self.task.take().filter(|_| self.is_listed) {
            self.log.update(|state| drop(state.running.remove(&task.id)));
        }
    }

    fn record(&mut self, status: TaskStatus, line: &str) {
        let Some(mut task) = self.task.take() else { return };
        task.status = status;
        task.duration_ms = Some(self.log.now_ms().saturating_sub(task.time_ms()));
        task.checkpoint = None;
        task.report(line);
        self.log.update(|state| state.end(task));
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        if let Some(task) = self.task.take_if(|task| task.checkpoint.is_some()) {
            return self.log.suspend(task);
        }
        self.record(
            TaskStatus::Interrupted,
            "the task was cancelled before it finished, and may have had an effect",
        );
    }
}
