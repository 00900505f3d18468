//! Mesh tests over real QUIC on loopback, with an in-memory gate. This file holds the shared
//! fixtures.
//!
//! The tests run on tokio's paused clock, so the mesh's timeouts and the time limits in the tests
//! do not depend on the speed of the host.

mod black_hole;
mod bulk;
mod dials;
mod exchange;
mod faults;
mod hellos;
mod joins;
mod named;
mod paths;
mod relays;
mod replace;

use std::collections::{HashMap, HashSet};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use faults::NetworkFaults;
use peerage_base::resolver::testing::Zone;
use peerage_cluster::wire::{
    ALPN_MEMBER, CloseCode, Hello, Refusal, RefusalCode, StreamKind, WIRE_VERSION,
};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use quinn::ConnectionError;
use serde_bytes::ByteBuf;
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, timeout};

use super::wire::tls;
use super::*;

/// Timeout for any wait in these tests, in virtual time.
const BOUND: Duration = Duration::from_secs(10);

/// The largest step of the virtual clock, and so the latency of a packet.
const TICK: Duration = Duration::from_millis(1);

/// The wall clock at the start of a test, in milliseconds since the Unix epoch.
const START_WALL_MS: u64 = 1_800_000_000_000;

const QUEUE: usize = 64;

const LOCAL: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

const SESSIONS_WAITING: usize = 4;

/// The test network: its members, their addresses, and injected faults.
struct TestMeshNetwork {
    started: Instant,
    members: Arc<Mutex<HashSet<NodeId>>>,
    addresses: Arc<Mutex<HashMap<NodeId, Vec<Address>>>>,
    faults: NetworkFaults,
    names: Zone,
}

struct Node {
    id: NodeId,
    boot: u64,
    mesh: Mesh,
    gate: Arc<TestGate>,
    datagrams: mpsc::Receiver<Datagram>,
    messages: mpsc::Receiver<Message>,
    frames: mpsc::Receiver<Frame>,
    sessions: mpsc::Receiver<Session>,
    joins: mpsc::Receiver<IncomingJoin>,
    bulk: mpsc::Receiver<BulkConnection>,
    events: broadcast::Receiver<Event>,
}

impl TestMeshNetwork {
    /// Creates an empty network, and limits the steps of the paused clock to [`TICK`].
    ///
    /// Whenever all tasks wait, tokio advances a paused clock to the next timer, even if a socket
    /// has become readable. Without a frequent timer, a timeout would overtake every packet.
    fn start() -> Self {
        tokio::spawn(async {
            loop {
                tokio::time::sleep(TICK).await;
            }
        });
        Self {
            started: Instant::now(),
            members: Arc::default(),
            addresses: Arc::default(),
            faults: NetworkFaults::default(),
            names: Zone::default(),
        }
    }

    fn start_member(&self, number: u8) -> Node {
        let node = self.start_node(number, LOCAL, 1);
        self.set_socket_addrs(node.id, vec![node.address()]);
        node
    }

    fn start_non_member(&self, number: u8) -> Node {
        let node = self.start_member(number);
        self.members.lock().unwrap().remove(&node.id);
        node
    }

    fn start_node(&self, number: u8, address: SocketAddr, boot: u64) -> Node {
        let keypair = Keypair::from_seed([number; 32]);
        let id = keypair.node_id();
        self.members.lock().unwrap().insert(id);
        let hello = Hello {
            wire_version: WIRE_VERSION,
            datacenter: DataCenterId([1; 16]),
            name: format!("node{number}"),
            boot,
            wall_ms: 0,
            addresses: Vec::new(),
            proof: Vec::new(),
            supersedes: None,
            carries: true,
            instance: Some(boot),
            machine: None,
            only_looks: false,
            beside: None,
            word: None,
            digest: None,
            version: None,
        };
        let gate = Arc::new(TestGate {
            started: self.started,
            hello: Mutex::new(Some(hello)),
            members: self.members.clone(),
            refusals: Mutex::default(),
            hello_delay: Mutex::default(),
            hellos_read: AtomicU32::new(0),
            source_addresses: Mutex::default(),
        });
        let mut router = Router::new();
        let datagrams = router.datagrams(QUEUE);
        let messages = router.messages(StreamKind::Vitals, QUEUE);
        let frames = router.frames(QUEUE);
        let sessions = router.sessions(StreamKind::Sync, SESSIONS_WAITING);
        let joins = router.joins(QUEUE);
        let bulk = router.bulk_connections(QUEUE);
        let address_book = self.addresses.clone();
        let addresses = move |peer: NodeId| {
            address_book.lock().unwrap().get(&peer).cloned().unwrap_or_default()
        };
        let underlay = self.faults.wrap_underlay(Underlay::bind(address).unwrap());
        let underlay = Underlay { names: self.names.resolver(), ..underlay };
        let mesh = Mesh::start(&keypair, underlay, gate.clone(), addresses, router).unwrap();
        let events = mesh.events();
        Node { id, boot, mesh, gate, datagrams, messages, frames, sessions, joins, bulk, events }
    }

