//! Collects the results of the checks that the target of a migration makes.

use peerage_guest::vm::{CheckResult, MigrationCheck};

/// The results so far, in the order in which they were added.
#[derive(Default)]
pub(super) struct Checklist {
    checks: Vec<MigrationCheck>,
}

impl Checklist {
    /// Adds a result, unless it is already listed. The hardware of a running VM is checked twice:
    /// with and without its pending changes.
    pub(super) fn push(&mut self, check: MigrationCheck) {
        if !self.checks.contains(&check) {
            self.checks.push(check);
        }
    }

    pub(super) fn has_failure(&self) -> bool {
        self.checks.iter().any(|check| check.result == CheckResult::Failed)
    }

    pub(super) fn into_vec(self) -> Vec<MigrationCheck> {
        self.checks
    }
}
