//! Publishes this node's addresses in its hello, its node metadata and its roster record.

use std::time::Duration;

use peerage_cluster::roster::{Roster, member_path};
use peerage_crdt::Actor;
use peerage_types::address::Address;
use tokio::sync::watch;
use tracing::warn;

use super::hello::HelloState;
use super::members::Members;
use super::node_meta::NodeMetaHandle;
use crate::replica::ReplicaHandle;

/// Interval for re-checking the addresses in this node's roster record. They can be wrong if an
/// earlier write failed, or if a clone of this node wrote its own.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Publishes this node's addresses at startup and after every change.
pub(super) async fn publish_addresses(
    mut addresses: watch::Receiver<Vec<Address>>,
    members: Members,
    hello_state: HelloState,
    node_meta: NodeMetaHandle,
    replica: ReplicaHandle,
) {
    loop {
        let current = addresses.borrow_and_update().clone();
        if has_no_network(&members, &current) {
            match addresses.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        hello_state.set_addresses(&current);
        node_meta.update(|own| own.addresses = current.iter().map(Address::to_string).collect());
        write_addresses_to_roster(&members, &replica, &current).await;
        if let Ok(Err(_)) = tokio::time::timeout(RECHECK_INTERVAL, addresses.changed()).await {
            return;
        }
    }
}

/// Returns whether the host has only loopback addresses while its roster record has others, as
/// happens just after the host boots. The recorded addresses are then kept, since no other host can
/// use a loopback address.
fn has_no_network(members: &Members, addresses: &[Address]) -> bool {
    let roster = members.roster();
    addresses.iter().all(Address::is_loopback)
        && roster
            .member(&members.me)
            .is_some_and(|me| !me.addresses.iter().all(Address::is_loopback))
}

/// Writes these addresses into this node's record in the roster, unless it holds them already.
async fn write_addresses_to_roster(
    members: &Members,
    replica: &ReplicaHandle,
    addresses: &[Address],
) {
    let roster = members.roster();
    let own_record = roster.member(&members.me).filter(|me| me.is_current());
    if own_record.is_none_or(|me| me.addresses == addresses) {
        return;
    }
    let actor = Actor::agent();
    let edit = Roster::addresses_edit(addresses);
    let wants_receipts = false;
    let written = replica.write(member_path(&members.me), edit, actor, wants_receipts).await;
    if let Err(error) = written {
        warn!(%error, "this node's new addresses could not be written yet");
    }
}
