//! ACK tracking for one connection: counts of sends and ACKs, and whether the connection is
//! suspected to be broken. The `ack_timeout` module watches this state and raises the suspicion.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use peerage_cluster::mesh::Counts;
use quinn::Connection;
use tokio::time::sleep;

/// Interval for polling a suspect connection for new ACKs.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Number of polls that must see a new ACK before a connection that timed out counts as recovered.
const ACKS_TO_RECOVER: u32 = 2;

#[derive(Debug)]
pub(crate) struct AckState {
    connection: Connection,
    /// Whether a monitor task is running.
    monitored: AtomicBool,
    /// The number of sends on the connection.
    sends: AtomicU64,
    suspect: AtomicBool,
    /// Whether the peer is presumed dead. If so, an ACK timeout closes the connection.
    abandoned: AtomicBool,
    /// The number of ACKs that had been received when the ACK timeout occurred.
    acks_at_suspicion: AtomicU64,
}

impl AckState {
    pub(crate) fn new(connection: &Connection) -> Self {
        Self {
            connection: connection.clone(),
            monitored: AtomicBool::new(false),
            sends: AtomicU64::new(0),
            suspect: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            acks_at_suspicion: AtomicU64::new(0),
        }
    }

    pub(crate) fn record_send(&self) {
        self.sends.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn send_count(&self) -> u64 {
        self.sends.load(Ordering::Acquire)
    }

    /// Registers the caller as the connection's only ACK monitor task. Returns `false` if another
    /// task is registered.
    pub(crate) fn try_start_monitor(&self) -> bool {
        !self.monitored.swap(true, Ordering::AcqRel)
    }

    /// Records that the connection's ACK monitor task has stopped.
    pub(crate) fn stop_monitor(&self) {
        self.monitored.swap(false, Ordering::AcqRel);
    }

    #[cfg(test)]
    pub(crate) fn is_monitored(&self) -> bool {
        self.monitored.load(Ordering::Acquire)
    }

    /// Returns the numbers of sends, ack-eliciting frames and ACKs so far.
    pub(crate) fn send_and_ack_counts(&self) -> Counts {
        let sends = self.send_count();
        let stats = self.connection.stats();
        let ack_eliciting = stats.frame_tx.datagram + stats.frame_tx.stream + stats.frame_tx.ping;
        Counts { handed_over: sends, questions: ack_eliciting, answers: stats.frame_rx.acks }
    }

    /// Returns the number of ACKs received. Only ACKs are counted, because other packets from the
    /// peer do not prove that our packets arrive.
    pub(crate) fn ack_count(&self) -> u64 {
        self.send_and_ack_counts().answers
    }

    /// Returns whether an ACK timed out on this connection and none has arrived since.
    pub(crate) fn is_suspect(&self) -> bool {
        self.suspect.load(Ordering::Acquire)
            && self.ack_count() == self.acks_at_suspicion.load(Ordering::Acquire)
    }

    /// Marks the connection as suspect, given the current ACK count.
    pub(crate) fn mark_suspect(&self, acks: u64) {
        self.acks_at_suspicion.store(acks, Ordering::Release);
        self.suspect.store(true, Ordering::Release);
    }

    /// Sets whether the peer is presumed dead.
    pub(crate) fn set_abandoned(&self, is_abandoned: bool) {
        self.abandoned.store(is_abandoned, Ordering::Release);
    }

    /// Whether the peer is presumed dead.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Waits until ACKs resume (`true`) or the connection closes (`false`). Several ACKs are
    /// required, because a peer that receives nothing can still retransmit an old one.
    pub(crate) async fn wait_for_recovery(&self) -> bool {
        let mut last_count = self.ack_count();
        let mut polls_with_ack = 0;
        while self.connection.close_reason().is_none() {
            sleep(POLL_INTERVAL).await;
            let count = self.ack_count();
            if count != last_count {
                last_count = count;
                polls_with_ack += 1;
            }
            if polls_with_ack == ACKS_TO_RECOVER {
                return true;
            }
        }
        false
    }
}
