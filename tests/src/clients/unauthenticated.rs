//! Denial-of-service attacks on an agent by unauthenticated peers, for benchmarks and resilience
//! tests.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use peerage_cluster::admission::exchange::JoinerFrame;
use peerage_cluster::admission::verdict::JoinRequest;
use peerage_cluster::wire::WIRE_VERSION;
use peerage_mesh::{ClosedGate, Mesh, Router, Underlay, write_frame};
use peerage_types::id::NodeId;
use peerage_types::identity::Keypair;
use quinn::Connection;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Builder;
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::Agent;
use crate::wait::{LATER, until_count_reaches};

/// The source address of single-source attacks. No test agent uses it.
pub const ATTACKER_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 66));

/// Number of source addresses in a distributed attack. It exceeds the agent's 256 slots for
/// handshakes and its 192 slots for unverified joins.
pub const MANY_SOURCES: usize = 320;

/// Minimum number of concurrent attack connections in total. `CONNECTIONS_PER_SOURCE` is the minimum per
/// source.
const CONNECTIONS_MIN: usize = 200;
const CONNECTIONS_PER_SOURCE: usize = 2;

/// The initial and lowest value of a [`HandshakeLimit`].
const HANDSHAKES_MIN: usize = 16;

/// A handshake that takes longer than this lowers the [`HandshakeLimit`]. A dial times out after 5 s.
const SLOW_HANDSHAKE: Duration = Duration::from_secs(2);

/// Delay before an attacker reconnects.
const PAUSE: Duration = Duration::from_millis(20);

/// A kind of attack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Attack {
    /// Holds as many idle join-protocol connections as possible.
    Silence,
    /// Holds as many connections as possible and fills their flow-control windows.
    Windows,
    /// Connects and disconnects as fast as possible.
    Handshakes,
    /// Sends join requests with a forged invitation.
    Requests,
}

impl Attack {
    /// All kinds of attack.
    pub const ALL: [Self; 4] = [Self::Silence, Self::Windows, Self::Handshakes, Self::Requests];
}

/// A running attack, stopped on drop.
#[derive(Debug)]
pub struct RunningAttack {
    stop: watch::Sender<bool>,
    connection_count: Arc<AtomicU64>,
    thread: Option<JoinHandle<()>>,
}

impl RunningAttack {
    /// Starts an attack on an agent from `sources` addresses.
    ///
    /// # Panics
    /// If the agent does not respond, or there are not enough source addresses.
    pub fn start(attack: Attack, sources: usize, agent: &Agent) -> Self {
        let port = agent.port().expect("the agent runs");
        Self::start_at(attack, sources, agent, (Ipv4Addr::LOCALHOST, port).into())
    }

    /// Starts an attack on an agent at `address`.
    ///
    /// # Panics
    /// As [`RunningAttack::start`].
    pub fn start_at(attack: Attack, sources: usize, agent: &Agent, address: SocketAddr) -> Self {
        let id = agent.status()["node"]["id"].as_str().map(str::parse);
        let node: NodeId = id.expect("a node has an id").expect("the id reads");
        raise_fd_limit();
        let (stop, stopped) = watch::channel(false);
        let connection_count = Arc::new(AtomicU64::new(0));
        let count = connection_count.clone();
        let thread = std::thread::spawn(move || {
            let runtime = Builder::new_current_thread().enable_all().build();
            let runtime = runtime.expect("a runtime needs nothing that tests lack");
            runtime.block_on(run_attack(attack, sources, node, address, stopped, count));
        });
        Self { stop, connection_count, thread: Some(thread) }
    }

    /// Returns the number of connections established so far.
    pub fn connection_count(&self) -> u64 {
        self.connection_count.load(Ordering::Relaxed)
    }

    /// Waits until the attack has established `total` connections since its start.
    ///
    /// # Panics
    /// If it establishes none for [`LATER`].
    #[track_caller]
    pub fn wait_for_connections(&self, total: u64) {
        until_count_reaches("the attack's connections", LATER, total, || self.connection_count());
    }
}

impl Drop for RunningAttack {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// An adaptive limit on concurrent handshakes. An attack runs on one thread, so on a busy host
/// hundreds of handshakes would time out together, and no connection would be established.
struct HandshakeLimit {
    permits: Semaphore,
    limit: AtomicUsize,
    limit_max: usize,
}

impl HandshakeLimit {
    fn new(limit_max: usize) -> Self {
        Self { permits: Semaphore::new(HANDSHAKES_MIN), limit: HANDSHAKES_MIN.into(), limit_max }
    }

