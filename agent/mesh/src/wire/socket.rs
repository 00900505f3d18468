//! The real UDP socket under the mesh, which also reports ICMP port-unreachable errors.
//!
//! If a process dies on a running host, the host answers packets to its port with an ICMP error
//! (RFC 1122, section 4.1.3.1; RFC 4443, section 3.1). With `IP_RECVERR` (ip(7)), Linux queues
//! these errors and also returns each from the next, unrelated socket call. This socket therefore
//! drains the error queue, reports the addresses to [`Refusals`], and retries the failed call.
//!
//! ICMP errors can be forged, so one is only a reason to probe a node, not proof that it is dead.

use std::fmt;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, SocketAddrV4, SocketAddrV6};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use nix::libc::{SO_EE_ORIGIN_ICMP, SO_EE_ORIGIN_ICMP6};
use nix::sys::socket::{
    ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, setsockopt, sockopt,
};
use peerage_types::links::canonical;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::{Interest, Ready};
use tokio::net::UdpSocket;
use tokio::sync::broadcast;
use tokio::time::{Sleep, sleep};

use super::batching::Batching;
use super::mtu::JUMBO_PAYLOAD_BYTES;
use super::send_errors::SendErrorLog;

/// Capacity of the ICMP error channel. On overflow the oldest are dropped.
pub(crate) const REFUSALS_MAX: usize = 64;

/// Maximum number of errors read before returning to packets.
const ERRORS_AT_A_TIME: usize = 64;

/// Size of the control message buffer for one queued error. About 100 bytes are needed.
const ERROR_BYTES_MAX: usize = 512;

/// Maximum number of send attempts per packet. Retries are needed because Linux reports an earlier
/// packet's ICMP error on the next send.
const SEND_TRIES_MAX: usize = 4;

/// Number of consecutive receive errors after which the socket fails.
const RECEIVE_ERRORS_MAX: usize = 1024;

/// How long to wait before a full send buffer is tried again.
const FULL_PAUSE: Duration = Duration::from_millis(1);

/// A cloneable channel of the addresses that returned ICMP port unreachable.
#[derive(Debug, Clone)]
pub struct Refusals(broadcast::Sender<SocketAddr>);

impl Default for Refusals {
    fn default() -> Self {
        Self(broadcast::channel(REFUSALS_MAX).0)
    }
}

impl Refusals {
    /// Reports that `address` returned ICMP port unreachable.
    pub fn report_port_unreachable(&self, address: SocketAddr) {
        // Sending fails if there is no subscriber, which is normal before the mesh starts and after
        // it ends.
        let _ = self.0.send(canonical(address));
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<SocketAddr> {
        self.0.subscribe()
    }
}

type ReadinessFuture = Pin<Box<dyn Future<Output = io::Result<Ready>> + Send>>;

/// A UDP socket for QUIC that reports ICMP port-unreachable errors.
pub(crate) struct IcmpAwareSocket {
    io: Arc<UdpSocket>,
    state: UdpSocketState,
    refusals: Refusals,
    /// The pending wait for packets or errors, if any.
    readiness: Mutex<Option<ReadinessFuture>>,
    /// Whether the last send found the buffer full.
    is_send_buffer_full: AtomicBool,
    /// Throttled logging of send errors.
    send_errors: SendErrorLog,
    batching: Batching,
}

impl IcmpAwareSocket {
    /// Wraps a bound socket. Needs a tokio runtime.
    pub(crate) fn new(socket: std::net::UdpSocket, refusals: Refusals) -> io::Result<Self> {
        // `IP_RECVERR` delivers ICMP errors. Without it, dead peers are detected only by timeouts.
        let v4 = setsockopt(&socket, sockopt::Ipv4RecvErr, &true);
        let v6 = match socket.local_addr()? {
            SocketAddr::V4(_) => Ok(()),
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvErr, &true),
        };
        if let Err(error) = v4.and(v6) {
            tracing::warn!(%error, "cannot receive ICMP errors: closed ports are detected only by timeouts");
        }
        Ok(Self {
            state: UdpSocketState::new((&socket).into())?,
            io: Arc::new(UdpSocket::from_std(socket)?),
            refusals,
            readiness: Mutex::new(None),
            is_send_buffer_full: AtomicBool::new(false),
            send_errors: SendErrorLog::default(),
            batching: Batching::default(),
        })
    }

    fn drain_error_queue(&self) {
        for _ in 0..ERRORS_AT_A_TIME {
            // When the queue is empty, `try_io` clears the readiness, so that the next wait does
            // not return at once.
            match self.io.try_io(Interest::ERROR, || read_icmp_error(&self.io)) {
                Ok(Some(address)) => self.refusals.report_port_unreachable(address),
                Ok(None) => {}
                Err(_) => return,
            }
        }
    }
}

