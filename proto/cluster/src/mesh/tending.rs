//! When a connection moves: away from a path that does not answer, and back to the best path that
//! does.

use std::net::SocketAddr;
use std::slice;
use std::time::Duration;

use peerage_types::address::Address;
use peerage_types::backoff::Backoff;
use peerage_types::id::NodeId;

use super::path::Path;
use super::whereabouts::{Places, Whereabouts, better_than};

/// The waits between two attempts at a peer that does not answer.
const BETWEEN_RESCUES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(5));

/// The first wait before a better path is tried.
const BETTERMENT_WAIT: Duration = Duration::from_secs(1);

/// The longest wait before a better or a wider path is tried.
pub const BETTERMENT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The longest wait before addresses are tried at which the peer was never reached. Many hosts have
/// addresses that lead nowhere from here.
const UNPROVEN_WAIT_MAX: Duration = Duration::from_secs(120);

/// How a connection is doing.
#[derive(Debug, Clone, Copy)]
pub struct Condition {
    /// The path that it is on.
    pub path: Path,
    /// Whether this node dialled.
    pub dialled: bool,
    /// Whether the peer does not answer.
    pub is_doubted: bool,
    /// Whether nothing large gets through.
    pub is_stalled: bool,
}

/// What the path to a peer needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Want {
    /// Nothing: the peer answers, and no path is better.
    Nothing,
    /// Any path that answers, since this one does not.
    Rescue {
        /// A detour must not lead through this member.
        not_through: Option<NodeId>,
    },
    /// Any other path that answers and lets large data through, since this one does not. The
    /// packets that begin a connection are large, so a path on which a connection begins is wide
    /// enough.
    Wider,
    /// A direct path that is better than this one.
    Better {
        /// Where the peer is to be dialled, the best first.
        addresses: Vec<Address>,
        /// The longest wait between two attempts.
        wait_max: Duration,
    },
}

/// What a connection in this condition needs.
pub(super) fn want(
    Condition { path, dialled, is_doubted, is_stalled }: Condition,
    whereabouts: &Whereabouts,
    roster: Places,
    known: impl Fn(&[Address]) -> Vec<SocketAddr>,
) -> Want {
    if is_doubted {
        return Want::Rescue { not_through: path.between() };
    }
    if is_stalled {
        return Want::Wider;
    }
    let all = whereabouts.addresses(roster);
    let better = better_than(path, dialled, known(&all));
    // A name that leads nowhere now may lead to a direct path later.
    let is_unknown = |at: &Address| at.name().is_some() && known(slice::from_ref(at)).is_empty();
    let unknown = all.into_iter().filter(|at| !path.is_direct() && is_unknown(at));
    let addresses: Vec<Address> = better.iter().copied().map(Address::Ip).chain(unknown).collect();
    if addresses.is_empty() {
        return Want::Nothing;
    }
    let is_near = !path.is_direct() && !better.is_empty();
    let wait_max = match is_near || whereabouts.is_proven(&better) {
        true => BETTERMENT_WAIT_MAX,
        false => UNPROVEN_WAIT_MAX,
    };
    Want::Better { addresses, wait_max }
}

/// How many attempts at another path to one peer have failed in a row.
#[derive(Debug, Default)]
pub struct Attempts {
    rescues: u32,
    betterments: u32,
}

impl Attempts {
    /// A rescue has ended. Tells how long to wait for the next one, if the peer was not reached.
    pub fn after_rescue(&mut self, is_reached: bool, draw: f64) -> Option<Duration> {
        if is_reached {
            *self = Self::default();
            return None;
        }
        let wait = BETWEEN_RESCUES.drawn(self.rescues, draw);
        self.rescues = self.rescues.saturating_add(1);
        Some(wait)
    }

    /// How long to wait before a better path is tried. `falls` says how often in a row a path was
    /// lost soon after the connection had moved to it.
    pub fn before_betterment(&self, wait_max: Duration, falls: u32, draw: f64) -> Duration {
        Backoff::new(BETTERMENT_WAIT, wait_max).drawn(self.betterments.max(falls), draw)
    }

    /// An attempt at a better path has ended.
    pub fn after_betterment(&mut self, has_moved: bool) {
        let betterments = if has_moved { 0 } else { self.betterments.saturating_add(1) };
        *self = Self { rescues: 0, betterments };
    }
}
