//! The released names of methods that have been renamed. See `docs/compatibility.md`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::{BootId, Hello, StreamKind};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use tokio::sync::Semaphore;

use crate::preauth::JoinTurn;
use crate::{DialError, Mesh, PendingJoin, PerPeerLimits, Refusals, RpcError};

#[doc(hidden)]
impl Mesh {
    #[deprecated = "renamed to `is_responsive`"]
    pub async fn answers(&self, peer: NodeId, time_limit: Duration) -> bool {
        self.is_responsive(peer, time_limit).await
    }

    #[deprecated = "renamed to `request`"]
    pub async fn ask(
        &self,
        peer: NodeId,
        kind: StreamKind,
        request: &[u8],
        time_limit: Duration,
    ) -> Result<(Bytes, Duration), RpcError> {
        self.request(peer, kind, request, time_limit).await
    }

    #[deprecated = "renamed to `dial_and_request`"]
    pub async fn dial_and_ask(
        &self,
        peer: NodeId,
        kind: StreamKind,
        request: &[u8],
    ) -> Result<Bytes, RpcError> {
        self.dial_and_request(peer, kind, request).await
    }

    #[deprecated = "renamed to `reset_backoff`"]
    pub fn forgive(&self, peer: NodeId) {
        self.reset_backoff(peer);
    }

    #[deprecated = "renamed to `resolve`"]
    pub async fn found(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        self.resolve(addresses).await
    }

    #[deprecated = "renamed to `suggest_relay`"]
    pub fn heard_through(&self, peer: NodeId, through: NodeId) {
        self.suggest_relay(peer, through);
    }

    #[deprecated = "renamed to `wait_for_black_hole`"]
    pub async fn holds_back(&self, peer: NodeId) {
        self.wait_for_black_hole(peer).await;
    }

    #[deprecated = "renamed to `resolve_cached`"]
    pub fn known(&self, addresses: &[Address]) -> Vec<SocketAddr> {
        self.resolve_cached(addresses)
    }

    #[deprecated = "renamed to `fetch_hello`"]
    pub async fn look(
        &self,
        peer: NodeId,
        address: SocketAddr,
        other_boot: Option<BootId>,
        time_limit: Duration,
    ) -> Option<Hello> {
        self.fetch_hello(peer, address, other_boot, time_limit).await
    }

    #[deprecated = "renamed to `connect_at`"]
    pub async fn meet(&self, peer: NodeId, addresses: &[Address]) -> Result<(), DialError> {
        self.connect_at(peer, addresses).await
    }

    #[deprecated = "renamed to `connect_in_background`"]
    pub fn seek(&self, peer: NodeId) {
        self.connect_in_background(peer);
    }
}

#[doc(hidden)]
impl PendingJoin {
    #[deprecated = "renamed to `wait_for_join_permit`"]
    pub async fn proven(self) -> Option<JoinTurn> {
        self.wait_for_join_permit().await
    }
}

#[doc(hidden)]
impl PerPeerLimits {
    #[deprecated = "renamed to `semaphore_for_peer`"]
    pub fn of(&self, peer: NodeId) -> Arc<Semaphore> {
        self.semaphore_for_peer(peer)
    }
}

#[doc(hidden)]
impl Refusals {
    #[deprecated = "renamed to `report_port_unreachable`"]
    pub fn tell(&self, address: SocketAddr) {
        self.report_port_unreachable(address);
    }
}
