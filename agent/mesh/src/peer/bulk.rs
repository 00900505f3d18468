//! MTU black-hole state of a connection, and the fallback for sending small data.
//!
//! While large data is held back, messages are sent one at a time, each on its own stream, so that
//! QUIC cannot coalesce several retransmissions into one large packet. `stall` does the detection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use peerage_cluster::wire::{StreamCode, StreamKind};
use quinn::{Connection, SendStream};
use tokio::sync::{Mutex, OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout};

use crate::wire::frames::kind_byte;

/// Maximum size of a message that does not fill a packet.
pub(crate) const SMALL_BYTES_MAX: usize = 1000;

/// Maximum size of a message or frame that is still sent while large data is held back. Two of them
/// together do not fill a packet.
pub(crate) const ALONE_BYTES_MAX: usize = 500;

/// Maximum bytes of small frames queued while large data is held back.
pub(crate) const ALONE_WAITING_MAX: usize = 64 * 1024;

/// The MTU black-hole state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Bulk {
    /// Whether a monitor task is running.
    looked_at: AtomicBool,
    /// Whether large data is held back.
    held: watch::Sender<bool>,
    /// When the black hole began. Set only once it has been reported.
    told: watch::Sender<Option<Instant>>,
    /// Serializes sends while large data is held back.
    turn: Arc<Mutex<()>>,
    /// Timeout for such a send, in milliseconds.
    alone_ms: AtomicU64,
}

impl Bulk {
    /// Whether large data is held back.
    pub(crate) fn is_held(&self) -> bool {
        *self.held.borrow()
    }

    /// Returns when the black hole began, if it has lasted long enough to be reported.
    pub(crate) fn stalled_since(&self) -> Option<Instant> {
        *self.told.borrow()
    }

    /// Returns once large data is held back.
    pub(crate) async fn held(&self) {
        self.until(true).await;
    }

    /// Returns once large data is not held back.
    pub(crate) async fn released(&self) {
        self.until(false).await;
    }

    /// Takes the lock for a small send, if it is free.
    pub(crate) fn try_turn(&self) -> Option<OwnedMutexGuard<()>> {
        self.turn.clone().try_lock_owned().ok()
    }

    /// Waits for the lock for a small send.
    pub(crate) async fn turn(&self) -> OwnedMutexGuard<()> {
        self.turn.clone().lock_owned().await
    }

    /// Claims the monitor role. Returns `false` if another task has it.
    pub(crate) fn begin_look(&self) -> bool {
        !self.looked_at.swap(true, Ordering::AcqRel)
    }

    /// Releases the monitor role.
    pub(crate) fn end_look(&self) {
        self.looked_at.store(false, Ordering::Release);
    }

    /// Holds back large data from now on.
    pub(crate) fn hold(&self) {
        self.held.send_replace(true);
    }

    /// Records that a black hole beginning at `since` has been reported.
    pub(crate) fn tell(&self, since: Instant) {
        self.told.send_replace(Some(since));
    }

    /// Stops holding back large data.
    pub(crate) fn release(&self) {
        self.told.send_replace(None);
        self.held.send_replace(false);
    }

    /// Sets the timeout for small sends while large data is held back.
    pub(crate) fn allow(&self, patience: Duration) {
        let ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        self.alone_ms.store(ms, Ordering::Relaxed);
    }

    async fn until(&self, held: bool) {
        // Cannot fail: `self` owns the sender.
        let _ = self.held.subscribe().wait_for(|now| *now == held).await;
    }
}

/// Resets a stream, discarding its unacknowledged data.
pub(crate) fn take_back(stream: &mut SendStream) {
    // This fails only if the stream is already closed.
    let _ = stream.reset(StreamCode::TooSlow.number().into());
}

/// Sends a small payload on its own stream while large data is held back, and resets the stream on
/// timeout. The caller must hold the send lock. Returns whether the payload was acknowledged.
pub(crate) async fn send_alone(
    connection: &Connection,
    bulk: &Bulk,
    kind: StreamKind,
    bytes: Bytes,
) -> bool {
    let patience = Duration::from_millis(bulk.alone_ms.load(Ordering::Relaxed));
    let Ok(Ok(mut stream)) = timeout(patience, connection.open_uni()).await else { return false };
    let sent = async {
        stream.write_all_chunks(&mut [kind_byte(kind), bytes]).await.is_ok()
            && stream.finish().is_ok()
            && stream.stopped().await.is_ok()
    };
    let arrived = timeout(patience, sent).await.unwrap_or(false);
    if !arrived {
        take_back(&mut stream);
    }
    arrived
}

/// Waits until the stream's data is acknowledged. Resets the stream if large data is held back
/// first.
pub(crate) async fn see_through(mut stream: SendStream, bulk: &Bulk) {
    tokio::select! {
        _ = stream.stopped() => {}
        () = bulk.held() => take_back(&mut stream),
    }
}
