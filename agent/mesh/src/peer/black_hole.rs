//! MTU black-hole state of a connection: the path delivers small packets but drops large ones.
//!
//! During a black hole, large data is not sent. Small messages are sent one at a time, each on its
//! own stream, so that QUIC cannot coalesce several retransmissions into one large packet. The
//! `stall` module does the detection.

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

/// Maximum size of a message or frame that is still sent during an MTU black hole, in bytes. Two of
/// them together do not fill a packet.
pub(crate) const FALLBACK_BYTES_MAX: usize = 500;

/// Maximum total size of the small frames that are queued during an MTU black hole, in bytes.
pub(crate) const FALLBACK_QUEUE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Default)]
pub(crate) struct BlackHoleState {
    /// Whether a monitor task is running.
    monitored: AtomicBool,
    /// Whether sending large data is paused because the path drops large packets.
    paused: watch::Sender<bool>,
    /// When the black hole began. `None` until it has lasted long enough to be reported.
    reported_since: watch::Sender<Option<Instant>>,
    /// A lock that allows only one send at a time during a black hole.
    send_lock: Arc<Mutex<()>>,
    /// Timeout for sending a small payload during a black hole, in milliseconds.
    send_timeout_ms: AtomicU64,
}

impl BlackHoleState {
    /// Returns whether sending large data is paused because the path drops large packets.
    pub(crate) fn is_large_data_paused(&self) -> bool {
        *self.paused.borrow()
    }

    /// Returns when the black hole began, if it has lasted long enough to be reported.
    pub(crate) fn stalled_since(&self) -> Option<Instant> {
        *self.reported_since.borrow()
    }

    /// Waits until sending large data is paused by a black hole.
    pub(crate) async fn wait_until_paused(&self) {
        self.wait_for_pause_state(true).await;
    }

    /// Waits until sending large data is allowed again.
    pub(crate) async fn wait_until_resumed(&self) {
        self.wait_for_pause_state(false).await;
    }

    /// Tries to take the lock that allows one send at a time during a black hole.
    pub(crate) fn try_lock_send(&self) -> Option<OwnedMutexGuard<()>> {
        self.send_lock.clone().try_lock_owned().ok()
    }

    /// Waits for the lock that allows one send at a time during a black hole.
    pub(crate) async fn lock_send(&self) -> OwnedMutexGuard<()> {
        self.send_lock.clone().lock_owned().await
    }

    /// Registers the caller as the connection's only black-hole monitor task. Returns `false` if
    /// another task is registered.
    pub(crate) fn try_start_monitor(&self) -> bool {
        !self.monitored.swap(true, Ordering::AcqRel)
    }

    /// Records that the connection's black-hole monitor task has stopped.
    pub(crate) fn stop_monitor(&self) {
        self.monitored.store(false, Ordering::Release);
    }

    pub(crate) fn pause_large_data(&self) {
        self.paused.send_replace(true);
    }

    /// Records that a black hole beginning at `since` has been reported.
    pub(crate) fn mark_reported(&self, since: Instant) {
        self.reported_since.send_replace(Some(since));
    }

    pub(crate) fn resume_large_data(&self) {
        self.reported_since.send_replace(None);
        self.paused.send_replace(false);
    }

    /// Sets the timeout for sending a small payload during a black hole.
    pub(crate) fn set_send_timeout(&self, send_timeout: Duration) {
        let ms = u64::try_from(send_timeout.as_millis()).unwrap_or(u64::MAX);
        self.send_timeout_ms.store(ms, Ordering::Relaxed);
    }

    async fn wait_for_pause_state(&self, is_paused: bool) {
        // Cannot fail: `self` owns the sender.
        let _ = self.paused.subscribe().wait_for(|now| *now == is_paused).await;
    }
}

/// Resets a stream, discarding its unacknowledged data.
pub(crate) fn cancel_stream(stream: &mut SendStream) {
    // This fails only if the stream is already closed.
    let _ = stream.reset(StreamCode::TooSlow.number().into());
}

/// Sends a small payload on its own stream during an MTU black hole, and resets the stream on
/// timeout. The caller must hold the send lock. Returns whether the payload was acknowledged.
pub(crate) async fn send_small_payload(
    connection: &Connection,
    black_hole: &BlackHoleState,
    kind: StreamKind,
    bytes: Bytes,
) -> bool {
    let send_timeout = Duration::from_millis(black_hole.send_timeout_ms.load(Ordering::Relaxed));
    let Ok(Ok(mut stream)) = timeout(send_timeout, connection.open_uni()).await else {
        return false;
    };
    send_or_cancel(&mut stream, kind, bytes, send_timeout).await
}

/// Writes `bytes` as the stream's only payload, and returns whether the peer acknowledged it in
/// time. If not, resets the stream.
pub(crate) async fn send_or_cancel(
    stream: &mut SendStream,
    kind: StreamKind,
    bytes: Bytes,
    time_limit: Duration,
) -> bool {
    let send = async {
        stream.write_all_chunks(&mut [kind_byte(kind), bytes]).await.is_ok()
            && stream.finish().is_ok()
            && stream.stopped().await.is_ok()
    };
    let is_acked = timeout(time_limit, send).await.unwrap_or(false);
    if !is_acked {
        cancel_stream(stream);
    }
    is_acked
}

/// Waits until the stream's data is acknowledged. Resets the stream if an MTU black hole is
/// detected first.
pub(crate) async fn wait_acked_or_cancel(mut stream: SendStream, black_hole: &BlackHoleState) {
    tokio::select! {
        _ = stream.stopped() => {}
        () = black_hole.wait_until_paused() => cancel_stream(&mut stream),
    }
}
