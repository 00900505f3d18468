//! The interface through which the mesh asks its owner which peers to accept.
//!
//! The mesh knows nothing of the roster. The hello exchange calls the [`Gate`] on both ends.

use std::net::{IpAddr, SocketAddr};

use futures_util::future::BoxFuture;
use peerage_cluster::wire::{Hello, Refusal, RefusalCode};
use peerage_types::id::NodeId;

/// Authorizes peers and supplies this node's hello.
pub trait Gate: Send + Sync + 'static {
    /// Waits until this node is ready to respond to hellos. While a node joins, other members can
    /// learn of its admission before it does. Their connections then wait here, up to the hello
    /// timeout, instead of being rejected.
    fn settled(&self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Returns this node's current hello, or `None` if it is not in a cluster and so neither dials
    /// nor accepts members. Called for every connection, because the hello carries the wall clock.
    fn hello(&self) -> Option<Hello>;

    /// Decides whether to accept a node that has proved its key and connects from `remote`. Checks
    /// the cluster, the membership proof and for duplicate identities. The protocol version has
    /// already been checked.
    fn judge(
        &self,
        peer: NodeId,
        hello: &Hello,
        remote: SocketAddr,
    ) -> impl Future<Output = Verdict> + Send;

    /// Called when a dialled peer rejects this node. The evidence in the refusal is not verified
    /// yet.
    fn refused(&self, peer: NodeId, refusal: Refusal);

    /// Returns whether `address` is a known address of a member. Connections from such addresses
    /// can use reserved handshake slots when unauthenticated peers have taken the others.
    fn is_member_address(&self, _address: IpAddr) -> bool {
        false
    }
}

/// A gate that rejects all peers and has no hello, for a mesh that only dials the join protocol.
#[derive(Debug, Clone, Copy)]
pub struct ClosedGate;

impl Gate for ClosedGate {
    fn hello(&self) -> Option<Hello> {
        None
    }

    async fn judge(&self, _peer: NodeId, _hello: &Hello, _remote: SocketAddr) -> Verdict {
        Verdict::Refuse(Refusal::new(RefusalCode::Standalone, "this node accepts no connections"))
    }

    fn refused(&self, _peer: NodeId, _refusal: Refusal) {}
}

/// The decision of a [`Gate`] about a peer.
#[derive(Debug, Clone)]
pub enum Verdict {
    /// The peer is accepted as a member.
    Welcome,
    /// The peer is rejected and is sent this refusal.
    Refuse(Refusal),
}

/// [`Gate`] with its futures boxed, which makes it dyn-compatible. Every gate implements it, so the
/// pool can store one without being generic.
pub(crate) trait DynGate: Send + Sync {
    fn settled(&self) -> BoxFuture<'_, ()>;
    fn hello(&self) -> Option<Hello>;
    fn judge<'a>(
        &'a self,
        peer: NodeId,
        hello: &'a Hello,
        remote: SocketAddr,
    ) -> BoxFuture<'a, Verdict>;
    fn refused(&self, peer: NodeId, refusal: Refusal);
    fn is_member_address(&self, address: IpAddr) -> bool;
}

impl<G: Gate> DynGate for G {
    fn settled(&self) -> BoxFuture<'_, ()> {
        Box::pin(Gate::settled(self))
    }

    fn hello(&self) -> Option<Hello> {
        Gate::hello(self)
    }

    fn judge<'a>(
        &'a self,
        peer: NodeId,
        hello: &'a Hello,
        remote: SocketAddr,
    ) -> BoxFuture<'a, Verdict> {
        Box::pin(Gate::judge(self, peer, hello, remote))
    }

    fn refused(&self, peer: NodeId, refusal: Refusal) {
        Gate::refused(self, peer, refusal);
    }

    fn is_member_address(&self, address: IpAddr) -> bool {
        Gate::is_member_address(self, address)
    }
}
