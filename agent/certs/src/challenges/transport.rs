//! DNS transport: sends one message over UDP, and falls back to TCP if the reply is truncated or
//! does not arrive (RFC 7766).

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{sleep, timeout};

/// Time without a UDP reply after which the message is also sent over TCP.
const TCP_FALLBACK_DELAY: Duration = Duration::from_secs(1);

/// Maximum size of a UDP reply, in bytes.
const DATAGRAM_BYTES_MAX: usize = 4096;

/// The QR flag in the third byte of a DNS message, which marks a reply (RFC 1035, section 4.1.1).
const IS_REPLY: u8 = 0x80;

/// The TC flag in the same byte.
const IS_TRUNCATED: u8 = 0x02;

/// Sends a DNS message and returns the reply. The server can receive the message twice, over UDP
/// and over TCP.
pub(super) async fn exchange_dns_message(
    server: SocketAddr,
    message: &[u8],
    time_limit: Duration,
) -> io::Result<Vec<u8>> {
    let tcp_fallback = async {
        sleep(TCP_FALLBACK_DELAY).await;
        exchange_tcp(server, message).await
    };
    let exchanging = async {
        tokio::select! {
            reply = exchange_udp(server, message) => match reply {
                Ok(reply) if reply[2] & IS_TRUNCATED == 0 => Ok(reply),
                _ => exchange_tcp(server, message).await,
            },
            Ok(reply) = tcp_fallback => Ok(reply),
        }
    };
    timeout(time_limit, exchanging).await?
}

/// Returns whether the error means that this host has no IPv6 route to the address.
pub(super) fn is_ipv6_unroutable(to: SocketAddr, error: &io::Error) -> bool {
    use rustix::io::Errno;
    let errno = Errno::from_io_error(error);
    to.is_ipv6()
        && matches!(errno, Some(Errno::NETUNREACH | Errno::ADDRNOTAVAIL | Errno::AFNOSUPPORT))
}

async fn exchange_udp(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let socket = match server {
        SocketAddr::V4(_) => UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?,
        SocketAddr::V6(_) => UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await?,
    };
    socket.connect(server).await?;
    socket.send(message).await?;
    let mut reply = Vec::with_capacity(DATAGRAM_BYTES_MAX);
    while !is_reply_to(&reply, message) {
        reply.resize(DATAGRAM_BYTES_MAX, 0);
        let length = socket.recv(&mut reply).await?;
        reply.truncate(length);
    }
    Ok(reply)
}

async fn exchange_tcp(server: SocketAddr, message: &[u8]) -> io::Result<Vec<u8>> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(&[&length.to_be_bytes(), message].concat()).await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;
    if is_reply_to(&reply, message) { Ok(reply) } else { Err(io::ErrorKind::InvalidData.into()) }
}

fn is_reply_to(reply: &[u8], message: &[u8]) -> bool {
    let has_same_id = reply.get(..2) == message.get(..2);
    has_same_id && reply.get(2).is_some_and(|flags| flags & IS_REPLY != 0)
}
