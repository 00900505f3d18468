//! Fault injection for selected ACME requests.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use super::log::{Call, Logged};
use crate::eventually;
use crate::patience::LATER;

/// The fault to inject into a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mishap {
    /// Responds with 429 and a Retry-After of this many seconds.
    RateLimit(u64),
    /// Responds with 503 and a Retry-After of this many seconds.
    Overload(u64),
    /// Responds with 502 and an HTML page, like a load balancer.
    Html,
    /// Closes the connection before the request reaches pebble.
    DropRequest,
    /// The connection closes after pebble has answered.
    DropReply,
    /// Holds the request back from pebble for as long as the fault is active.
    HoldRequest,
    /// Holds pebble's response back for as long as the fault is active.
    HoldReply,
}

/// Keeps a fault active until dropped. Held messages are lost unless they are
/// [released](Trap::release).
#[derive(Debug)]
#[must_use]
pub struct Trap(pub(super) Arc<Rule>);

impl Trap {
    /// Waits until a request triggers the fault, and returns the client's address.
    #[track_caller]
    pub fn sprung(&self) -> IpAddr {
        *eventually("a request triggers the fault", LATER, || self.0.victim.get().ok_or(&self.0))
    }

    /// Ends the fault and forwards the held messages.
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
    /// Matches requests by resource and order names. `None` matches all requests.
    pub(super) only: Option<(Call, String)>,
    pub(super) mishap: Mishap,
    pub(super) victim: OnceLock<IpAddr>,
    /// Set when the fault ends: true if held messages are to be forwarded.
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

    /// Triggers the fault, and returns whether the connection stays open.
    pub(super) fn spring(&self, victim: IpAddr) -> bool {
        let _ = self.victim.set(victim);
        match self.mishap {
            Mishap::DropRequest | Mishap::DropReply => false,
            Mishap::HoldRequest | Mishap::HoldReply => *self.is_released.wait(),
            Mishap::RateLimit(_) | Mishap::Overload(_) | Mishap::Html => true,
        }
    }
}
