//! Keeps the label of the data directory up to date. The label is a small file next to the journal
//! that records the node's name and its cluster.

use std::sync::Arc;
use std::time::Duration;

use peerage_node::node::Node;
use peerage_store::{Label, Store, StoreError};
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::warn;

/// Delay before the label is rewritten if only the boot number, which identifies this run of the
/// agent, has changed. The delay keeps the write from competing with startup I/O.
const BOOT_WRITE_DELAY: Duration = Duration::from_secs(2);

/// Writes the node's name and cluster to the label file, now and whenever they change.
///
/// `stored_label` is the label on disk. If only its boot number (which identifies a run of the
/// agent) is out of date, the write is delayed. A crash in between cannot cause a boot number to be
/// reused, because new ones are never lower than the current time.
pub(super) async fn keep_label_updated(
    node: Arc<Node>,
    store: Store,
    mut stored_label: Option<Label>,
) {
    let mut memberships = node.watch_membership();
    let startup_delay = sleep(BOOT_WRITE_DELAY);
    tokio::pin!(startup_delay);
    loop {
        let membership = memberships.borrow_and_update().clone();
        let roster_changes = membership.as_ref().map(|membership| {
            let mut views = membership.replica.views();
            // Mark the current roster as seen, because it is read below. Only later changes should
            // wake the loop.
            views.mark_unchanged();
            views
        });
        let datacenter = membership
            .as_ref()
            .map(|membership| (membership.datacenter, membership.roster().datacenter_name.clone()));

        let mut can_defer = false;
        // Leave the label unchanged if the node has isolated itself because another host uses the
        // same identity. Such a node has no membership, but its label should still name its
        // cluster.
        if membership.is_some() || !node.has_duplicate_identity() {
            let label = Label { name: node.name(), boot: node.boot(), datacenter };
            let has_same_names =
                stored_label.as_ref().is_some_and(|old| old.has_same_names(&label));
            can_defer = has_same_names && !startup_delay.is_elapsed();
            if !can_defer && stored_label.as_ref() != Some(&label) {
                match store.label(label.clone()).await {
                    Err(StoreError::Closed) => return,
                    Err(error) => {
                        warn!(%error, "could not write the label of the data directory")
                    }
                    Ok(()) => stored_label = Some(label),
                }
            }
        }
        drop(membership);

        tokio::select! {
            changed = memberships.changed() => if changed.is_err() { return },
            () = wait_for_roster_change(roster_changes) => {}
            () = &mut startup_delay, if can_defer => {}
        }
    }
}

/// Waits for the roster to change. Never returns if there is no roster or its sender was dropped.
async fn wait_for_roster_change<T>(roster: Option<watch::Receiver<T>>) {
    if let Some(mut roster) = roster
        && roster.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
