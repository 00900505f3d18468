//! Authorizes peers in the hello exchange. Accepts members of this cluster, including unknown ones
//! that prove their membership.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use peerage_base::log_throttle::KeyedLogThrottle;
use peerage_base::task::spawn;
use peerage_cluster::roster::MembershipState;
use peerage_cluster::wire::{DuplicateIdentityProof, Hello, Refusal, RefusalCode};
use peerage_host::clock::Clock;
use peerage_mesh::{Gate, Verdict};
use peerage_types::address::Address;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::links::canonical;
use serde_bytes::ByteBuf;
use tokio::sync::watch;
use tracing::{debug, info};

use crate::admission::last_membership::LastMembership;
use crate::membership::{Membership, MembershipEnd};
use crate::peer_auth::duplicate_identity::DuplicateDetector;
use crate::peer_auth::membership_proof::{
    has_unknown_admission, merge_proof, refusal_for_ex_member, refusal_for_non_member,
};
use crate::peer_auth::rejection::RejectionHandler;

/// The agent's [`Gate`], for both standalone and member nodes.
#[derive(Clone)]
pub struct NodeGate {
    /// This node.
    pub me: NodeId,
    /// The membership; none while the node is standalone.
    pub membership: watch::Receiver<Option<Arc<Membership>>>,
    /// Whether the node is currently creating or joining a cluster.
    pub entering: watch::Receiver<bool>,
    /// How this node's last membership ended. `None` once it has rejoined that cluster.
    pub past: watch::Receiver<Option<Arc<LastMembership>>>,
    /// The clock.
    pub clock: Clock,
    /// Throttles log messages about nodes that reject this one.
    pub refusals: Arc<KeyedLogThrottle<(NodeId, String)>>,
}

impl NodeGate {
    fn membership(&self) -> Option<Arc<Membership>> {
        self.membership.borrow().clone()
    }

    /// Returns this node's last membership, if it was in the given cluster.
    fn last_membership_in(&self, datacenter: DataCenterId) -> Option<Arc<LastMembership>> {
        self.past.borrow().clone().filter(|past| past.datacenter == datacenter)
    }

    /// Whether a refusal proves that another host with this node's key started earlier.
    fn proves_duplicate_identity(&self, refusal: &Refusal) -> bool {
        let Some(own_boot) = self.hello().and_then(|hello| hello.boot_id()) else { return false };
        let mut proofs =
            refusal.evidence.iter().filter_map(|bytes| DuplicateIdentityProof::decode(bytes));
        refusal.code == RefusalCode::DuplicateIdentity
            && proofs.any(|proof| proof.proves_earlier_duplicate(self.me, own_boot))
    }
}

impl Gate for NodeGate {
    async fn settled(&self) {
        // An error means that the node has been dropped, so there is nothing to wait for.
        let _ = self.entering.clone().wait_for(|entering| !entering).await;
    }

    fn hello(&self) -> Option<Hello> {
        let membership = self.membership()?;
        let hello = membership.hello();
        Some(Hello { wall_ms: self.clock.now().wall_ms, ..hello })
    }

    async fn judge(&self, peer: NodeId, hello: &Hello, remote: SocketAddr) -> Verdict {
        let Some(membership) = self.membership() else {
            let code = RefusalCode::Standalone;
            return Verdict::Refuse(match self.last_membership_in(hello.datacenter) {
                Some(past) => past.refusal(code),
                None => Refusal::new(code, "this node is standalone"),
            });
        };
        if peer == self.me {
            let message = "this host has the same node.key: one of the two is a clone of the other";
            return Verdict::Refuse(Refusal::new(RefusalCode::DuplicateIdentity, message));
        }

        let roster = membership.roster();
        if hello.datacenter != membership.datacenter {
            let message = format!(
                "this node belongs to {} ({})",
                roster.datacenter_name,
                membership.datacenter.short()
            );
            let past = self.last_membership_in(hello.datacenter);
            let evidence = past.map(|past| past.evidence.clone()).unwrap_or_default();
            let refusal = Refusal::new(RefusalCode::WrongDataCenter, message);
            return Verdict::Refuse(Refusal { evidence, ..refusal });
        }
        if !roster.is_current(&peer)
            && let Err(refusal) = check_proof(&membership, peer, &hello.proof).await
        {
            return Verdict::Refuse(refusal);
        }
        match DuplicateDetector::new(&membership).check_unique_identity(peer, hello, remote).await {
            Ok(()) => Verdict::Welcome,
            Err(refusal) => Verdict::Refuse(refusal),
        }
    }

    fn is_member_address(&self, address: IpAddr) -> bool {
        let Some(membership) = self.membership() else { return false };
        let roster = membership.roster();
        roster.current().any(|member| {
            let advertised = member.addresses.iter().filter_map(Address::ip);
            if has_ip(advertised.chain(member.seen.iter().copied()), address) {
                return true;
            }
            let has_host_name = member.addresses.iter().any(|at| at.name().is_some());
            has_host_name && has_ip(membership.mesh.resolve_cached(&member.addresses), address)
        })
    }

    fn refused(&self, peer: NodeId, refusal: Refusal) {
        let Some(membership) = self.membership() else { return };
        let refusals = self.refusals.clone();
        let is_duplicate = self.proves_duplicate_identity(&refusal);
        spawn(async move {
            let name = membership.roster().name_of(&peer);
            match refusal.code {
                // Log at debug level only: the peer has left or is still joining, and both are
                // reported as events anyway.
                RefusalCode::Standalone => debug!("{name} does not take this node in: {refusal}"),
                _ => {
                    if let Some(repeated) = refusals.record((peer, refusal.to_string())) {
                        info!("{name} does not take this node in: {refusal}{repeated}");
                    }
                }
            }
            RejectionHandler { membership: &membership }.handle_refusal(peer, &refusal).await;
            if is_duplicate && membership.roster().is_current(&peer) {
                membership
                    .end(MembershipEnd::DuplicateIdentity { by: name, cause: refusal.message });
            }
        });
    }
}

fn has_ip(addresses: impl IntoIterator<Item = SocketAddr>, ip: IpAddr) -> bool {
    addresses.into_iter().any(|at| canonical(at).ip() == ip)
}

/// Checks that a node that is unknown here, or has rejoined after leaving, proves its admission.
async fn check_proof(
    membership: &Membership,
    peer: NodeId,
    proof: &[ByteBuf],
) -> Result<(), Refusal> {
    let replica = &membership.replica;
    merge_proof(replica, proof).await;
    let roster = membership.roster();
    match roster.member(&peer).map(|member| &member.standing) {
        Some(MembershipState::Member) => Ok(()),
        // The peer rejoined, but was admitted by a node that was no longer a member. Give that as
        // the reason, since the peer already knows about its own earlier leave.
        Some(MembershipState::Left(_)) if has_unknown_admission(replica, proof).await => {
            Err(refusal_for_non_member(replica, &roster, proof).await)
        }
        Some(standing) => {
            membership.removal_notifier.dial_back_removed_node(peer);
            Err(refusal_for_ex_member(replica, &roster, peer, standing).await)
        }
        None => Err(refusal_for_non_member(replica, &roster, proof).await),
    }
}
