//! Creates the key that encrypts the secrets of VMs on shared storages, when the first node needs it.

use std::convert::Infallible;
use std::time::Duration;

use peerage_crdt::Actor;
use peerage_inventory::record_keys::{confirmation_edit, propose_key};
use peerage_node::membership::Membership;
use peerage_types::features::Feature;
use tokio::time::Instant;
use tracing::{info, warn};

use super::identity::commit_edits;

/// How long another node may take to store a new key. The next check of the owner records tries again.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns whether every other member could decrypt the secrets, and there is one. On a single host, the
/// key would be lost together with the host.
pub(super) fn may_encrypt(membership: &Membership) -> bool {
    let roster = membership.roster();
    let mut others = roster.current().filter(|member| member.id != membership.me).peekable();
    others.peek().is_some()
        && others.all(|member| !membership.lacks_feature(&member.id, Feature::RecordKeys))
}

/// Stores a key, and lets it encrypt once another node has it.
pub(super) async fn create_key(membership: &Membership) {
    let me = membership.me;
    if membership.members.alive().iter().all(|node| *node == me) {
        return;
    }

    let roster = membership.roster();
    let wants_receipt = true;
    let proposal = membership.replica.transact(Actor::agent(), wants_receipt, move |replica, _| {
        Ok::<_, Infallible>(propose_key(replica, &roster, &mut rand::rng()))
    });
    let Ok((key_id, write)) = proposal.await else {
        return warn!("cannot store the key for the secrets of VMs");
    };
    let Some(receipts) = write.receipts else { return };
    let deadline = Instant::now() + REPLICATION_TIMEOUT;
    let holders =
        receipts.wait_for_confirmations(deadline, |nodes| nodes.iter().any(|node| *node != me));
    if holders.await.iter().all(|node| *node == me) {
        return;
    }

    match commit_edits(membership, move |_, _| vec![confirmation_edit(&key_id)]).await {
        Ok(_) => info!("created a key for the secrets of VMs"),
        Err(error) => warn!(%error, "cannot confirm the key for the secrets of VMs"),
    }
}
