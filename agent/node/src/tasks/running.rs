//! The handle of a task that has begun.

use std::fmt::Display;

use peerage_model::tasks::{OUTPUT_BYTES_MAX, TaskRecord, TaskStatus};

use super::files::class_of;
use super::{PENDING_MAX, TaskLog, lock};

/// A task that has begun. If it is dropped, it is recorded as interrupted.
#[must_use]
pub struct RunningTask {
    log: TaskLog,
    task: Option<TaskRecord>,
    is_listed: bool,
}

impl RunningTask {
    pub(super) fn begin(log: TaskLog, mut task: TaskRecord, is_listed: bool) -> Self {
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

    /// Adds a line to the output.
    pub fn report(&mut self, line: &str) {
        let Some(task) = &mut self.task else { return };
        task.add_output(line, OUTPUT_BYTES_MAX);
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
        (task.status, task.duration_ms) =
            (status, Some(self.log.now_ms().saturating_sub(task.time_ms())));
        task.add_output(line, OUTPUT_BYTES_MAX);
        self.log.update(|state| {
            state.running.remove(&task.id);
            if state.pending.len() >= PENDING_MAX {
                let expendable = state.pending.iter().position(|it| class_of(it) > 0);
                state.pending.remove(expendable.unwrap_or(0));
            }
            state.pending.push_back(task);
        });
    }
}

impl Drop for RunningTask {
    fn drop(&mut self) {
        self.record(
            TaskStatus::Interrupted,
            "the task was cancelled before it finished, and may have had an effect",
        );
    }
}
