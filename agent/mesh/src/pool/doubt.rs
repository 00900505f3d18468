//! Looks for answers on a connection, from the moment when something is sent until it is answered,
//! so an idle connection costs nothing. The rule is [`Look`].

use std::sync::Arc;

use peerage_cluster::mesh::{Finding, Look};
use peerage_cluster::wire::CloseCode;
use tokio::time::sleep;

use super::Pool;
use crate::peer::Peer;

impl Pool {
    /// Something was handed to the connection: makes sure that a task looks for an answer.
    pub(crate) fn expect_answer(self: &Arc<Self>, peer: &Arc<Peer>) {
        peer.watch.hand_over();
        if peer.watch.begin_look() {
            tokio::spawn(look(self.clone(), peer.clone()));
        }
    }
}

/// Looks until the peer has answered all that was sent. If it does not answer, the connection falls
/// into doubt.
async fn look(pool: Arc<Pool>, peer: Arc<Peer>) {
    let watch = &peer.watch;
    loop {
        let seen = match until_answered(&pool, &peer).await {
            Some(seen) => seen,
            None => return,
        };
        watch.end_look();
        // If something was handed over just before `end_look`, no task looks for its answer yet, so
        // this one looks again.
        if watch.handed_over() == seen || !watch.begin_look() {
            return;
        }
    }
}

/// Waits until the peer has answered what was handed to the connection, or until QUIC has sent
/// nothing for a while that asks for an answer. Returns how often something was handed over by
/// then. `None` if no answer came, so that the connection is in doubt or closed, or if the
/// connection ended.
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
    // The next thing that is sent begins a new look.
    watch.end_look();
    pool.counters.doubts.add(1);
    tracing::debug!(peer = %peer.id.short(), path = %peer.path(), "not answered");
    pool.tend(peer.id);
    None
}