    /// Runs `handshake` within the limit. A fast one raises the limit by one, and a slow one lowers it.
    async fn run<T>(&self, handshake: impl Future<Output = T>) -> T {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let started = Instant::now();
        let result = handshake.await;
        let (is_slow, limit) =
            (started.elapsed() > SLOW_HANDSHAKE, self.limit.load(Ordering::Relaxed));
        if is_slow && limit > HANDSHAKES_MIN {
            self.limit.fetch_sub(1, Ordering::Relaxed);
            permit.forget();
        } else if !is_slow && limit < self.limit_max {
            self.limit.fetch_add(1, Ordering::Relaxed);
            self.permits.add_permits(1);
        }
        result
    }
}

async fn run_attack(
    attack: Attack,
    sources: usize,
    node: NodeId,
    address: SocketAddr,
    mut stopped: watch::Receiver<bool>,
    connection_count: Arc<AtomicU64>,
) {
    let meshes: Vec<_> =
        (0..sources).map(|n| Arc::new(start_attacker_mesh(source_address(n)))).collect();
    let connections = CONNECTIONS_MIN.max(sources * CONNECTIONS_PER_SOURCE);
    let limit = Arc::new(HandshakeLimit::new(connections));
    for mesh in meshes.iter().cycle().take(connections) {
        let (mesh, limit, connection_count) =
            (mesh.clone(), limit.clone(), connection_count.clone());
        tokio::spawn(async move {
            loop {
                if let Ok(connection) = limit.run(mesh.dial_join(node, &[address.into()])).await {
                    connection_count.fetch_add(1, Ordering::Relaxed);
                    attack_connection(attack, &connection).await;
                }
                sleep(PAUSE).await;
            }
        });
    }
    let _ = stopped.wait_for(|stopped| *stopped).await;
}

/// Runs the attack on one connection.
async fn attack_connection(attack: Attack, connection: &Connection) {
    match attack {
        Attack::Silence => drop(connection.closed().await),
        Attack::Windows => {
            let fill = async {
                let (mut send, _recv) = connection.open_bi().await?;
                // The first bytes are an empty frame, which the agent rejects without reading the
                // rest.
                send.write_all(&vec![0; 4 * 1024 * 1024]).await?;
                Ok::<_, Box<dyn std::error::Error>>(())
            };
            let _ = fill.await;
            let _ = timeout(Duration::from_secs(10), connection.closed()).await;
        }
        Attack::Handshakes => connection.close(0u32.into(), b"never mind"),
        Attack::Requests => {
            let ask = async {
                let (mut send, mut recv) = connection.open_bi().await?;
                let frame = JoinerFrame::Request(forged_request()).encode();
                write_frame(&mut send, &frame, usize::MAX).await?;
                let _ = recv.read_to_end(64 * 1024).await;
                Ok::<_, Box<dyn std::error::Error>>(())
            };
            let _ = timeout(Duration::from_secs(10), ask).await;
            connection.close(0u32.into(), b"done");
        }
    }
}

fn forged_request() -> JoinRequest {
    JoinRequest {
        terms: vec![7; 200],
        terms_signature: vec![7; 64],
        proof: vec![7; 64],
        name: "stranger".into(),
        addresses: vec![SocketAddr::from((ATTACKER_ADDRESS, 4790)).into()],
        version: "1.0".into(),
        wire_version: WIRE_VERSION,
        wire_version_oldest: WIRE_VERSION,
        wall_ms: 1_800_000_000_000,
        replace: false,
        only_looks: false,
    }
}

/// Raises the file descriptor limit to the hard limit. Concurrent tests need more sockets than the
/// usual 1,024.
fn raise_fd_limit() {
    let limit = getrlimit(Resource::Nofile);
    let all = Rlimit { current: limit.maximum, ..limit };
    setrlimit(Resource::Nofile, all).expect("a process may have what its hard limit says");
}

/// Returns the `n`th source address. The first is [`ATTACKER_ADDRESS`].
fn source_address(n: usize) -> IpAddr {
    let [high, low] = u16::try_from(n).expect("127.66/16 has as many addresses").to_be_bytes();
    if n == 0 { ATTACKER_ADDRESS } else { Ipv4Addr::new(127, 66, high, low).into() }
}

/// Starts a QUIC mesh endpoint for an attacker, with a random key that belongs to no cluster.
fn start_attacker_mesh(address: IpAddr) -> Mesh {
    let key = Keypair::from_seed(rand::random());
    let underlay = Underlay::bind((address, 0).into()).expect("loopback has all of 127/8");
    let nowhere = |_: NodeId| Vec::new();
    Mesh::start(&key, underlay, ClosedGate, nowhere, Router::new()).expect("a mesh needs a socket")
}