    fn set_socket_addrs(&self, node: NodeId, addresses: Vec<SocketAddr>) {
        self.set_addresses(node, addresses.into_iter().map(Address::Ip).collect());
    }

    fn set_addresses(&self, node: NodeId, addresses: Vec<Address>) {
        self.addresses.lock().unwrap().insert(node, addresses);
    }
}

/// Starts a network with `N` members, numbered from 1.
fn start_members<const N: usize>() -> (TestMeshNetwork, [Node; N]) {
    let network = TestMeshNetwork::start();
    let members = std::array::from_fn(|index| network.start_member(index as u8 + 1));
    (network, members)
}

impl Node {
    /// Connects to `other`, and waits until both sides see the connection.
    async fn connect_to(&self, other: &Self) {
        with_timeout(self.mesh.connect(other.id)).await.unwrap();
        wait_until("both know", || other.mesh.is_connected(self.id)).await;
    }

    fn address(&self) -> SocketAddr {
        self.mesh.local_address().unwrap()
    }

    /// Opens a connection that has completed the TLS handshake but sent no hello.
    async fn connect_without_hello(&self, to: &Self) -> quinn::Connection {
        let dialler = &self.mesh.pool.dialler;
        with_timeout(dialler.race_addresses(to.id, ALPN_MEMBER, &[to.address().into()]))
            .await
            .unwrap()
    }
}

/// A `Gate` that accepts peers according to an in-memory member list.
struct TestGate {
    /// The instant at which the wall clock was [`START_WALL_MS`].
    started: Instant,
    hello: Mutex<Option<Hello>>,
    members: Arc<Mutex<HashSet<NodeId>>>,
    refusals: Mutex<Vec<(NodeId, Refusal)>>,
    hello_delay: Mutex<Duration>,
    /// The number of hellos that have reached `hello_delay`.
    hellos_read: AtomicU32,
    /// The last source address of each node.
    source_addresses: Mutex<HashMap<NodeId, SocketAddr>>,
}

impl TestGate {
    fn modify_hello(&self, change: impl FnOnce(&mut Hello)) {
        change(self.hello.lock().unwrap().as_mut().unwrap());
    }
}

impl Gate for Arc<TestGate> {
    async fn settled(&self) {
        self.hellos_read.fetch_add(1, Ordering::Relaxed);
        let wait = *self.hello_delay.lock().unwrap();
        tokio::time::sleep(wait).await;
    }

    fn hello(&self) -> Option<Hello> {
        // In these tests the stored `wall_ms` is the node's clock offset.
        let mut hello = self.hello.lock().unwrap().clone()?;
        hello.wall_ms += START_WALL_MS + self.started.elapsed().as_millis() as u64;
        Some(hello)
    }

    async fn judge(&self, peer: NodeId, hello: &Hello, remote: SocketAddr) -> Verdict {
        self.source_addresses.lock().unwrap().insert(peer, remote);
        let ours = self.hello.lock().unwrap().as_ref().map(|ours| ours.datacenter);
        if ours.is_none() {
            return Verdict::Refuse(Refusal::new(RefusalCode::Standalone, "nowhere"));
        }
        if ours != Some(hello.datacenter) {
            return Verdict::Refuse(Refusal::new(RefusalCode::WrongDataCenter, "elsewhere"));
        }
        if !self.members.lock().unwrap().contains(&peer) {
            let mut refusal = Refusal::new(RefusalCode::NotMember, "not in the roster");
            refusal.evidence.push(ByteBuf::from(b"evidence".to_vec()));
            return Verdict::Refuse(refusal);
        }
        Verdict::Welcome
    }

    fn refused(&self, peer: NodeId, refusal: Refusal) {
        self.refusals.lock().unwrap().push((peer, refusal));
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    timeout(BOUND, future).await.expect("it took too long")
}

async fn wait_until(description: &str, done: impl Fn() -> bool) {
    let poll = async {
        while !done() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(BOUND, poll).await.unwrap_or_else(|_| panic!("never true: {description}"));
}

async fn wait_for_close_code(connection: &quinn::Connection) -> CloseCode {
    match with_timeout(connection.closed()).await {
        ConnectionError::ApplicationClosed(close) => CloseCode::from(close.error_code.into_inner()),
        other => panic!("{other:?}"),
    }
}
