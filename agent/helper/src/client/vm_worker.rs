//! The agent's side of a worker for VMs and images.

use peerage_guest::GuestError;
use peerage_guest::vm::{FRAME_BYTES_MAX, VmContext, VmError, VmErrorKind, VmEvent, VmRequest};
use tokio::io::{self, AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};

use super::HelperClient;
use crate::guest_protocol::GuestRequest;

/// The messages of a worker.
#[derive(Debug)]
pub struct VmEvents(Lines<BufReader<OwnedReadHalf>>);

/// The input of a worker. Dropping it cancels the request, whose result still arrives.
#[derive(Debug)]
pub struct VmInput(OwnedWriteHalf);

impl HelperClient {
    /// Starts a worker. It has no timeout, and hangs for as long as its storage does.
    ///
    /// # Errors
    /// The helper refuses. An error of the request arrives as an event instead.
    #[doc(hidden)]
    pub async fn start_vm_worker(
        &self,
        request: VmRequest,
        context: VmContext,
    ) -> Result<(VmEvents, VmInput), VmError> {
        let socket = self.request_socket(&GuestRequest::Vm { request, context }, "vms").await;
        let socket = socket.map_err(|error| match error {
            GuestError::NotAllowed(_) | GuestError::HelperOutdated => {
                VmErrorKind::NotAllowed.error(error)
            }
            _ => VmErrorKind::Failed.error(error),
        })?;
        let (reader, writer) = socket.into_split();
        Ok((VmEvents(BufReader::new(reader).lines()), VmInput(writer)))
    }
}

impl VmEvents {
    /// Returns the next event. The last is always [`VmEvent::Done`]. Cancel-safe.
    pub async fn next(&mut self) -> VmEvent {
        while let Ok(Some(line)) = self.0.next_line().await {
            // A newer worker may send events that this version does not know.
            if let Ok(event) = serde_json::from_str(&line) {
                return event;
            }
        }
        VmEvent::Done(Err(VmErrorKind::Interrupted.error(
            "the helper's worker process ended unexpectedly; the node finishes or undoes its work",
        )))
    }
}

impl VmInput {
    /// Sends data of an image. Not cancel-safe.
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

    /// Says that the image is complete.
    ///
    /// # Errors
    /// As for [`send`](Self::send).
    pub async fn finish(&mut self) -> io::Result<()> {
        self.0.write_u32(0).await
    }
}
