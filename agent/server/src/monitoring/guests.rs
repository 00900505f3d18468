//! Reads the figures of a guest and of its backups for the metrics. An unknown figure has no sample.

use peerage_api::guests::backups::{BackupState, LastVmBackup};
use peerage_inventory::State;

use crate::api::GuestMetrics;

impl GuestMetrics {
    /// Returns 1 if the guest is in this state, and otherwise 0.
    pub(super) fn is_in_state(&self, state: State) -> Option<f64> {
        (self.guest.state != State::Unknown).then_some(f64::from(self.guest.state == state))
    }

    /// Returns a time of the guest's newest good backup, in Unix seconds.
    pub(super) fn backup_time(&self, read_ms: fn(&LastVmBackup) -> Option<u64>) -> Option<f64> {
        read_ms(self.backups.as_ref()?.last.as_ref()?).map(to_seconds)
    }

    /// Returns the number of the backups' state. Alert rules depend on these numbers.
    pub(super) fn backup_state(&self) -> Option<f64> {
        Some(match self.backups.as_ref()?.state {
            BackupState::Ok => 0.0,
            BackupState::Scheduled => 1.0,
            BackupState::Due => 2.0,
            BackupState::Unprotected => 3.0,
            BackupState::Uncovered => 4.0,
            BackupState::Overdue => 5.0,
            BackupState::Missing => 6.0,
            BackupState::Failed => 7.0,
        })
    }
}

pub(super) fn to_seconds(ms: u64) -> f64 {
    ms as f64 / 1e3
}
