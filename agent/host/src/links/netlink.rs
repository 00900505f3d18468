//! Kernel notifications of address changes (rtnetlink(7)).
//!
//! The messages are not parsed: each only triggers a re-read of the addresses. A buffer overflow is
//! therefore harmless, and the agent does not wake up while the addresses are stable.

use std::io;
use std::os::unix::net;

use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};
use tokio::net::UnixDatagram;

/// Multicast groups for address changes (`linux/rtnetlink.h`).
const IPV4_ADDRESSES: u32 = 0x10;
const IPV6_ADDRESSES: u32 = 0x100;

/// Receive buffer size. Truncation is harmless, since messages are not parsed.
const MESSAGE_BYTES: usize = 4096;

/// A netlink socket subscribed to address changes. It is wrapped as a `UnixDatagram` because tokio
/// only has to poll it and call recv(2), which works for any datagram socket.
pub(super) struct AddressChanges(UnixDatagram);

impl AddressChanges {
    /// Subscribes to address changes. Needs a tokio runtime.
    ///
    /// # Errors
    /// The socket cannot be opened, for example because `AF_NETLINK` is not allowed.
    pub(super) fn subscribe() -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        // The default protocol (0) is rtnetlink.
        let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, None)?;
        bind(&socket, &SocketAddrNetlink::new(0, IPV4_ADDRESSES | IPV6_ADDRESSES))?;
        Ok(Self(UnixDatagram::from_std(net::UnixDatagram::from(socket))?))
    }

    /// Waits until an address has changed since the last call. Cancel-safe.
    ///
    /// # Errors
    /// Receiving failed; the socket is then unusable.
    pub(super) async fn wait_for_change(&self) -> io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        // `recv` is cancel-safe: it waits for readiness before it consumes a message.
        ignore_buffer_overflow(self.0.recv(&mut message).await)?;
        loop {
            match ignore_buffer_overflow(self.0.try_recv(&mut message)) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Treats ENOBUFS as a notification: dropped messages also mean that addresses changed.
fn ignore_buffer_overflow(received: io::Result<usize>) -> io::Result<()> {
    match received {
        Err(error) if error.raw_os_error() == Some(Errno::NOBUFS.raw_os_error()) => Ok(()),
        other => other.map(drop),
    }
}
