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
const SETTLED: Duration = Duration::from_secs(2);

/// Writes the node's name and cluster now and whenever they change.
///
/// `kept` is the existing label. If only the boot number differs, the write is delayed. That is
/// safe because the clock provides a lower bound, so no boot number is reused.
pub(super) async fn keep(node: Arc<Node>, store: Store, mut kept: Option<Label>) {
    let mut memberships = node.memberships();
    let settled = sleep(SETTLED);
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
        let mut in_no_hurry = false;
        // A node isolated because of a duplicate identity has no membership, but keeps its label.
        if membership.is_some() || !node.has_twin() {
            let label = label(&node, datacenter);
            in_no_hurry =
                !settled.is_elapsed() && kept.as_ref().is_some_and(|kept| kept.names_as(&label));
            if !in_no_hurry && kept.as_ref() != Some(&label) {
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
            () = &mut settled, if in_no_hurry => {}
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