/// Pops one error from the queue. Returns its address if it is an ICMP port-unreachable error.
fn read_icmp_error(socket: &UdpSocket) -> io::Result<Option<SocketAddr>> {
    let mut control = [0; ERROR_BYTES_MAX];
    // The contents of the refused packet are not needed, only its address.
    let mut packet = [0; 1];
    let mut buffers = [IoSliceMut::new(&mut packet)];
    let flags = MsgFlags::MSG_ERRQUEUE | MsgFlags::MSG_DONTWAIT;
    let error =
        recvmsg::<SockaddrStorage>(socket.as_raw_fd(), &mut buffers, Some(&mut control), flags)?;
    let is_refusal = error.cmsgs()?.any(|message| {
        let details = match message {
            ControlMessageOwned::Ipv4RecvErr(details, _)
            | ControlMessageOwned::Ipv6RecvErr(details, _) => details,
            _ => return false,
        };
        let from_network = [SO_EE_ORIGIN_ICMP, SO_EE_ORIGIN_ICMP6].contains(&details.ee_origin);
        from_network && details.ee_errno == nix::libc::ECONNREFUSED as u32
    });
    if !is_refusal {
        return Ok(None);
    }
    let Some(address) = error.address else { return Ok(None) };
    if let Some(v4) = address.as_sockaddr_in() {
        return Ok(Some(SocketAddrV4::from(*v4).into()));
    }
    Ok(address.as_sockaddr_in6().map(|v6| SocketAddrV6::from(*v6).into()))
}

