//! Pushes: sends new changes to members immediately, and merges the changes that peers push.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use peerage_crdt::sync::{PushFrame, chunks, push_targets};
use peerage_crdt::{Dot, Replica, SignedChange};
use peerage_swim::overlay::ActiveView;
use peerage_types::id::NodeId;
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::replica::error::SyncError;
use crate::replica::handle::PushInfo;
use crate::replica::receipts::Receipts;
use crate::replica::routing::TreeRouter;
use crate::replica::verification::VerifiedChanges;
use crate::replica::{ReplicaHandle, Views};

/// Maximum time that a pushed change waits for a dependency that is still in flight.
const REORDER_WAIT_MAX: Duration = Duration::from_secs(1);

/// A queue of outgoing frames for peers.
pub trait Outbox: Send + Sync + 'static {
    /// Queues a frame for a peer, dialling it if necessary. Never blocks. If the peer is
    /// unreachable the frame is dropped, and anti-entropy repairs the loss.
    fn enqueue(&self, peer: NodeId, frame: Bytes);
}

/// Pushes committed changes to other members.
pub struct Pusher<B> {
    me: NodeId,
    outbox: Arc<B>,
    others: Vec<NodeId>,
    views: watch::Receiver<Views>,
    active_view: watch::Receiver<ActiveView>,
    /// The broadcast trees. If `None`, all changes are gossiped to random members.
    router: Option<TreeRouter>,
    rng: StdRng,
}

impl<B: Outbox> Pusher<B> {
    /// Creates a pusher that sends from `me` to the members of the roster in `views`.
    pub fn new(
        me: NodeId,
        outbox: Arc<B>,
        mut views: watch::Receiver<Views>,
        active_view: watch::Receiver<ActiveView>,
        seed: u64,
    ) -> Self {
        let others = views.borrow_and_update().roster.others(me).collect();
        let rng = StdRng::seed_from_u64(seed);
        Self { me, outbox, others, views, active_view, router: None, rng }
    }

    /// Sends settings along broadcast trees, if the cluster is too large for a full mesh.
    pub(crate) fn with_router(self, router: TreeRouter) -> Self {
        Self { router: Some(router), ..self }
    }

    /// Queues changes for this node's push targets. With `receipt`, they are asked to confirm that
    /// they have stored them. `gc_watermark_id` names this node's GC watermark.
    pub fn push(&mut self, changes: &[SignedChange], receipt: bool, gc_watermark_id: u64) {
        let mut departed = Vec::new();
        if self.views.has_changed().unwrap_or(false) {
            let roster = &self.views.borrow_and_update().roster;
            let current_others = roster.others(self.me).collect();
            let previous_others = std::mem::replace(&mut self.others, current_others);
            if previous_others != self.others
                && let Some(router) = &mut self.router
            {
                router.clear();
            }
            // Also send to nodes that just left or were removed, so that they learn that their
            // membership ended.
            departed.extend(previous_others.into_iter().filter(|node| !roster.is_current(node)));
        }

        let active_view = self.active_view.borrow();
        let uses_trees = active_view.is_partial && !receipt;
        if uses_trees && let Some(router) = &mut self.router {
            let relay = true;
            for (recipients, changes) in
                router.route(changes, &self.others, &active_view, &mut self.rng)
            {
                self.send(&recipients, &changes, relay, receipt, gc_watermark_id);
            }
            return self.send(&departed, changes, relay, receipt, gc_watermark_id);
        }
        // If receipts are needed, send to every member directly: members do not forward changes
        // that they already know, and forwarded changes do not request a receipt.
        let (mut recipients, relay) = match receipt {
            true => (self.others.clone(), false),
            false => push_targets(&self.others, &active_view, &mut self.rng),
        };
        recipients.extend(departed);
        self.send(&recipients, changes, relay, receipt, gc_watermark_id);
    }

    /// Queues `changes` for each recipient. With `relay`, the recipients forward them.
    fn send(
        &self,
        recipients: &[NodeId],
        changes: &[SignedChange],
        relay: bool,
        receipt: bool,
        gc_watermark_id: u64,
    ) {
        if recipients.is_empty() {
            return;
        }
        for changes in chunks(changes) {
            // `floor` is the frame's name for the GC watermark id.
            let frame = PushFrame::Changes { changes, relay, receipt, floor: gc_watermark_id };
            let frame = Bytes::from(frame.encode());
            for node in recipients {
                self.outbox.enqueue(*node, frame.clone());
            }
        }
    }
}

/// Handles one frame of a peer's push stream on node `me`. Returns once its changes are on disk.
///
/// # Errors
/// [`SyncError`]; the frame had no effect.
pub async fn handle_push<B: Outbox>(
    me: NodeId,
    from: NodeId,
    frame: &[u8],
    replica: &ReplicaHandle,
    receipts: &Receipts,
    outbox: &B,
) -> Result<(), SyncError> {
    match PushFrame::decode(frame)? {
        PushFrame::Receipt(dots) => receipts.record(from, dots),
        PushFrame::Changes { changes, relay, receipt, floor: gc_watermark_id } => {
            let VerifiedChanges { dots, new } = replica.verify_new_changes(from, changes).await?;
            let mut receipts_owed: BTreeMap<NodeId, Vec<Dot>> = BTreeMap::new();
            for dot in dots.iter().filter(|_| receipt) {
                // Send the receipt to the pushing node as well as to the change's writer. If the
                // pusher's own write repeated an existing value, it is waiting for the receipts of
                // that older change.
                for node in BTreeSet::from([dot.writer.node, from]) {
                    receipts_owed.entry(node).or_default().push(*dot);
                }
            }

            let push = PushInfo { from, gc_watermark_id, receipt };
            let is_stored_at_once = replica.merge_pushed(new.clone(), relay, push).await?;
            if !is_stored_at_once {
                // The push may have overtaken the sender's watermark or a dependency. Wait for the
                // watermark and merge again. If a receipt is owed, also wait for the dependencies.
                // If that fails, send no receipt; anti-entropy will deliver the missing changes.
                let has_watermark = wait_briefly_for(replica, move |replica| {
                    replica.stored_gc_watermark().descends_from(gc_watermark_id)
                })
                .await;
                if !has_watermark {
                    return Ok(());
                }
                let mut is_stored = replica.merge_pushed(new, relay, push).await?;
                if !is_stored && !receipts_owed.is_empty() {
                    is_stored = wait_briefly_for(replica, move |replica| {
                        dots.iter().all(|dot| replica.is_durable(dot))
                    })
                    .await;
                }
                if !is_stored {
                    return Ok(());
                }
            }
            for (node, dots) in receipts_owed.into_iter().filter(|(node, _)| *node != me) {
                outbox.enqueue(node, PushFrame::Receipt(dots).encode().into());
            }
        }
    }
    Ok(())
}

/// Waits briefly for `is_reached` to become true, because the changes that it needs could still be
/// in flight on another connection. Returns whether it became true.
async fn wait_briefly_for(
    replica: &ReplicaHandle,
    is_reached: impl Fn(&Replica) -> bool + Clone + Send + 'static,
) -> bool {
    let mut progress = replica.progress();
    let reaching = async {
        loop {
            progress.mark_unchanged();
            match replica.read(is_reached.clone()).await {
                Ok(true) => return true,
                Ok(false) if progress.changed().await.is_ok() => {}
                _ => return false,
            }
        }
    };
    timeout(REORDER_WAIT_MAX, reaching).await.unwrap_or(false)
}
