//! The bounded queue of frames for a peer's push stream, and its writer task.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use peerage_cluster::wire::{CloseCode, StreamKind};
use quinn::{Connection, ConnectionError, SendStream, WriteError};
use tokio::sync::Notify;

use super::black_hole::{
    BlackHoleState, FALLBACK_BYTES_MAX, FALLBACK_QUEUE_BYTES_MAX, cancel_stream, send_small_payload,
};
use super::stats::Counters;
use crate::wire::frames::{OpenError, PREFIX_BYTES, kind_byte, put_frame};

/// Maximum size of one peer's outbox, in bytes. If a peer falls further behind, its connection is
/// closed, and it catches up through anti-entropy instead.
pub const OUTBOX_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Maximum bytes per write.
const BATCH_BYTES: usize = 256 * 1024;

/// QUIC priority of the push stream. It is higher than that of messages and sessions, which is 0.
const PUSH_PRIORITY: i32 = 1;

/// Frames that wait for the push stream.
#[derive(Default)]
pub(crate) struct Outbox {
    queue: Mutex<OutboxQueue>,
    frames_available: Notify,
}

#[derive(Default)]
struct OutboxQueue {
    frames: VecDeque<Bytes>,
    /// Bytes in `frames` and in the current write, including length prefixes. At most
    /// [`OUTBOX_BYTES_MAX`].
    bytes: usize,
    has_writer: bool,
}

pub(crate) enum EnqueueOutcome {
    /// Queued; the writer task is running.
    Queued,
    /// Queued; the caller must start the writer task.
    First,
    /// Dropped; the outbox is full.
    Full,
}

impl Outbox {
    /// Queues a frame unless the outbox is full.
    pub(crate) fn enqueue_frame(&self, frame: Bytes) -> EnqueueOutcome {
        let mut queue = self.lock();
        let size = PREFIX_BYTES + frame.len();
        if queue.bytes + size > OUTBOX_BYTES_MAX {
            return EnqueueOutcome::Full;
        }
        queue.bytes += size;
        queue.frames.push_back(frame);
        let had_writer = std::mem::replace(&mut queue.has_writer, true);
        if had_writer { EnqueueOutcome::Queued } else { EnqueueOutcome::First }
    }

    /// Returns whether the frame can be queued during an MTU black hole: it must be small and fit
    /// within the queue limit.
    pub(crate) fn can_queue_small(&self, frame: &Bytes) -> bool {
        let size = PREFIX_BYTES + frame.len();
        size <= FALLBACK_BYTES_MAX && self.queued_bytes() + size <= FALLBACK_QUEUE_BYTES_MAX
    }

    /// Moves queued frames into `buffer`: at least one, and more up to `max_bytes`. Returns the
    /// number of frames moved.
    fn take_batch(&self, buffer: &mut BytesMut, max_bytes: usize) -> u64 {
        let mut queue = self.lock();
        let mut count = 0;
        while let Some(frame) = queue.frames.pop_front() {
            put_frame(buffer, &frame);
            count += 1;
            let next = queue.frames.front().map_or(0, Bytes::len);
            if buffer.len() + PREFIX_BYTES + next > max_bytes {
                break;
            }
        }
        count
    }

    fn is_empty(&self) -> bool {
        self.lock().frames.is_empty()
    }

    /// Waits until the writer task is notified of new frames; spurious wakeups are possible. Fails
    /// if the connection closes.
    async fn wait_for_frames(&self, connection: &Connection) -> Result<(), ConnectionError> {
        tokio::select! {
            () = self.frames_available.notified() => Ok(()),
            error = connection.closed() => Err(error),
        }
    }

    pub(crate) fn wake_writer(&self) {
        self.frames_available.notify_one();
    }

    fn mark_written(&self, bytes: usize) {
        self.lock().bytes -= bytes;
    }

