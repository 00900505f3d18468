//! The http-01 port. The helper binds it and passes the socket to the agent, so root never reads
//! from the network, and the port is released when the agent drops the socket.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use serde::Deserialize;
use tracing::info;

/// The port to which certificate authorities connect (RFC 8555, section 8.3).
const PORT: u16 = 80;

const BACKLOG: i32 = 1024;

/// The `[http-01]` table of the allowlist.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Http01Port {
    listen: Option<SocketAddr>,
}

impl Http01Port {
    /// Opens a non-blocking listening socket.
    ///
    /// # Errors
    /// If the port is in use, or the address is not one of this host's.
    pub(crate) fn open_listener(&self) -> io::Result<OwnedFd> {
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
        });
        let socket = socket.map_err(io::Error::other)?;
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
