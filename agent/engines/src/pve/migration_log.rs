//! Finds the cause of a failure in the log of `qm migrate` or `pct migrate`.
//!
//! The command's own error is only "migration aborted" or "migration problems". The cause is in the
//! log, in lines of the form `DATE TIME ERROR: TEXT` (`AbstractMigrate.pm` in pve-guest-common).

use std::collections::VecDeque;

/// How many lines describe a failure. The first errors have the cause, and the cleanup adds others.
const LINES_MAX: usize = 3;

#[derive(Default)]
pub(super) struct MigrationLog {
    first_errors: Vec<String>,
    last_lines: VecDeque<String>,
}

impl MigrationLog {
    pub(super) fn add_line(&mut self, line: &str) {
        if let Some((_, error)) = line.split_once(" ERROR: ")
            && self.first_errors.len() < LINES_MAX
        {
            self.first_errors.push(error.to_owned());
        }
        if self.last_lines.len() == LINES_MAX {
            self.last_lines.pop_front();
        }
        self.last_lines.push_back(line.to_owned());
    }

    /// Returns the first errors. A command that fails before its task begins logs none, so then
    /// its last lines are returned.
    pub(super) fn cause(&self) -> String {
        if self.first_errors.is_empty() {
            return Vec::from(self.last_lines.clone()).join("; ");
        }
        self.first_errors.join("; ")
    }
}