impl AsyncUdpSocket for IcmpAwareSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(SendBufferPoller { socket: self, pause: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.batching.record_sent_packet(transmit.segment_size.unwrap_or(transmit.contents.len()));
        let mut tries = 1;
        let result = loop {
            match self.state.try_send((&*self.io).into(), transmit) {
                Ok(()) => break Ok(()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break Err(error),
                Err(_) if tries < SEND_TRIES_MAX => tries += 1,
                // The last try has failed too, so the packet counts as lost.
                Err(error) => {
                    self.send_errors.log_send_error(transmit.destination, &error);
                    break Ok(());
                }
            }
        };
        self.is_send_buffer_full.store(result.is_err(), Ordering::Relaxed);
        result
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut readiness = self.readiness.lock().unwrap_or_else(PoisonError::into_inner);
        let mut errors = 0;
        loop {
            let wait = readiness.get_or_insert_with(|| {
                let io = self.io.clone();
                Box::pin(async move { io.ready(Interest::READABLE | Interest::ERROR).await })
            });
            let ready = ready!(wait.as_mut().poll(cx));
            *readiness = None;
            if ready?.is_error() {
                self.drain_error_queue();
            }
            match self
                .io
                .try_io(Interest::READABLE, || self.state.recv((&*self.io).into(), bufs, meta))
            {
                Ok(count) => return Poll::Ready(Ok(count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // A receive error is usually the ICMP error of a packet sent earlier, so retry.
                // Give up only after many errors in a row.
                Err(error) => {
                    errors += 1;
                    if errors == RECEIVE_ERRORS_MAX {
                        return Poll::Ready(Err(error));
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        if self.batching.is_enabled() { self.state.max_gso_segments() } else { 1 }
    }

    fn max_receive_segments(&self) -> usize {
        // quinn reserves the largest payload for each segment, but a batch has at most 64 KiB.
        let needed = u16::MAX.div_ceil(JUMBO_PAYLOAD_BYTES);
        self.state.gro_segments().min(needed.into())
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

impl fmt::Debug for IcmpAwareSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IcmpAwareSocket").field("io", &self.io).finish_non_exhaustive()
    }
}

/// Waits for space in the send buffer by sleeping for [`FULL_PAUSE`], which is acceptable because a
/// full buffer is rare. tokio reports a socket as permanently writable after an error, so waiting
/// for readiness would spin.
struct SendBufferPoller {
    socket: Arc<IcmpAwareSocket>,
    pause: Option<Pin<Box<Sleep>>>,
}

impl UdpPoller for SendBufferPoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.pause.is_none() && self.socket.is_send_buffer_full.swap(false, Ordering::Relaxed) {
            self.pause = Some(Box::pin(sleep(FULL_PAUSE)));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(cx));
            self.pause = None;
        }
        Poll::Ready(Ok(()))
    }
}

impl fmt::Debug for SendBufferPoller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendBufferPoller").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::net::{Ipv4Addr, Ipv6Addr};

    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    const BOUND: Duration = Duration::from_secs(60);

    fn bind_test_socket(
        address: impl Into<SocketAddr>,
    ) -> Option<(Arc<IcmpAwareSocket>, Refusals)> {
        let refusals = Refusals::default();
        let socket = std::net::UdpSocket::bind(address.into()).ok()?;
        Some((Arc::new(IcmpAwareSocket::new(socket, refusals.clone()).unwrap()), refusals))
    }

    fn send_packet(socket: &IcmpAwareSocket, destination: SocketAddr, contents: &[u8]) {
        let transmit =
            Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None };
        socket.try_send(&transmit).unwrap();
    }

    async fn receive_packet(socket: &IcmpAwareSocket) -> Vec<u8> {
        let mut buffer = [0; 2048];
        let mut meta = [RecvMeta::default()];
        let count =
            poll_fn(|cx| socket.poll_recv(cx, &mut [IoSliceMut::new(&mut buffer)], &mut meta));
        assert_eq!(tokio::time::timeout(BOUND, count).await.expect("in time").unwrap(), 1);
        buffer[..meta[0].len].to_vec()
    }

    fn closed_port_address(ip: impl Into<std::net::IpAddr>) -> SocketAddr {
        std::net::UdpSocket::bind(SocketAddr::new(ip.into(), 0)).unwrap().local_addr().unwrap()
    }

    #[tokio::test]
    async fn closed_port_is_reported_without_losing_packets() {
        let mut cases = vec![(
            SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            closed_port_address(Ipv4Addr::LOCALHOST),
        )];
        if std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok() {
            let wildcard = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
            let port = closed_port_address(Ipv4Addr::LOCALHOST).port();
            cases.push((wildcard, (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), port).into()));
            cases.push((wildcard, closed_port_address(Ipv6Addr::LOCALHOST)));
        }
        for (bind, dead) in cases {
            let (socket, refusals) = bind_test_socket(bind).unwrap();
            let mut reports = refusals.subscribe();
            let mut alive = dead;
            let other = std::net::UdpSocket::bind(SocketAddr::new(dead.ip(), 0)).unwrap();
            other.set_read_timeout(Some(BOUND)).unwrap();
            alive.set_port(other.local_addr().unwrap().port());
            let mut here = dead;
            here.set_port(socket.local_addr().unwrap().port());

            // Each packet to the dead port leaves an error for the next call on the socket.
            for n in 0..20u8 {
                send_packet(&socket, dead, b"to the dead");
                send_packet(&socket, alive, &[n]);
                other.send_to(&[n], here).unwrap();
                assert_eq!(receive_packet(&socket).await, [n]);
            }

            let mut buffer = [0; 16];
            for n in 0..20u8 {
                assert_eq!(other.recv(&mut buffer).unwrap(), 1);
                assert_eq!(buffer[0], n, "nothing was lost on the way to {alive}");
            }
            let first = tokio::time::timeout(BOUND, reports.recv()).await.expect("it is reported");
            assert_eq!(first.unwrap(), canonical(dead));
        }
    }

    /// The test sends a broadcast without `SO_BROADCAST`, as an easy way to make the kernel reject
    /// a packet.
    #[tokio::test]
    async fn send_error_drops_the_packet_and_is_logged_once() {
        let (socket, _) = bind_test_socket((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let lines = Arc::new(Mutex::new(Vec::new()));
        let writer = Lines(lines.clone());
        let layer = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(layer.with_ansi(false));
        tracing::subscriber::with_default(subscriber, || {
            for _ in 0..5 {
                send_packet(&socket, (Ipv4Addr::BROADCAST, 9).into(), b"to all");
            }
        });
        let lines = String::from_utf8(lines.lock().unwrap().clone()).unwrap();
        assert_eq!(lines.lines().count(), 1, "{lines}");
        assert!(lines.contains("outgoing packets to 255.255.255.255"), "{lines}");
        assert!(!lines.contains("sendmsg") && !lines.contains("Os {"), "{lines}");
    }

    #[derive(Clone)]
    struct Lines(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Lines {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn icmp_error_alone_wakes_the_reader() {
        let (socket, refusals) = bind_test_socket((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let mut reports = refusals.subscribe();
        let reader = {
            let socket = socket.clone();
            tokio::spawn(async move { receive_packet(&socket).await })
        };
        tokio::task::yield_now().await;
        let dead = closed_port_address(Ipv4Addr::LOCALHOST);
        send_packet(&socket, dead, b"is anybody there?");
        let report = tokio::time::timeout(BOUND, reports.recv()).await.expect("it is reported");
        assert_eq!(report.unwrap(), dead);
        assert!(!reader.is_finished(), "there is nothing to read");
        reader.abort();
    }
}
