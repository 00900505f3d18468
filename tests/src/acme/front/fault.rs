//! Fault injection for selected ACME requests.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use super::log::{AcmeResource, LoggedRequest};
use crate::eventually;
use crate::wait::LATER;

/// The fault to inject into a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AcmeFault {
    /// Responds with 429 and a Retry-After of this many seconds.
    RateLimit(u64),
    /// Responds with 503 and a Retry-After of this many seconds.
    Overload(u64),
    /// Responds with 502 and an HTML page, like a load balancer.
    Html,
    /// Closes the connection before the request reaches the CA.
    DropRequest,
    /// Closes the connection after the CA has processed the request, without forwarding the
    /// response.
    DropReply,
    /// Delays the request on its way to the CA for as long as the fault is active.
    HoldRequest,
    /// Delays the CA's response for as long as the fault is active.
    HoldReply,
    /// Validates nothing, and leaves each challenge pending with an error, as step-ca does when it
    /// cannot connect (`storeError` in its `acme/challenge.go`).
    PendingWithError,
}

/// Keeps an injected fault active until dropped. Requests and responses that the fault has delayed
/// are discarded, unless [`release`](Self::release) is called.
#[derive(Debug)]
#[must_use]
pub struct FaultGuard(pub(super) Arc<FaultRule>);

impl FaultGuard {
    /// Waits until a request triggers the fault, and returns the client's address.
    #[track_caller]
    pub fn wait_triggered(&self) -> IpAddr {
        *eventually("a request triggers the fault", LATER, || {
            self.0.affected_client.get().ok_or(&self.0)
        })
    }

    /// Ends the fault and forwards the requests and responses that it has delayed.
    pub fn release(self) {
        let _ = self.0.is_released.set(true);
    }
}

impl Drop for FaultGuard {
    fn drop(&mut self) {
        let _ = self.0.is_released.set(false);
    }
}

#[derive(Debug)]
pub(super) struct FaultRule {
    /// Limits the fault to requests for this ACME resource and these domain names. `None` matches
    /// all requests.
    pub(super) filter: Option<(AcmeResource, String)>,
    pub(super) fault: AcmeFault,
    pub(super) affected_client: OnceLock<IpAddr>,
    /// Set when the fault ends: `true` to forward the delayed messages, `false` to discard them.
    is_released: OnceLock<bool>,
}

impl FaultRule {
    pub(super) fn new(filter: Option<(AcmeResource, String)>, fault: AcmeFault) -> Arc<Self> {
        Arc::new(Self {
            filter,
            fault,
            affected_client: OnceLock::new(),
            is_released: OnceLock::new(),
        })
    }

    pub(super) fn matches(&self, request: &LoggedRequest) -> bool {
        let is_match = |(call, names): &(AcmeResource, String)| {
            *call == request.call && *names == request.names
        };
        self.is_released.get().is_none() && self.filter.as_ref().is_none_or(is_match)
    }

    /// Triggers the fault, and returns whether the connection stays open.
    pub(super) fn trigger(&self, client_address: IpAddr) -> bool {
        let _ = self.affected_client.set(client_address);
        match self.fault {
            AcmeFault::DropRequest | AcmeFault::DropReply => false,
            AcmeFault::HoldRequest | AcmeFault::HoldReply => *self.is_released.wait(),
            AcmeFault::RateLimit(_)
            | AcmeFault::Overload(_)
            | AcmeFault::Html
            | AcmeFault::PendingWithError => true,
        }
    }
}
