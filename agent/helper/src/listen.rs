//! The http-01 port. The helper binds it and passes the socket to the agent, so root never reads
//! from the network, and the port is released when the agent drops the socket.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, sockopt,
};
use serde::Deserialize;
use tokio::io::Interest;
use tokio::net::UnixStream;
use tracing::info;

/// The port to which certificate authorities connect (RFC 8555, section 8.3).
const PORT: u16 = 80;

/// Listen backlog of the socket.
const BACKLOG: i32 = 1024;

/// The `[http-01]` table of the allowlist.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Http01Port {
    listen: Option<SocketAddr>,
}

impl Http01Port {
    /// Opens a non-blocking listening socket.
    ///
    /// # Errors
    /// If the port is in use, or the address is not one of this host's.
    pub(super) fn open_listener(&self) -> Result<OwnedFd, String> {
        let address = self.listen.unwrap_or((Ipv6Addr::UNSPECIFIED, PORT).into());
        let socket = match bind_and_listen(address) {
            // Fall back to IPv4 if the kernel has no IPv6 support.
            Err(Errno::AFNOSUPPORT) if address.ip().is_unspecified() => {
                bind_and_listen((Ipv4Addr::UNSPECIFIED, address.port()).into())
            }
            socket => socket,
        };
        let socket = socket.map_err(|error| match error {
            Errno::ADDRINUSE => format!(
                "port {} is in use on this node: let its web server answer, with a plugin of the type webroot or proxy",
                address.port()
            ),
            error => format!("cannot listen on {address}: {error}"),
        })?;
        info!("opened {address} for the agent");
        Ok(socket)
    }
}

fn bind_and_listen(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv6() { AddressFamily::INET6 } else { AddressFamily::INET };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
    if address.is_ipv6() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // Set `SO_REUSEADDR`, because connections from the previous ACME order can still be in
    // TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    net::bind(&socket, &address)?;
    net::listen(&socket, BACKLOG)?;
    Ok(socket)
}

/// Passes a socket ahead of the response (unix(7), `SCM_RIGHTS`). It is attached to a space
/// character, which JSON ignores.
pub(super) async fn send_fd(stream: &UnixStream, socket: OwnedFd) -> io::Result<()> {
    let send = || {
        let sockets = [socket.as_fd()];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&sockets));
        net::sendmsg(stream, &[IoSlice::new(b" ")], &mut control, SendFlags::NOSIGNAL)?;
        Ok(())
    };
    stream.async_io(Interest::WRITABLE, send).await
}

/// Receives the first byte of a response, and the socket attached to it, if any.
pub(super) async fn receive_fd(stream: &UnixStream) -> io::Result<(u8, Option<OwnedFd>)> {
    let receive = || {
        let mut first = [0];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let into = &mut [IoSliceMut::new(&mut first)];
        if net::recvmsg(stream, into, &mut control, RecvFlags::CMSG_CLOEXEC)?.bytes == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let socket = control.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut sockets) => sockets.next(),
            _ => None,
        });
        Ok((first[0], socket))
    };
    stream.async_io(Interest::READABLE, receive).await
}
