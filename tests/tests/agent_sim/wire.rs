//! The mesh's socket on the simulated network, with packet loss, duplication and a digest of all
//! traffic.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use peerage_base::resolver::Resolver;
use peerage_mesh::{Bind, QuicRuntime, Refusals, Underlay};
use peerage_tests::sim::rng::SimRng;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::task::AbortHandle;
use turmoil::net::UdpSocket;

use crate::routes::Routes;

/// Length of a socket's receive queue, in packets. Further packets are dropped.
const RECEIVE_QUEUE_MAX: usize = 1024;

/// Maximum packet size, in bytes.
const PACKET_BYTES_MAX: usize = 65_536;

/// Offset basis and prime of 64-bit FNV-1a, applied here to words instead of bytes.
const FNV: (u64, u64) = (0xcbf2_9ce4_8422_2325, 0x0000_0100_0000_01b3);

/// The simulated network medium. It counts and hashes all packets of a run, and randomly drops or
/// duplicates them.
#[derive(Debug)]
pub(crate) struct SimMedium {
    state: Mutex<SimMediumState>,
    routes: Mutex<Routes>,
}

#[derive(Debug)]
struct SimMediumState {
    rng: SimRng,
    loss_percent: u64,
    duplicate_percent: u64,
    packets: u64,
    dropped: u64,
    digest: u64,
}

impl SimMedium {
    pub(crate) fn new(rng: SimRng) -> Arc<Self> {
        let state = SimMediumState {
            rng,
            loss_percent: 0,
            duplicate_percent: 0,
            packets: 0,
            dropped: 0,
            digest: FNV.0,
        };
        Arc::new(Self { state: Mutex::new(state), routes: Mutex::default() })
    }

    pub(crate) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of packets that were lost or sent on a blocked path.
    pub(crate) fn dropped_count(&self) -> u64 {
        self.lock().dropped
    }

    /// Sets the percentage of packets lost, and the percentage of the remainder that is duplicated.
    pub(crate) fn set_fault_rates(&self, loss_percent: u64, twice_percent: u64) {
        let mut state = self.lock();
        (state.loss_percent, state.duplicate_percent) = (loss_percent, twice_percent);
    }

    /// Returns the number of packets sent, and a digest of their contents, destinations and times.
    pub(crate) fn count_and_digest(&self) -> (u64, u64) {
        let state = self.lock();
        (state.packets, state.digest)
    }

    /// Records a packet and returns how many copies to deliver: 0, 1 or 2.
    fn record_packet(&self, from: Ipv4Addr, to: SocketAddr, bytes: &[u8]) -> usize {
        let is_blocked = self.routes().is_blocked(from, to.ip());
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        let mut state = self.lock();
        state.packets += 1;
        let ip = match to.ip() {
            IpAddr::V4(ip) => u64::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits() as u64,
        };
        let end = ip << 16 | u64::from(to.port());
        let words = bytes.chunks(8).map(|chunk| {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            u64::from_le_bytes(word)
        });
        let head = [elapsed.as_nanos() as u64, end, bytes.len() as u64];
        for word in head.into_iter().chain(words) {
            state.digest = (state.digest ^ word).wrapping_mul(FNV.1).rotate_left(23);
        }
        let SimMediumState { loss_percent, duplicate_percent: twice_percent, .. } = *state;
        if is_blocked || state.rng.chance(loss_percent) {
            state.dropped += 1;
            0
        } else if state.rng.chance(twice_percent) {
            2
        } else {
            1
        }
    }

