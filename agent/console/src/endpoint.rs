//! The flow control of a console's two endpoints.
//!
//! An endpoint always reads its socket, into a queue that the window bounds. Data that nobody
//! consumes therefore delays no resize, keepalive or hang-up.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use peerage_api::duplex::{Control, Message, ProtocolError, WINDOW_BYTES};
use peerage_guest::console::Channel;
use tokio::sync::{Notify, Semaphore};

use super::socket::{MessageSocket, SocketError};

/// Maximum data in a message that we send, in bytes.
pub const CHUNK_BYTES: usize = 16 * 1024;

/// Data is acknowledged in batches of this many bytes, so that a keystroke is one message.
const ACK_BYTES: usize = WINDOW_BYTES / 4;

/// The client's or the guest's end of a console.
pub struct Endpoint<'s> {
    socket: &'s MessageSocket,
    /// How many more bytes may be sent.
    credit: Semaphore,
    inbox: Mutex<Inbox>,
    inbox_changed: Notify,
}

#[derive(Default)]
struct Inbox {
    chunks: VecDeque<(Channel, Vec<u8>)>,
    /// Bytes that were received and not acknowledged.
    unacknowledged: usize,
    /// The part of those that was read.
    consumed: usize,
    has_ended: bool,
}

impl<'s> Endpoint<'s> {
    /// Creates an endpoint. It works only while [`next_control`](Self::next_control) is polled.
    pub fn new(socket: &'s MessageSocket) -> Self {
        Self {
            socket,
            credit: Semaphore::new(WINDOW_BYTES),
            inbox: Mutex::default(),
            inbox_changed: Notify::new(),
        }
    }

    /// Handles data and acknowledgements, and returns the next other message.
    pub async fn next_control(&self) -> Result<Control, SocketError> {
        loop {
            match self.socket.receive().await? {
                Message::Data(channel, data) => self.enqueue(channel, &data)?,
                Message::Control(Control::Ack { bytes }) => {
                    if self.credit.available_permits().saturating_add(bytes as usize) > WINDOW_BYTES
                    {
                        return Err(ProtocolError::Window.into());
                    }
                    self.credit.add_permits(bytes as usize);
                }
                Message::Control(control) => return Ok(control),
            }
        }
    }

    fn enqueue(&self, channel: Channel, data: &[u8]) -> Result<(), ProtocolError> {
        let mut inbox = self.inbox();
        inbox.unacknowledged += data.len();
        if inbox.unacknowledged > WINDOW_BYTES {
            return Err(ProtocolError::Window);
        }
        match inbox.chunks.back_mut() {
            Some((last, chunk)) if *last == channel && chunk.len() < CHUNK_BYTES => {
                chunk.extend_from_slice(data)
            }
            _ => inbox.chunks.push_back((channel, data.to_vec())),
        }
        self.inbox_changed.notify_one();
        Ok(())
    }

    /// Makes [`read`](Self::read) return `None` once it has returned all data.
    pub fn end_data(&self) {
        self.inbox().has_ended = true;
        self.inbox_changed.notify_one();
    }

    /// Acknowledges what the previous call has returned, and returns the next data.
    pub async fn read(&self) -> Option<(Channel, Bytes)> {
        if let Some(bytes) = self.take_due_ack() {
            self.socket.send(Control::Ack { bytes }).await;
        }
        loop {
            {
                let mut inbox = self.inbox();
                if let Some((channel, data)) = inbox.chunks.pop_front() {
                    inbox.consumed += data.len();
                    return Some((channel, data.into()));
                } else if inbox.has_ended {
                    return None;
                }
            }
            self.inbox_changed.notified().await;
        }
    }

    fn take_due_ack(&self) -> Option<u32> {
        let mut inbox = self.inbox();
        (inbox.consumed >= ACK_BYTES).then(|| {
            inbox.unacknowledged -= inbox.consumed;
            std::mem::take(&mut inbox.consumed) as u32
        })
    }

    /// Sends data, and waits while the window is full.
    pub async fn write(&self, channel: Channel, mut data: Bytes) {
        while !data.is_empty() {
            let chunk = data.split_to(data.len().min(CHUNK_BYTES));
            let credit = self.credit.acquire_many(chunk.len() as u32).await;
            credit.expect("it is never closed").forget();
            self.socket.send(Message::Data(channel, chunk)).await;
        }
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
