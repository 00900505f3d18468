//! ACK tracking for one connection: the sends, the ACKs, and whether the connection is suspect.
//! `ack_timeout` monitors this state and decides when it becomes suspect.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use peerage_cluster::mesh::Counts;
use quinn::Connection;
use tokio::time::sleep;

/// Interval for polling a suspect connection for new ACKs.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Number of polls that must see a new ACK before a suspect connection counts as recovered.
const ANSWERS_AGAIN: u32 = 2;

/// The ACK state of one connection.
#[derive(Debug)]
pub(crate) struct Watch {
    connection: Connection,
    /// Whether a monitor task is running.
    looked_at: AtomicBool,
    /// The number of sends on the connection.
    sends: AtomicU64,
    in_doubt: AtomicBool,
    /// Whether the peer is presumed dead. If so, an ACK timeout closes the connection.
    abandoned: AtomicBool,
    /// The ACK count when the connection became suspect.
    answers_then: AtomicU64,
}

impl Watch {
    /// Creates the state for a new connection.
    pub(crate) fn of(connection: &Connection) -> Self {
        Self {
            connection: connection.clone(),
            looked_at: AtomicBool::new(false),
            sends: AtomicU64::new(0),
            in_doubt: AtomicBool::new(false),
            abandoned: AtomicBool::new(false),
            answers_then: AtomicU64::new(0),
        }
    }

    /// Records a send.
    pub(crate) fn hand_over(&self) {
        self.sends.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn handed_over(&self) -> u64 {
        self.sends.load(Ordering::Acquire)
    }

    /// Claims the monitor role. Returns `false` if another task has it.
    pub(crate) fn begin_look(&self) -> bool {
        !self.looked_at.swap(true, Ordering::AcqRel)
    }

    /// Releases the monitor role.
    pub(crate) fn end_look(&self) {
        self.looked_at.swap(false, Ordering::AcqRel);
    }

    #[cfg(test)]
    pub(crate) fn is_looked_at(&self) -> bool {
        self.looked_at.load(Ordering::Acquire)
    }

    /// Returns the numbers of sends, ack-eliciting frames and ACKs so far.
    pub(crate) fn counts(&self) -> Counts {
        let handed_over = self.handed_over();
        let stats = self.connection.stats();
        let questions = stats.frame_tx.datagram + stats.frame_tx.stream + stats.frame_tx.ping;
        Counts { handed_over, questions, answers: stats.frame_rx.acks }
    }

    /// Returns the number of ACKs received. Other packets from the peer prove nothing about the
    /// outbound direction.
    pub(crate) fn answers(&self) -> u64 {
        self.counts().answers
    }

    /// Whether an ACK timeout has occurred with no ACK since.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.in_doubt.load(Ordering::Acquire)
            && self.answers() == self.answers_then.load(Ordering::Acquire)
    }

    /// Marks the connection as suspect, given the current ACK count.
    pub(crate) fn doubt(&self, answers: u64) {
        self.answers_then.store(answers, Ordering::Release);
        self.in_doubt.store(true, Ordering::Release);
    }

    /// Sets whether the peer is presumed dead.
    pub(crate) fn abandon(&self, dead: bool) {
        self.abandoned.store(dead, Ordering::Release);
    }

    /// Whether the peer is presumed dead.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.load(Ordering::Acquire)
    }

    /// Waits until ACKs resume (`true`) or the connection closes (`false`). One ACK is not enough:
    /// a peer that receives nothing retransmits, which can look like an ACK.
    pub(crate) async fn answers_again(&self) -> bool {
        let (mut answers, mut times) = (self.answers(), 0);
        while self.connection.close_reason().is_none() {
            sleep(LOOK_EVERY).await;
            let now = self.answers();
            if now != answers {
                answers = now;
                times += 1;
            }
            if times == ANSWERS_AGAIN {
                return true;
            }
        }
        false
    }
}
