//! Records which Proxmox VE guests this node has hosted, so that their tags and permissions follow
//! them when they migrate.

use std::time::Duration;

use peerage_crdt::Actor;
use peerage_node::membership::Membership;
use tokio::sync::watch;
use tokio::time::sleep;

use super::local::LocalGuests;

/// Delay before a failed write is tried again.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Keeps this node's record up to date. Writes only when a guest is new to this node.
pub(super) async fn record_hosted_guests(
    mut local_guests: watch::Receiver<LocalGuests>,
    membership: &Membership,
) {
    loop {
        let inventory = local_guests.borrow_and_update().inventory.clone();
        let access = membership.replica.views().borrow().access.clone();
        if let Some((path, edit)) = access.pve_hosts().edit(&membership.me, &inventory.guests)
            && membership.replica.write(path, edit, Actor::agent(), false).await.is_err()
        {
            sleep(RETRY_DELAY).await;
            continue;
        }
        if local_guests.changed().await.is_err() {
            return;
        }
    }
}
