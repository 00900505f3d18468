//! Passes a file descriptor over a Unix socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Passes a socket ahead of the response (unix(7), `SCM_RIGHTS`). It is attached to a space
/// character, which JSON ignores.
///
/// # Errors
/// The peer has disconnected.
pub async fn send_fd(stream: &UnixStream, socket: OwnedFd) -> io::Result<()> {
    stream.async_io(Interest::WRITABLE, || send_with_fd(stream, b" ", socket.as_fd())).await
}

/// Sends a few bytes with a descriptor attached.
///
/// # Errors
/// The peer has disconnected.
pub fn send_with_fd(stream: impl AsFd, bytes: &[u8], descriptor: BorrowedFd<'_>) -> io::Result<()> {
    let descriptors = [descriptor];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    net::sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Receives the first byte of a response, and the socket attached to it, if any.
///
/// # Errors
/// The peer has disconnected.
pub async fn receive_fd(stream: &UnixStream) -> io::Result<(u8, Option<OwnedFd>)> {
    let mut first = [0];
    receive_with_fd(stream, &mut first).await.map(|(_, socket)| (first[0], socket))
}

/// Reads into `buffer`, and returns the length and the descriptor that was attached, if any. A read
/// ends with the bytes that were sent with a descriptor. Cancel-safe.
///
/// # Errors
/// The peer has disconnected.
pub async fn receive_with_fd(
    stream: &UnixStream,
    buffer: &mut [u8],
) -> io::Result<(usize, Option<OwnedFd>)> {
    stream.async_io(Interest::READABLE, || try_receive(stream, buffer)).await
}

fn try_receive(stream: &UnixStream, buffer: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let into = &mut [IoSliceMut::new(buffer)];
    let length = net::recvmsg(stream, into, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes;
    if length == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let socket = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
        _ => None,
    });
    Ok((length, socket))
}
