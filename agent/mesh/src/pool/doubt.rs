//! Monitors a connection for ACKs from each send until it is acknowledged, so an idle connection
//! costs nothing. The policy is [`Look`].

use std::sync::Arc;

use peerage_cluster::mesh::{Finding, Look};
use peerage_cluster::wire::CloseCode;
use tokio::time::sleep;

use super::Pool;
use crate::peer::Peer;

impl Pool {
    /// Records a send and makes sure that a task monitors for its ACK.
    pub(crate) fn expect_answer(self: &Arc<Self>, peer: &Arc<Peer>) {
        peer.watch.hand_over();
        if peer.watch.begin_look() {
            tokio::spawn(look(self.clone(), peer.clone()));
        }
    }
}

/// Runs until all sent data is acknowledged, or marks the connection as suspect on timeout.
async fn look(pool: Arc<Pool>, peer: Arc<Peer>) {
    let watch = &peer.watch;
    loop {
        let seen = match until_answered(&pool, &peer).await {
            Some(seen) => seen,
            None => return,
        };
        watch.end_look();
        // A send just before the monitor role was released has no monitor yet, so continue.
        if watch.handed_over() == seen || !watch.begin_look() {
            return;
        }
    }
}

/// Waits until all sent data is acknowledged, or QUIC has sent no ack-eliciting frame for a while.
/// Returns the send count at that point, or `None` if the connection became suspect or closed.
async fn until_answered(pool: &Arc<Pool>, peer: &Arc<Peer>) -> Option<u64> {
    let watch = &peer.watch;
    let mut look = Look::new(watch.counts(), pool.now());
    let counts = loop {
        let patience = pool.patience_with(peer.connection.rtt());
        tokio::select! {
            () = sleep(Look::step(patience)) => {}
            _ = peer.connection.closed() => return None,
        }
        pool.look_at_bulk(peer);
        let counts = watch.counts();
        match look.after_step(counts, patience, pool.now()) {
            Finding::Answer => pool.patience().narrow(),
            Finding::Open => {}
            Finding::Done => return Some(counts.handed_over),
            Finding::Silent => break counts,
        }
    };
    watch.doubt(counts.answers);
    if watch.is_abandoned() {
        peer.close(CloseCode::Done, "no answer");
        return None;
    }
    // The next send starts a new monitor.
    watch.end_look();
    pool.counters.doubts.add(1);
    tracing::debug!(peer = %peer.id.short(), path = %peer.path(), "ACK timeout");
    pool.tend(peer.id);
    None
}
