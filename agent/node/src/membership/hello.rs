//! This node's hello: its identity, addresses and membership proof.

use peerage_cluster::roster::{Member, admission_chain, refutation_of};
use peerage_cluster::wire::{Hello, encode_proof};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use tokio::sync::watch;

use crate::admission::last_membership::PROOF_CHANGES_MAX;
use crate::replica::ReplicaHandle;

/// Maximum number of admission records that a hello carries as proof of membership. It is one below
/// the limit, to leave space for this node's objection to a pending removal.
const PROOF_LINKS: usize = PROOF_CHANGES_MAX - 1;

/// The hello message that this node sends on new connections, kept up to date with the roster and
/// its addresses.
#[derive(Clone)]
pub(super) struct HelloState {
    me: NodeId,
    replica: ReplicaHandle,
    hello: watch::Sender<Hello>,
}

impl HelloState {
    /// Creates the state from an initial `hello`. [`HelloState::refresh_from_roster`] fills in the name and the
    /// proof.
    pub(super) fn new(me: NodeId, replica: ReplicaHandle, hello: Hello) -> Self {
        Self { me, replica, hello: watch::Sender::new(hello) }
    }

    /// Returns the current hello, without the wall clock.
    pub(super) fn hello(&self) -> Hello {
        let digest = self.replica.progress().borrow().digest.clone();
        Hello { digest: Some(digest), ..self.hello.borrow().clone() }
    }

    /// Updates the node name and the membership proof in the hello from the roster. The proof
    /// includes this node's objection to a pending removal, if there is one.
    pub(super) async fn refresh_from_roster(&self) {
        let me = self.me;
        let roster = self.replica.views().borrow().roster.clone();
        let is_removal_pending = roster.member(&me).and_then(Member::pending_removal).is_some();
        let proof = self.replica.read(move |replica| {
            let objection = refutation_of(replica, &me).filter(|_| is_removal_pending);
            let chain = admission_chain(replica, &me, PROOF_LINKS);
            objection.into_iter().chain(chain).collect::<Vec<_>>()
        });
        let proof = encode_proof(&proof.await.unwrap_or_default());
        self.hello.send_modify(|hello| {
            hello.name = roster.name_of(&me);
            hello.proof = proof;
        });
    }

    pub(super) fn set_addresses(&self, addresses: &[Address]) {
        self.hello.send_modify(|hello| hello.addresses = addresses.to_vec());
    }

    /// Whether this node advertises any non-loopback address.
    pub(super) fn has_external_address(&self) -> bool {
        self.hello.borrow().addresses.iter().any(|at| !at.is_loopback())
    }
}
