//! The guest's end of a console: what an engine provides, and the loop that serves it.

use std::future::pending;
use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use peerage_api::duplex::Control;
use peerage_guest::GuestError;
use peerage_guest::console::{Channel, ConsoleKind, ConsoleRequest, TerminalSize};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;

use super::endpoint::{CHUNK_BYTES, Endpoint};
use super::socket::MessageSocket;

/// Ctrl-D, since a terminal cannot be closed in one direction. The first may only end a line.
const TERMINAL_EOF: &[u8] = b"\x04\x04";

/// An open console. Input, output and resizing run concurrently. The defaults are for a device.
#[async_trait]
pub trait Attachment: Send + Sync {
    /// Writes input.
    async fn write(&self, data: Bytes) -> io::Result<()>;

    /// Returns the next output, or `None` at its end.
    async fn read(&self) -> Result<Option<(Channel, Bytes)>, GuestError>;

    /// Closes the standard input of a command that has no terminal.
    async fn close_input(&self) {}

    /// Resizes the terminal, if possible.
    async fn resize(&self, _size: TerminalSize) {}

    /// Waits for the command's exit code, after its output has ended.
    async fn wait(&self) -> Result<Option<u8>, GuestError> {
        Ok(None)
    }

    /// Ends a console that is still open, with its command.
    async fn hang_up(&self) {}
}

/// Reads what a stream has available. Returns `None` at its end, or if its peer has reset it.
pub async fn read_chunk(stream: &mut (impl AsyncRead + Unpin)) -> Option<Bytes> {
    let mut chunk = Vec::with_capacity(CHUNK_BYTES);
    matches!(stream.read_buf(&mut chunk).await, Ok(1..)).then(|| chunk.into())
}

/// Connects an attachment to a socket until its output ends, and returns its exit code.
///
/// # Errors
/// The attachment or the socket has failed. The caller must then hang up.
pub async fn serve_attachment(
    socket: &MessageSocket,
    attachment: &dyn Attachment,
    request: &ConsoleRequest,
) -> Result<Option<u8>, GuestError> {
    let endpoint = Endpoint::new(socket);
    let (size_sender, mut size_changes) = watch::channel(TerminalSize::default());
    let controls = async {
        loop {
            match endpoint.next_control().await.map_err(GuestError::failed)? {
                Control::Resize(new) if request.terminal.is_some() => {
                    size_sender.send_replace(new);
                }
                Control::Eof => endpoint.end_data(),
                _ => {}
            }
        }
    };
    let resizing = async {
        while size_changes.changed().await.is_ok() {
            let size = *size_changes.borrow_and_update();
            attachment.resize(size).await;
        }
    };
    let input = async {
        while let Some((_, data)) = endpoint.read().await {
            // A command may close its input and keep running. The window then stops the client.
            attachment.write(data).await?;
        }
        match (request.console, request.terminal) {
            (ConsoleKind::Shell, None) => attachment.close_input().await,
            (ConsoleKind::Shell, Some(_)) => attachment.write(TERMINAL_EOF.into()).await?,
            _ => {}
        }
        io::Result::Ok(())
    };
    let output = async {
        while let Some((channel, data)) = attachment.read().await? {
            endpoint.write(channel, data).await;
        }
        attachment.wait().await
    };
    // Only a failed socket or the end of the output ends the console. `pending` keeps the end of the
    // input, or a failure to write it, from doing so.
    tokio::select! {
        biased;
        end = controls => end,
        (_, _, never) = async { tokio::join!(biased; resizing, input, pending()) } => never,
        end = output => end,
    }
}
