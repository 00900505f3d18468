//! What this node says first to a peer: who it is, where it is reached, and how it was admitted.

use peerage_cluster::roster::{Member, admission_chain, objection_of};
use peerage_cluster::wire::{Hello, proof};
use peerage_types::address::Address;
use peerage_types::id::NodeId;
use tokio::sync::watch;

use crate::admission::past::PROOF_CHANGES_MAX;
use crate::replica::ReplicaHandle;

/// How many admissions a hello shows: this node's, and those that led to it. Its objection to a
/// removal may come before them.
const PROOF_LINKS: usize = PROOF_CHANGES_MAX - 1;

/// The hello of a member, which follows the roster and this node's addresses.
#[derive(Clone)]
pub(super) struct Greeting {
    me: NodeId,
    replica: ReplicaHandle,
    hello: watch::Sender<Hello>,
}

impl Greeting {
    /// A greeting of this node, beginning with `hello`. The name and the proof in it are set by
    /// [`Greeting::renew`].
    pub(super) fn new(me: NodeId, replica: ReplicaHandle, hello: Hello) -> Self {
        Self { me, replica, hello: watch::Sender::new(hello) }
    }

    /// The hello as of now; the clock in it is not set.
    pub(super) fn hello(&self) -> Hello {
        let digest = self.replica.progress().borrow().digest.clone();
        Hello { digest: Some(digest), ..self.hello.borrow().clone() }
    }

    /// Takes this node's name and its admission from the roster, and its objection to a removal that
    /// waits.
    pub(super) async fn renew(&self) {
        let me = self.me;
        let roster = self.replica.views().borrow().roster.clone();
        let objects = roster.member(&me).and_then(Member::asked_out).is_some();
        let shown = self.replica.read(move |replica| {
            let objection = objection_of(replica, &me).filter(|_| objects);
            let chain = admission_chain(replica, &me, PROOF_LINKS);
            objection.into_iter().chain(chain).collect::<Vec<_>>()
        });
        let shown = proof(&shown.await.unwrap_or_default());
        self.hello.send_modify(|hello| {
            hello.name = roster.name_of(&me);
            hello.proof = shown;
        });
    }

    /// Says from now on that this node is reached at these addresses.
    pub(super) fn move_to(&self, addresses: &[Address]) {
        self.hello.send_modify(|hello| hello.addresses = addresses.to_vec());
    }

    /// Whether this node announces an address at which other hosts can reach it: one that is not a
    /// loopback address.
    pub(super) fn leads_other_hosts_here(&self) -> bool {
        self.hello.borrow().addresses.iter().any(|at| !at.is_loopback())
    }
}
