//! Path selection: failover from an unresponsive path, and upgrade to the best working one.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use peerage_types::address::Address;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;

use super::address_book::{PeerAddrs, RosterAddrs, addresses_better_than_path};
use super::path::Path;

/// Backoff between failover attempts to an unresponsive peer.
const FAILOVER_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));

/// Initial delay before trying to move a connection to a better path.
const UPGRADE_DELAY: Duration = Duration::from_secs(1);

/// Maximum delay before trying a better path or one with a larger MTU.
pub const UPGRADE_DELAY_MAX: Duration = Duration::from_secs(10);

/// Maximum delay between attempts on better addresses at which the peer was never reached. It is
/// long because many hosts advertise addresses that some peers can never reach.
const UNPROVEN_WAIT_MAX: Duration = Duration::from_secs(120);

/// The health of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Condition {
    /// The current path.
    pub path: Path,
    /// Whether this node opened the connection.
    pub dialled: bool,
    /// Whether the connection is suspect because the peer does not respond.
    pub is_doubted: bool,
    /// Whether the path drops large packets.
    pub is_stalled: bool,
}

/// The path change that a connection needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PathAction {
    /// No change is needed: the peer responds, and no path is better.
    Nothing,
    /// Fail over to any working path, because this one is unresponsive.
    Rescue {
        /// The relay of the unresponsive path, if any. The new path must not use it.
        not_through: Option<NodeId>,
    },
    /// Move to any other working path, because this one drops large packets. Handshake packets are
    /// large, so a successful handshake proves that the new path's MTU suffices.
    Wider,
    /// Upgrade to a better direct path.
    Better {
        /// The addresses to dial, best first.
        addresses: Vec<Address>,
        /// The longest wait between two attempts.
        wait_max: Duration,
    },
}

/// Returns the path change that a connection in this condition needs.
pub(super) fn select_path_action(
    Condition { path, dialled, is_doubted, is_stalled }: Condition,
    addrs: &PeerAddrs,
    roster: RosterAddrs,
    resolve_ips: impl Fn(&[Address]) -> Vec<SocketAddr>,
) -> PathAction {
    if is_doubted {
        return PathAction::Rescue { not_through: path.relay() };
    }
    if is_stalled {
        return PathAction::Wider;
    }
    let known = addrs.addresses_by_preference(roster);
    let better = addresses_better_than_path(path, dialled, resolve_ips(&known));
    let mut addresses: Vec<Address> = better.iter().copied().map(Address::Ip).collect();
    // On a relayed path, also keep trying DNS names that do not resolve yet, because they might
    // give a direct path later.
    if !path.is_direct() {
        addresses.extend(known.into_iter().filter(|address| {
            address.name().is_some() && resolve_ips(slice::from_ref(address)).is_empty()
        }));
    }
    if addresses.is_empty() {
        return PathAction::Nothing;
    }
    let would_end_relaying = !path.is_direct() && !better.is_empty();
    let is_promising = would_end_relaying || addrs.was_reached_at_any(&better);
    let wait_max = if is_promising { UPGRADE_DELAY_MAX } else { UNPROVEN_WAIT_MAX };
    PathAction::Better { addresses, wait_max }
}

/// Counts consecutive failed attempts to move a peer's connection to another path.
#[derive(Debug, Default)]
pub struct Attempts {
    failovers: u32,
    upgrades: u32,
}

impl Attempts {
    /// Records the result of a failover. Returns the delay before the next attempt if the peer was
    /// not reached.
    pub fn record_failover_result(&mut self, is_reached: bool, jitter: f64) -> Option<Duration> {
        if is_reached {
            *self = Self::default();
            return None;
        }
        let wait = FAILOVER_BACKOFF.jittered_wait(self.failovers, jitter);
        self.failovers = self.failovers.saturating_add(1);
        Some(wait)
    }

    /// Returns the delay before the next attempt to move to a better path. The delay grows with the
    /// failed attempts, and with the number of consecutive times that a new path failed soon after
    /// the move.
    pub fn upgrade_delay(&self, wait_max: Duration, early_failures: u32, jitter: f64) -> Duration {
        Backoff::new(UPGRADE_DELAY, wait_max)
            .jittered_wait(self.upgrades.max(early_failures), jitter)
    }

    /// Records the result of a path upgrade.
    pub fn record_upgrade_result(&mut self, has_moved: bool) {
        let upgrades = if has_moved { 0 } else { self.upgrades.saturating_add(1) };
        *self = Self { failovers: 0, upgrades };
    }
}