    fn lock(&self) -> MutexGuard<'_, SimMediumState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns a function that binds a socket on `host`, which must be the host that calls it.
pub(crate) fn socket_binder(medium: &Arc<SimMedium>, host: Ipv4Addr) -> Bind {
    let medium = medium.clone();
    Arc::new(move |address| {
        let socket = Arc::new(SimUdpSocket::bind(host, address, medium.clone())?);
        Ok(Underlay {
            socket,
            // Use an empty source of ICMP errors, because the simulated network does not generate
            // them.
            refusals: Refusals::default(),
            runtime: Arc::new(QuicRuntime),
            mtu_discovery: false,
            rng_seed: None,
            names: Resolver::none(),
        })
    })
}

/// Adapts a simulated UDP socket to quinn's [`AsyncUdpSocket`].
///
/// turmoil knows only one address per host, so each datagram starts with its source address.
struct SimUdpSocket {
    host: Ipv4Addr,
    /// The alias that the socket is bound to. `None` if it is bound to all of the host's addresses.
    alias: Option<Ipv4Addr>,
    socket: Arc<UdpSocket>,
    receive_queue: Arc<Mutex<SimReceiveQueue>>,
    receive_task: AbortHandle,
    medium: Arc<SimMedium>,
}

#[derive(Default)]
struct SimReceiveQueue {
    packets: VecDeque<(Vec<u8>, SocketAddr)>,
    reader: Option<Waker>,
}

impl SimUdpSocket {
    fn bind(host: Ipv4Addr, mut address: SocketAddr, medium: Arc<SimMedium>) -> io::Result<Self> {
        let alias = medium.routes().aliases(host).find(|alias| *alias == address.ip());
        if alias.is_some() {
            address.set_ip(Ipv4Addr::UNSPECIFIED.into());
        }
        // Binding on the simulated network completes immediately.
        let binding = pin!(UdpSocket::bind(address));
        let Poll::Ready(socket) = binding.poll(&mut Context::from_waker(Waker::noop())) else {
            return Err(io::Error::other("the simulated network does not bind at once"));
        };
        let socket = Arc::new(socket?);
        let receive_queue = Arc::<Mutex<SimReceiveQueue>>::default();
        let pump =
            tokio::spawn(run_receive_loop(socket.clone(), receive_queue.clone())).abort_handle();
        Ok(Self { host, alias, socket, receive_queue, receive_task: pump, medium })
    }
}

async fn run_receive_loop(socket: Arc<UdpSocket>, receive_queue: Arc<Mutex<SimReceiveQueue>>) {
    let mut buffer = vec![0; PACKET_BYTES_MAX];
    while let Ok((len, from)) = socket.recv_from(&mut buffer).await {
        let (source, packet) = buffer[..len].split_first_chunk::<4>().expect("it has a source");
        let from = SocketAddr::from((*source, from.port()));
        let mut receive_queue = lock_queue(&receive_queue);
        if receive_queue.packets.len() < RECEIVE_QUEUE_MAX {
            receive_queue.packets.push_back((packet.to_vec(), from));
        }
        let reader = receive_queue.reader.take();
        drop(receive_queue);
        if let Some(reader) = reader {
            reader.wake();
        }
    }
}

fn lock_queue(receive_queue: &Mutex<SimReceiveQueue>) -> MutexGuard<'_, SimReceiveQueue> {
    receive_queue.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Drop for SimUdpSocket {
    fn drop(&mut self) {
        // Aborting the receive task releases the port.
        self.receive_task.abort();
    }
}

impl fmt::Debug for SimUdpSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Wire").field(&self.socket).finish()
    }
}

impl AsyncUdpSocket for SimUdpSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let to = transmit.destination;
        let from = self.alias.unwrap_or_else(|| self.medium.routes().source(self.host, to.ip()));
        let next_hop = SocketAddr::new(self.medium.routes().owner(to.ip()), to.port());
        let datagram = [&from.octets(), transmit.contents].concat();
        for _ in 0..self.medium.record_packet(from, to, transmit.contents) {
            // A packet to an unbound address is dropped.
            let _ = self.socket.try_send_to(&datagram, next_hop);
        }
        Ok(())
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut receive_queue = lock_queue(&self.receive_queue);
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(meta) {
            let Some((packet, addr)) = receive_queue.packets.pop_front() else { break };
            let len = packet.len().min(buffer.len());
            buffer[..len].copy_from_slice(&packet[..len]);
            *meta = RecvMeta { addr, len, stride: len, ecn: None, dst_ip: None };
            count += 1;
        }
        if count == 0 {
            receive_queue.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(count))
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
