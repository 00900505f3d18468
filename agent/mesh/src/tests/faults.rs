//! Fault injection for the test network: blocked addresses, one-way partitions and MTU limits.

use std::collections::{HashMap, HashSet};
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use peerage_types::links::canonical;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use crate::Underlay;

/// The active faults. Affected packets are dropped silently. Nodes are identified by their ports.
#[derive(Debug, Default, Clone)]
pub(super) struct NetworkFaults {
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    addresses: HashSet<SocketAddr>,
    /// Blocked (source port, destination port) pairs.
    directions: HashSet<(u16, u16)>,
    /// Maximum packet size per (source port, destination port).
    mtu_limits: HashMap<(u16, u16), usize>,
}

impl NetworkFaults {
    /// Wraps an underlay so that these faults apply to it.
    pub(super) fn wrap_underlay(&self, underlay: Underlay) -> Underlay {
        let socket = Arc::new(CutSocket { socket: underlay.socket, faults: self.clone() });
        Underlay { socket, ..underlay }
    }

    /// Drops all packets to and from the address.
    pub(super) fn block_address(&self, address: SocketAddr) {
        self.state.lock().unwrap().addresses.insert(address);
    }

    /// Drops all packets from `from` to `to`.
    pub(super) fn block_one_way(&self, from: SocketAddr, to: SocketAddr) {
        self.state.lock().unwrap().directions.insert((from.port(), to.port()));
    }

    /// Drops packets from `from` to `to` whose UDP payload exceeds `bytes`.
    pub(super) fn limit_mtu_one_way(&self, from: SocketAddr, to: SocketAddr, bytes: usize) {
        self.state.lock().unwrap().mtu_limits.insert((from.port(), to.port()), bytes);
    }

    /// Drops all packets between the two nodes.
    pub(super) fn block_between(&self, a: SocketAddr, b: SocketAddr) {
        self.block_one_way(a, b);
        self.block_one_way(b, a);
    }

    /// Removes all faults.
    pub(super) fn heal(&self) {
        *self.state.lock().unwrap() = State::default();
    }

    fn should_drop(&self, from_port: u16, transmit: &Transmit<'_>) -> bool {
        let to = canonical(transmit.destination);
        let from = transmit.src_ip.map(|ip| SocketAddr::new(ip, from_port));
        let size = transmit.segment_size.unwrap_or(transmit.contents.len());
        let state = self.state.lock().unwrap();
        state.addresses.contains(&to)
            || from.is_some_and(|from| state.addresses.contains(&from))
            || state.directions.contains(&(from_port, to.port()))
            || state.mtu_limits.get(&(from_port, to.port())).is_some_and(|width| size > *width)
    }
}

#[derive(Debug)]
struct CutSocket {
    socket: Arc<dyn AsyncUdpSocket>,
    faults: NetworkFaults,
}

impl AsyncUdpSocket for CutSocket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.socket.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let port = self.socket.local_addr()?.port();
        if self.faults.should_drop(port, transmit) {
            Ok(())
        } else {
            self.socket.try_send(transmit)
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        self.socket.poll_recv(cx, bufs, meta)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.socket.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.socket.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.socket.may_fragment()
    }
}
