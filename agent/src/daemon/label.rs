//! Maintains the label next to the journal that identifies the data directory: the node's name and
//! its cluster.

use std::sync::Arc;
use std::time::Duration;

use peerage_proto::id::DataCenterId;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

use crate::node::Node;
use crate::store::{Label, Store, StoreError};

/// Delay before a new boot number is written, so that it does not compete with startup I/O.
const BOOT_WRITE_DELAY: Duration = Duration::from_secs(2);

/// Writes the node's name and cluster now and whenever they change.
///
/// `kept` is the existing label. If only the boot number differs, the write is delayed. That is
/// safe because the clock provides a lower bound, so no boot number is reused.
pub(super) async fn maintain(node: Arc<Node>, store: Store, mut kept: Option<Label>) {
    let mut memberships = node.watch_membership();
    let settled = sleep(BOOT_WRITE_DELAY);
    tokio::pin!(settled);
    loop {
        let membership = memberships.borrow_and_update().clone();
        let roster = membership.as_ref().map(|membership| {
            let mut views = membership.replica.views();
            // The current roster is read below.
            views.mark_unchanged();
            views
        });
        let datacenter = membership
            .as_ref()
            .map(|membership| (membership.datacenter, membership.roster().datacenter_name.clone()));
        let mut can_defer = false;
        // A node isolated because of a duplicate identity has no membership, but keeps its label.
        if membership.is_some() || !node.has_duplicate_identity() {
            let label = label(&node, datacenter);
            can_defer = !settled.is_elapsed()
                && kept.as_ref().is_some_and(|kept| kept.has_same_names(&label));
            if !can_defer && kept.as_ref() != Some(&label) {
                match store.label(label.clone()).await {
                    Err(StoreError::Closed) => return,
                    Err(error) => {
                        warn!(%error, "could not write the label of the data directory")
                    }
                    Ok(()) => kept = Some(label),
                }
            }
        }
        drop(membership);
        tokio::select! {
            changed = memberships.changed() => if changed.is_err() { return },
            () = changed(roster) => {}
            () = &mut settled, if can_defer => {}
        }
    }
}

fn label(node: &Node, datacenter: Option<(DataCenterId, String)>) -> Label {
    Label { name: node.name(), boot: node.boot(), datacenter }
}

/// Waits for the roster to change. Never returns if there is no roster or its sender was dropped.
async fn changed<T>(roster: Option<watch::Receiver<T>>) {
    if let Some(mut roster) = roster
        && roster.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
