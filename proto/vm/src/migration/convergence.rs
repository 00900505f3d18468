//! Decides whether a pre-copy migration can still finish.
//!
//! QEMU's auto-converge throttles a guest that writes to its memory faster than that is sent. If
//! the strongest throttle is not enough, the allowed downtime is doubled, as Proxmox VE does, but
//! only up to a limit. Nothing throttles the writes to a disk that is copied, so its backlog must
//! shrink by itself.

use std::time::Duration;

/// QEMU's default for the longest pause, and the most that it is raised to.
const DOWNTIME_FIRST: Duration = Duration::from_millis(300);
const DOWNTIME_MAX: Duration = Duration::from_millis(2400);

/// QEMU's strongest throttle, in percent.
const THROTTLE_MAX: u64 = 99;

/// How many passes over the memory are tried with each downtime, at the strongest throttle.
const THROTTLED_PASSES_MAX: u64 = 3;

/// The same for a guest that is too slow to be throttled further, but never quite done.
const PASSES_MAX: u64 = 100;

/// The largest backlog of the disks must fall from one such period to the next. A burst of writes
/// that is much shorter does not end a migration.
const DISK_PERIOD: Duration = Duration::from_secs(300);

/// The statistics of a running migration.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    /// The bytes of the disks that remain to be sent.
    pub disk_backlog: u64,
    /// The number of passes over the memory.
    pub passes: u64,
    /// The share of the guest's CPU time that is withheld, in percent.
    pub throttle: u64,
}

/// Why a migration is given up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConvergenceError {
    /// The guest is too busy.
    #[error(
        "the guest changes its memory faster than it can be sent, although it was throttled by \
         {0} %: raise the bandwidth limit, use a faster network, or migrate it when it is less busy"
    )]
    TooBusy(u64),
    /// The copy of the disks does not catch up with the guest.
    #[error(
        "the guest writes to its disks faster than they can be copied: raise the bandwidth limit, \
         use a faster network, or migrate it when it is less busy"
    )]
    DisksTooBusy,
}

/// The state of one migration.
#[derive(Debug, Clone)]
pub struct Convergence {
    downtime: Duration,
    last: Sample,
    /// The passes with the current downtime: all, and those at the strongest throttle.
    passes: (u64, u64),
    /// When the current [`DISK_PERIOD`] began.
    period_start: Duration,
    /// The largest backlog of the disks in the previous period, and in this one.
    backlog_peaks: (u64, u64),
}

impl Default for Convergence {
    fn default() -> Self {
        Self {
            downtime: DOWNTIME_FIRST,
            last: Sample::default(),
            passes: (0, 0),
            period_start: Duration::ZERO,
            backlog_peaks: (u64::MAX, 0),
        }
    }
}

impl Convergence {
    /// Returns the longest pause that is allowed now.
    pub fn downtime(&self) -> Duration {
        self.downtime
    }

    /// Takes a sample, at a time since the migration began.
    ///
    /// # Errors
    /// The migration must be aborted.
    pub fn on_sample(&mut self, sample: Sample, now: Duration) -> Result<(), ConvergenceError> {
        // The memory is sent once the disks have caught up.
        if sample.passes == 0 && sample.disk_backlog > 0 {
            self.check_disks(sample.disk_backlog, now)?;
        }
        let last = std::mem::replace(&mut self.last, sample);
        // Short passes count once for each sample, since QEMU adjusts its throttle by the second.
        if sample.passes > last.passes {
            self.passes.0 += 1;
            self.passes.1 += u64::from(last.throttle >= THROTTLE_MAX);
        }
        if self.passes.0 >= PASSES_MAX || self.passes.1 >= THROTTLED_PASSES_MAX {
            if self.downtime >= DOWNTIME_MAX {
                return Err(ConvergenceError::TooBusy(sample.throttle));
            }
            (self.downtime, self.passes) = (self.downtime * 2, (0, 0));
        }
        Ok(())
    }

    fn check_disks(&mut self, backlog: u64, now: Duration) -> Result<(), ConvergenceError> {
        let previous = self.backlog_peaks.0;
        let current = self.backlog_peaks.1.max(backlog);
        if now.saturating_sub(self.period_start) < DISK_PERIOD {
            self.backlog_peaks.1 = current;
        } else if current < previous {
            (self.period_start, self.backlog_peaks) = (now, (current, 0));
        } else {
            return Err(ConvergenceError::DisksTooBusy);
        }
        Ok(())
    }
}
