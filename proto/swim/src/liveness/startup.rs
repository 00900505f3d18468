//! Behaviour after a start, when all other members may be starting too, as after a power failure.
//!
//! The node first connects to only a few members, the *startup view*, and learns about the rest by
//! gossip. In a large cluster it also gives silent members more time, because their hosts are busy.

use std::time::Duration;

use super::timers::LivenessTimer;
use super::{Liveness, config};

impl Liveness {
    /// Limits the active view, unless the cluster is small enough to connect to all `members` at once.
    pub(super) fn begin_startup_view(&mut self, members: usize) {
        if members > config::STARTUP_VIEW_THRESHOLD {
            self.overlay.set_starting(true);
            self.timers
                .set(self.now + config::startup_view_time(members), LivenessTimer::ExtendView);
        }
    }

    /// Extends the active view to its full size, and contacts all of its unseen members. A slow host
    /// waits longer.
    pub(super) fn extend_view_if_due(&mut self) {
        let due = self.started
            + config::startup_view_time(self.table.len()) * self.timers.health_multiplier();
        let due = due.max(self.end_of_joins());
        if self.now < due {
            // Check again soon, because the wait shrinks as this host's health recovers.
            let next_check = due.min(self.now + config::HEARTBEAT_INTERVAL);
            return self.timers.set(next_check, LivenessTimer::ExtendView);
        }
        self.reconnect.view_extended_at = Some(self.now);
        self.overlay.set_starting(false);
        self.overlay.refresh();
        self.contact_unseen_members(usize::MAX);
    }

    /// Returns until when other nodes count as still joining. They displace this node's neighbours, so most
    /// connections of a full view would be wasted. A member that stays unseen ends that wait.
    fn end_of_joins(&self) -> Duration {
        let unseen_since = self.unknown_members().map(|index| self.table.state_since(index)).min();
        let joined_at = unseen_since.unwrap_or(self.last_join);
        if joined_at <= self.started {
            return self.started;
        }
        (joined_at + config::JOIN_GAP).min(self.started + config::STARTUP_SLOWDOWN_MAX)
    }

    /// Returns whether other members appear to be starting too: some are unseen, and one appeared
    /// recently. Their hosts are then busy, so this node keeps its longer startup timeouts.
    pub(super) fn are_others_starting(&self) -> bool {
        let last_first_seen = self.reconnect.last_first_seen;
        self.table.has_unknown()
            && last_first_seen.is_some_and(|seen_at| self.now < seen_at + config::UNKNOWN_TIMEOUT)
            && self.now < self.started + config::STARTUP_SLOWDOWN_MAX
    }

    /// Returns the factor for the timeouts of a silent member; see [`config::STARTUP_GRACE_PERIOD`].
    ///
    /// The local health multiplier does not cover this case, because it only measures this host's own
    /// stalls.
    pub(super) fn startup_grace_factor(&self) -> u32 {
        let last_start = self.reconnect.last_first_seen.unwrap_or(self.started);
        let is_in_grace_period = self.now < last_start + config::STARTUP_GRACE_PERIOD;
        if is_in_grace_period { config::startup_grace_factor(self.table.len()) } else { 1 }
    }
}