    /// Discards the current write and all queued frames, except those small enough to be sent
    /// during an MTU black hole. Returns the number of queued frames discarded.
    fn retain_small_frames(&self) -> u64 {
        let mut queue = self.lock();
        let before = queue.frames.len();
        let mut kept_bytes = 0;
        queue.frames.retain(|frame| {
            let size = PREFIX_BYTES + frame.len();
            let fits = size <= FALLBACK_BYTES_MAX && kept_bytes + size <= FALLBACK_QUEUE_BYTES_MAX;
            if fits {
                kept_bytes += size;
            }
            fits
        });
        queue.bytes = kept_bytes;
        (before - queue.frames.len()) as u64
    }

    /// Returns the bytes that are queued or being written.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.lock().bytes
    }

    fn lock(&self) -> MutexGuard<'_, OutboxQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the outbox's frames to a push stream until a write fails.
async fn write_push_stream(
    connection: &Connection,
    outbox: &Outbox,
    stream: &mut SendStream,
) -> Result<Infallible, OpenError> {
    stream.write_chunk(kind_byte(StreamKind::Push)).await?;
    let mut buffer = BytesMut::new();
    loop {
        outbox.take_batch(&mut buffer, BATCH_BYTES);
        if buffer.is_empty() {
            outbox.wait_for_frames(connection).await?;
            continue;
        }
        let batch = buffer.split().freeze();
        let size = batch.len();
        stream.write_chunk(batch).await?;
        outbox.mark_written(size);
    }
}

/// Sends small frames for as long as an MTU black hole lasts, a few per stream. The frames stay in
/// order, since each stream ends before the next begins. Frames that do not arrive are dropped.
async fn write_frames_during_black_hole(
    connection: &Connection,
    outbox: &Outbox,
    black_hole: &BlackHoleState,
    counters: &Counters,
) -> Result<(), OpenError> {
    let mut buffer = BytesMut::new();
    while black_hole.is_large_data_paused() {
        if outbox.is_empty() {
            tokio::select! {
                () = black_hole.wait_until_resumed() => {}
                result = outbox.wait_for_frames(connection) => result?,
            }
            continue;
        }
        let _send_guard = black_hole.lock_send().await;
        let count = outbox.take_batch(&mut buffer, FALLBACK_BYTES_MAX);
        let batch = buffer.split().freeze();
        let size = batch.len();
        if !send_small_payload(connection, black_hole, StreamKind::Push, batch).await {
            counters.frames_dropped.add(count);
        }
        outbox.mark_written(size);
        if let Some(error) = connection.close_reason() {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Writes the outbox to the push stream until the connection ends. When an MTU black hole is
/// detected, the stream is reset and its undelivered frames are lost. Small frames are then sent on
/// separate streams, until the black hole ends and a new push stream is opened.
pub(crate) async fn write_frames(
    connection: Connection,
    outbox: Arc<Outbox>,
    black_hole: Arc<BlackHoleState>,
    counters: Arc<Counters>,
) {
    let written: Result<Infallible, OpenError> = async {
        loop {
            write_frames_during_black_hole(&connection, &outbox, &black_hole, &counters).await?;
            let mut stream = connection.open_uni().await?;
            let _ = stream.set_priority(PUSH_PRIORITY);
            tokio::select! {
                biased;
                () = black_hole.wait_until_paused() => {}
                Err(error) = write_push_stream(&connection, &outbox, &mut stream) => {
                    return Err(error);
                }
            }
            cancel_stream(&mut stream);
            counters.frames_dropped.add(outbox.retain_small_frames());
        }
    }
    .await;
    let lost = outbox.lock().frames.drain(..).count();
    counters.frames_dropped.add(lost as u64);
    if let Err(OpenError::Stream(WriteError::Stopped(code))) = written {
        // The peer stopped the push stream. Close the connection, or frames would pile up
        // unnoticed.
        let message = format!("the peer closed the replication stream with code {code}");
        connection.close(CloseCode::Protocol.number().into(), message.as_bytes());
    }
}
