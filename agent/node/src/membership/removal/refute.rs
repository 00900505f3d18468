//! Handles this node's own removal, and refutes it if that is allowed.
//!
//! [`peerage_cluster::roster::Removal`] defines when a removal takes effect. A compromised member
//! could show each node only that node's own removal, which would then look like one of the few
//! that a single member may make. A node removed by a single member therefore syncs with the others
//! first. If its removal then needs a second member's confirmation, the node objects and keeps
//! running.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use peerage_cluster::roster::{Member, Roster, filter_departure_proof, member_path};
use peerage_cluster::wire::Refusal;
use peerage_crdt::Actor;
use peerage_host::clock::Clock;
use peerage_mesh::{DialError, Mesh};
use peerage_types::id::NodeId;
use rand::seq::SliceRandom;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::admission::last_membership::verify_proof;
use crate::membership::members::Members;
use crate::membership::sessions::Sessions;
use crate::replica::ReplicaHandle;

/// Maximum number of members that a removed node syncs with before it accepts its removal.
const CONSULTED_MAX: usize = 32;
const CONSULTED_AT_ONCE: usize = 8;

/// Total timeout for the syncs that a removed node runs before it accepts its removal.
const CONSULT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct RemovalRefuter {
    pub(crate) members: Members,
    pub(crate) replica: ReplicaHandle,
    pub(crate) sessions: Sessions,
    pub(crate) mesh: Mesh,
    pub(crate) clock: Clock,
}

impl RemovalRefuter {
    /// Tries to refute this node's removal, which is possible if the removal still needs a second
    /// member's confirmation. Returns whether this node remains a member.
    pub(crate) async fn try_refute_removal(&self) -> bool {
        if self.read_own_roster_entry(Member::can_refute) == Some(false)
            && let Some(by) = self.read_own_roster_entry(Member::removed_alone_by).flatten()
        {
            self.sync_with_other_members(by).await;
        }
        // The entry is read again, because the syncs may have changed it.
        if self.read_own_roster_entry(Member::is_current) == Some(true) {
            return true;
        }
        if self.read_own_roster_entry(Member::can_refute) != Some(true) {
            return false;
        }
        let actor = Actor::agent();
        let objecting = Roster::refute_edit(self.clock.now().wall_ms);
        let path = member_path(&self.members.me);
        let wants_receipts = false;
        match self.replica.write_unchecked(path, objecting, actor, wants_receipts).await {
            Ok(_) => {
                info!(
                    "this node objects to its removal, which needs a second member's confirmation"
                );
                true
            }
            Err(error) => {
                warn!(%error, "this node could not object to its removal");
                false
            }
        }
    }

    fn read_own_roster_entry<T>(&self, read: impl FnOnce(&Member) -> T) -> Option<T> {
        self.members.roster().member(&self.members.me).map(read)
    }

    /// Syncs with the reachable members, except the one that removed this node.
    async fn sync_with_other_members(&self, remover: NodeId) {
        let mut others: Vec<_> = self.members.reachable_members().into_iter().collect();
        others.retain(|other| *other != remover);
        others.shuffle(&mut rand::rng());
        others.truncate(CONSULTED_MAX);
        let syncs = stream::iter(others).map(|other| self.sync_with_member(other));
        let syncs = syncs.buffer_unordered(CONSULTED_AT_ONCE).collect::<Vec<()>>();
        // Members that do not respond in time are ignored.
        let _ = timeout(CONSULT_TIMEOUT, syncs).await;
    }

    async fn sync_with_member(&self, other: NodeId) {
        match self.mesh.connect(other).await {
            Ok(()) => drop(self.sessions.synchronise(other).await),
            Err(DialError::Refused(refusal)) => self.merge_removal_evidence(&refusal).await,
            Err(_) => {}
        }
    }

    async fn merge_removal_evidence(&self, refusal: &Refusal) {
        let evidence = verify_proof(&refusal.evidence).collect();
        let endings = filter_departure_proof(evidence, &self.members.me);
        let relay = false;
        if let Err(error) = self.replica.merge_proof(endings, relay).await {
            warn!(%error, "what a member showed of this node's removal could not be kept");
        }
    }
}
