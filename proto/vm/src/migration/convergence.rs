//! Decides whether a pre-copy migration can still finish.
//!
//! QEMU pauses the guest as soon as the rest of its memory can be sent within the allowed downtime, so
//! even an idle guest is paused for that long. The first passes therefore allow less than QEMU does.
//!
//! QEMU's auto-converge throttles a guest that writes to its memory faster than that is sent. If
//! the strongest throttle is not enough, the allowed downtime is doubled, as Proxmox VE does, but
//! only up to a limit. Nothing throttles the writes to a disk that is copied, so its backlog must
//! shrink by itself.
//!
//! The source's worker passes QEMU's statistics to [`Convergence::on_sample`] during the transfer.

use std::time::Duration;

/// The longest pause during the first passes over the memory.
const DOWNTIME_FIRST: Duration = Duration::from_millis(30);

/// How many passes are tried with [`DOWNTIME_FIRST`].
const FIRST_PASSES: u64 = 3;

/// QEMU's default for the longest pause.
pub const DOWNTIME_DEFAULT: Duration = Duration::from_millis(300);

/// The most that the longest pause is raised to.
const DOWNTIME_MAX: Duration = Duration::from_millis(2400);

/// QEMU's strongest throttle, in percent.
const THROTTLE_MAX: u64 = 99;

/// How many passes over the memory are tried with each downtime, at the strongest throttle.
const THROTTLED_PASSES_MAX: u64 = 3;

/// How many passes are tried with each downtime, at any throttle. This limit is for a guest that
/// writes too slowly to be throttled further, but whose migration never quite finishes.
const PASSES_MAX: u64 = 100;

/// The length of the periods in which the disks' backlog is compared. Its peak must fall from each
/// period to the next. A period is long, so that a short burst of writes does not end a migration.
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
    last_sample: Sample,
    /// How many passes over the memory were made since `downtime` was last raised.
    passes_at_downtime: u64,
    /// How many of those passes had the strongest throttle.
    throttled_passes: u64,
    /// When the current [`DISK_PERIOD`] began.
    period_start: Duration,
    /// The largest backlog of the disks in the previous period. It starts at `u64::MAX`, so that
    /// the first period counts as progress.
    previous_backlog_peak: u64,
    /// The largest backlog of the disks in the current period.
    backlog_peak: u64,
}

impl Default for Convergence {
    fn default() -> Self {
        Self {
            downtime: DOWNTIME_FIRST,
            last_sample: Sample::default(),
            passes_at_downtime: 0,
            throttled_passes: 0,
            period_start: Duration::ZERO,
            previous_backlog_peak: u64::MAX,
            backlog_peak: 0,
        }
    }
}

impl Convergence {
    /// Returns the longest pause that is allowed now.
    pub fn downtime(&self) -> Duration {
        self.downtime
    }

    /// Takes a sample, at a time since the migration began. This can raise [`Self::downtime`].
    ///
    /// # Errors
    /// The migration must be aborted.
    pub fn on_sample(&mut self, sample: Sample, now: Duration) -> Result<(), ConvergenceError> {
        // QEMU copies the disks first, and begins its first pass over the memory only after that.
        if sample.passes == 0 && sample.disk_backlog > 0 {
            self.track_disk_backlog(sample.disk_backlog, now)?;
        }

        if sample.passes > FIRST_PASSES || sample.throttle > 0 {
            self.downtime = self.downtime.max(DOWNTIME_DEFAULT);
        }
        self.count_pass(sample);
        if self.passes_at_downtime >= PASSES_MAX || self.throttled_passes >= THROTTLED_PASSES_MAX {
            if self.downtime >= DOWNTIME_MAX {
                return Err(ConvergenceError::TooBusy(sample.throttle));
            }
            self.downtime *= 2;
            self.passes_at_downtime = 0;
            self.throttled_passes = 0;
        }
        Ok(())
    }

    /// Counts a pass if QEMU has begun one since the last sample, and remembers `sample`. Several
    /// short passes count as one, because QEMU adjusts its throttle only once per second.
    fn count_pass(&mut self, sample: Sample) {
        if sample.passes > self.last_sample.passes {
            self.passes_at_downtime += 1;
            if self.last_sample.throttle >= THROTTLE_MAX {
                self.throttled_passes += 1;
            }
        }
        self.last_sample = sample;
    }

    /// Records the backlog. At the end of a period, starts the next one if the peak has fallen, and
    /// fails otherwise.
    fn track_disk_backlog(&mut self, backlog: u64, now: Duration) -> Result<(), ConvergenceError> {
        let peak = self.backlog_peak.max(backlog);
        if now.saturating_sub(self.period_start) < DISK_PERIOD {
            self.backlog_peak = peak;
            return Ok(());
        }

        if peak >= self.previous_backlog_peak {
            return Err(ConvergenceError::DisksTooBusy);
        }
        self.period_start = now;
        self.previous_backlog_peak = peak;
        self.backlog_peak = 0;
        Ok(())
    }
}
