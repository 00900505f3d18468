//! The agent's side of a worker for VMs and images.
//!
//! The helper starts the worker, and passes the agent a socket to it. The worker sends its events
//! as lines of JSON, and the agent sends its input as length-prefixed frames.

use std::os::fd::OwnedFd;

use peerage_base::descriptor::receive_with_fd;
use peerage_guest::GuestError;
use peerage_guest::vm::{FRAME_BYTES_MAX, VmContext, VmError, VmErrorKind, VmEvent, VmRequest};
use peerage_inventory::Kind;
use tokio::io::{self, AsyncWriteExt as _};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::HelperClient;
use crate::guest_protocol::GuestRequest;

/// The most that is read from the worker's socket at once.
const READ_BYTES: usize = 64 << 10;

/// The messages of a worker.
#[derive(Debug)]
pub struct VmEvents {
    stream: OwnedReadHalf,
    /// What has been read and not parsed yet.
    unread: Vec<u8>,
    /// The socket that came with the last line of `unread`.
    socket: Option<OwnedFd>,
}

/// The input of a worker. Dropping it cancels the request, whose result still arrives.
#[derive(Debug)]
pub struct VmInput(OwnedWriteHalf);

impl HelperClient {
    /// Starts a worker. It has no timeout, and hangs for as long as its storage does.
    ///
    /// # Errors
    /// The helper refuses. An error of the request arrives as an event instead.
    pub async fn start_vm_worker(
        &self,
        request: VmRequest,
        context: VmContext,
    ) -> Result<(VmEvents, VmInput), VmError> {
        let capability = match request {
            _ if request.transfers_backup() => "vms backups migration",
            _ if request.browses_backup() => "vms backups migration",
            VmRequest::Backup(_) => "vms backups",
            _ if request.transfers_replica() && request.guest_kind() == Some(Kind::Container) => {
                "containers migration"
            }
            _ if request.begins_migration() || request.transfers_replica() => "vms migration",
            _ if request.guest_kind() == Some(Kind::Container) => "containers",
            _ => "vms",
        };
        let socket = self.request_socket(&GuestRequest::Vm { request, context }, capability).await;
        let socket = socket.map_err(|error| match error {
            GuestError::NotAllowed(_) | GuestError::HelperOutdated => {
                VmErrorKind::NotAllowed.error(error)
            }
            _ => VmErrorKind::Failed.error(error),
        })?;
        let (reader, writer) = socket.into_split();
        Ok((VmEvents { stream: reader, unread: Vec::new(), socket: None }, VmInput(writer)))
    }
}

impl VmEvents {
    /// Returns the next event. The last is always [`VmEvent::Done`]. Cancel-safe.
    pub async fn next(&mut self) -> VmEvent {
        while let Some(line) = self.next_line().await {
            // A newer worker may send events that this version does not know.
            if let Ok(event) = serde_json::from_slice(&line) {
                return event;
            }
        }
        VmEvent::Done(Err(VmErrorKind::Interrupted.error(
            "the helper's worker process ended unexpectedly; the node finishes or undoes its work",
        )))
    }

    /// Returns the socket of the [`VmEvent::Stream`] that was just read, if it had one.
    pub fn take_socket(&mut self) -> Option<OwnedFd> {
        // If more data is buffered, the socket belongs to a later line.
        if self.unread.is_empty() { self.socket.take() } else { None }
    }

    /// Reads up to the next newline, and keeps a socket that arrives with the data.
    async fn next_line(&mut self) -> Option<Vec<u8>> {
        let mut searched = 0;
        loop {
            if let Some(at) = self.unread[searched..].iter().position(|byte| *byte == b'\n') {
                return Some(self.unread.drain(..=searched + at).collect());
            }

            let mut buffer = vec![0; READ_BYTES];
            let (length, socket) = receive_with_fd(self.stream.as_ref(), &mut buffer).await.ok()?;
            if socket.is_some() {
                self.socket = socket;
            }
            searched = self.unread.len();
            self.unread.extend(&buffer[..length]);
        }
    }
}

impl VmInput {
    /// Sends data of an image or of a message. Not cancel-safe.
    ///
    /// # Errors
    /// The worker has ended, and its last event says why.
    pub async fn send(&mut self, data: &[u8]) -> io::Result<()> {
        for frame in data.chunks(FRAME_BYTES_MAX) {
            self.0.write_u32(frame.len() as u32).await?;
            self.0.write_all(frame).await?;
        }
        Ok(())
    }

    /// Says that the image or the message is complete.
    ///
    /// # Errors
    /// As for [`send`](Self::send).
    pub async fn finish(&mut self) -> io::Result<()> {
        // An empty frame marks the end.
        self.0.write_u32(0).await
    }
}
