//! Detects unresponsive connections by waiting for an ACK after each send. An idle connection is
//! not monitored and costs nothing. The policy is [`AckCheck`].

use std::sync::Arc;

use peerage_base::task::spawn;
use peerage_cluster::mesh::{AckCheck, AckOutcome};
use peerage_cluster::wire::CloseCode;
use tokio::time::sleep;

use super::Pool;
use crate::peer::Peer;

impl Pool {
    /// Records a send and makes sure that a task monitors for its ACK.
    pub(crate) fn expect_ack(self: &Arc<Self>, peer: &Arc<Peer>) {
        peer.ack_state.record_send();
        if peer.ack_state.try_start_monitor() {
            spawn(monitor_acks(self.clone(), peer.clone()));
        }
    }
}

/// Runs until all sent data is acknowledged, or marks the connection as suspect on timeout.
async fn monitor_acks(pool: Arc<Pool>, peer: Arc<Peer>) {
    let ack_state = &peer.ack_state;
    loop {
        let Some(send_count) = wait_until_acked(&pool, &peer).await else { return };
        ack_state.stop_monitor();
        // A send that happened just before `stop_monitor` did not start a new monitor task. In that
        // case this task must keep running.
        if ack_state.send_count() == send_count || !ack_state.try_start_monitor() {
            return;
        }
    }
}

/// Waits until all sent data is acknowledged, or QUIC has had nothing to acknowledge for a while.
/// Returns the send count at that point, or `None` if an ACK timed out or the connection closed.
async fn wait_until_acked(pool: &Arc<Pool>, peer: &Arc<Peer>) -> Option<u64> {
    let ack_state = &peer.ack_state;
    let mut check = AckCheck::new(ack_state.send_and_ack_counts(), pool.now());
    let counts = loop {
        let ack_timeout = pool.ack_timeout_for(peer.connection.rtt());
        tokio::select! {
            () = sleep(AckCheck::step(ack_timeout)) => {}
            _ = peer.connection.closed() => return None,
        }
        pool.ensure_black_hole_monitor(peer);
        let counts = ack_state.send_and_ack_counts();
        match check.after_step(counts, ack_timeout, pool.now()) {
            AckOutcome::Answer => pool.lock_ack_timeout().narrow(),
            AckOutcome::Open => {}
            AckOutcome::Done => return Some(counts.handed_over),
            AckOutcome::Silent => break counts,
        }
    };
    ack_state.mark_suspect(counts.answers);
    if ack_state.is_abandoned() {
        peer.close(CloseCode::Done, "no answer");
        return None;
    }
    // The next send starts a new monitor.
    ack_state.stop_monitor();
    pool.counters.doubts.add(1);
    tracing::debug!(peer = %peer.id.short(), path = %peer.path(), "ACK timeout");
    pool.check_path(peer.id);
    None
}
