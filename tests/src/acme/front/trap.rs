//! What goes wrong with chosen requests.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use super::log::{Call, Logged};
use crate::eventually;
use crate::patience::LATER;

/// What happens to a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mishap {
    /// It gets 429, with a Retry-After of so many seconds.
    RateLimit(u64),
    /// It gets 503, with a Retry-After of so many seconds.
    Overload(u64),
    /// It gets 502 and a page in HTML, as from a load balancer.
    Html,
    /// The connection closes before pebble gets it.
    DropRequest,
    /// The connection closes after pebble has answered.
    DropReply,
    /// It hangs before pebble gets it, as long as the trap lasts.
    HoldRequest,
    /// Pebble's reply hangs, as long as the trap lasts.
    HoldReply,
}

/// A mishap that lasts as long as this value. What it holds is lost, unless it is [released](Trap::release).
#[derive(Debug)]
#[must_use]
pub struct Trap(pub(super) Arc<Rule>);

impl Trap {
    /// Waits until the mishap has happened, and tells to whom.
    #[track_caller]
    pub fn sprung(&self) -> IpAddr {
        *eventually("a request meets the mishap", LATER, || self.0.victim.get().ok_or(&self.0))
    }

    /// Lets what it holds go on.
    pub fn release(self) {
        let _ = self.0.is_released.set(true);
    }
}

impl Drop for Trap {
    fn drop(&mut self) {
        let _ = self.0.is_released.set(false);
    }
}

#[derive(Debug)]
pub(super) struct Rule {
    /// The one request that is meant, by its call and its names; all requests where it is `None`.
    pub(super) only: Option<(Call, String)>,
    pub(super) mishap: Mishap,
    pub(super) victim: OnceLock<IpAddr>,
    /// Set when the trap ends.
    is_released: OnceLock<bool>,
}

impl Rule {
    pub(super) fn new(only: Option<(Call, String)>, mishap: Mishap) -> Arc<Self> {
        Arc::new(Self { only, mishap, victim: OnceLock::new(), is_released: OnceLock::new() })
    }

    pub(super) fn catches(&self, request: &Logged) -> bool {
        let is_meant =
            |(call, names): &(Call, String)| *call == request.call && *names == request.names;
        self.is_released.get().is_none() && self.only.as_ref().is_none_or(is_meant)
    }

    /// Lets the mishap happen, and tells whether the connection survives it.
    pub(super) fn spring(&self, victim: IpAddr) -> bool {
        let _ = self.victim.set(victim);
        match self.mishap {
            Mishap::DropRequest | Mishap::DropReply => false,
            Mishap::HoldRequest | Mishap::HoldReply => *self.is_released.wait(),
            Mishap::RateLimit(_) | Mishap::Overload(_) | Mishap::Html => true,
        }
    }
}
