//! Simulates a compromised member: its agent is stopped and the test uses its key. The other nodes
//! still trust it, so tests can check what damage it can do.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use data_encoding::HEXLOWER;
use peerage_cluster::wire::{Hello, Refusal, StreamKind, WIRE_VERSION};
use peerage_crdt::{Actor, Change, Edit, Limits, Replica, SignedChange};
use peerage_mesh::{Datagram, DialError, Gate, Mesh, Router, Underlay, Verdict};
use peerage_types::address::Address;
use peerage_types::codec;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::{Domain, Keypair};
use peerage_types::time::Now;
use rustix::process::nice;
use serde_bytes::{ByteArray, ByteBuf};
use serde_json::Value;
use sha2::{Digest, Sha256};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;

use crate::Agent;

/// Capacity of the queue of received datagrams.
const DATAGRAMS_MAX: usize = 4096;

/// How a compromised member responds to incoming connections.
#[derive(Debug, Clone)]
pub enum DialPolicy {
    /// Accepts incoming connections.
    Accept,
    /// Rejects incoming connections with the given reason.
    Reject(Refusal),
}

/// An attacker that acts as a cluster member by using that member's stolen key. It stays active
/// until dropped.
pub struct CompromisedMember {
    runtime: Runtime,
    mesh: Mesh,
    key: Keypair,
    datacenter: DataCenterId,
    others: Vec<NodeId>,
    policy: Arc<Mutex<DialPolicy>>,
    incoming_count: Arc<AtomicU64>,
    datagrams: mpsc::Receiver<Datagram>,
}

impl CompromisedMember {
    /// Kills a member's agent and impersonates it with its key, at its address.
    ///
    /// # Panics
    /// If the agent is not a member or its key cannot be read.
    pub fn impersonate_agent(agent: &mut Agent, policy: DialPolicy) -> Self {
        let (status, members) = (agent.status(), agent.members());
        let id = status["datacenter"]["id"].as_str().map(str::parse);
        let datacenter = id.expect("it is a member").expect("the id reads");
        let boot = status["boot"].as_u64().expect("the status has a boot counter");
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, agent.port().expect("it runs")));
        agent.kill();
        let key =
            parse_key(&fs::read_to_string(agent.data().join("node.key")).expect("it has a key"));

        let addresses: BTreeMap<NodeId, Vec<Address>> =
            members.iter().map(member_addresses).collect();
        let others = addresses.keys().copied().filter(|node| *node != key.node_id()).collect();
        let hello = Hello {
            wire_version: WIRE_VERSION,
            datacenter,
            name: agent.name().to_owned(),
            boot: boot + 1,
            wall_ms: 0,
            addresses: vec![at.into()],
            proof: Vec::new(),
            supersedes: None,
            carries: false,
            instance: Some(rand::random()),
            machine: None,
            only_looks: false,
            beside: None,
            word: None,
            digest: None,
            version: None,
        };
        let incoming_count = Arc::new(AtomicU64::new(0));
        let policy = Arc::new(Mutex::new(policy));
        let gate =
            ImpostorGate { hello, policy: policy.clone(), incoming_count: incoming_count.clone() };
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
        let runtime = runtime.expect("a runtime starts");
        let mut router = Router::new();
        let datagrams = router.datagrams(DATAGRAMS_MAX);
        let mesh = {
            let _here = runtime.enter();
            let underlay = Underlay::bind(at).expect("its agent has left the port");
            let lookup = move |node: NodeId| addresses.get(&node).cloned().unwrap_or_default();
            Mesh::start(&key, underlay, gate, lookup, router).expect("it has a socket")
        };
        Self { runtime, mesh, key, datacenter, others, policy, incoming_count, datagrams }
    }

    /// Sets whether incoming connections are accepted or rejected from now on.
    pub fn set_dial_policy(&self, policy: DialPolicy) {
        *self.policy.lock().unwrap_or_else(PoisonError::into_inner) = policy;
    }

    /// Gives the attacker the lowest CPU priority, permanently. Call it before a flood: a real
    /// attacker is on another host and cannot take CPU time from the other nodes.
    ///
    /// On a busy host the attacker can then stall for longer than a handshake may take, so first
    /// finish every step that must succeed.
    pub fn lower_priority(&self) {
        // The runtime has only one worker thread, so this task runs on it.
        self.spawn(async { lower_thread_priority() });
    }

    /// Returns the member's key.
    pub fn key(&self) -> &Keypair {
        &self.key
    }

    /// Returns the cluster ID.
    pub fn datacenter(&self) -> DataCenterId {
        self.datacenter
    }

    /// Returns the attacker's peer-to-peer transport. Use it inside [`CompromisedMember::block_on`]
    /// or [`CompromisedMember::spawn`].
    pub fn mesh(&self) -> &Mesh {
        &self.mesh
    }

    /// Runs a future to completion.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    /// Spawns a future without waiting for it.
    pub fn spawn(&self, future: impl Future<Output = ()> + Send + 'static) {
        drop(self.runtime.spawn(future));
    }

    /// Returns the datagrams received since the last call.
    pub fn take_datagrams(&mut self) -> Vec<Datagram> {
        std::iter::from_fn(|| self.datagrams.try_recv().ok()).collect()
    }

    /// Returns the number of incoming connection attempts.
    pub fn incoming_connection_count(&self) -> u64 {
        self.incoming_count.load(Ordering::Relaxed)
    }

    /// Returns the other members.
    pub fn other_members(&self) -> &[NodeId] {
        &self.others
    }

    /// Connects to every other member.
    ///
    /// # Panics
    /// If one rejects the connection.
    pub fn connect_to_all(&self) {
        self.try_connect_to_all().expect("it is a member");
    }

    /// Dials each other member that is not connected yet.
    ///
    /// # Errors
    /// The error of the first dial that fails.
    pub fn try_connect_to_all(&self) -> Result<(), DialError> {
        self.others.iter().try_for_each(|node| self.runtime.block_on(self.mesh.connect(*node)))
    }

    /// Sends a message to each other member.
    pub fn send_to_all(&self, kind: StreamKind, message: &Bytes) {
        let _here = self.runtime.enter();
        self.others.iter().for_each(|node| self.mesh.send_message(*node, kind, message.clone()));
    }

    /// Sends a replication frame to every other member. Returns whether it was queued for at least
    /// one of them.
    pub fn push_frame_to_all(&self, frame: &Bytes) -> bool {
        let _here = self.runtime.enter();
        let pushed = self.others.iter().map(|node| self.mesh.push(*node, frame.clone()));
        pushed.fold(false, |any, taken| any | taken)
    }

    /// Returns `count` validly signed changes, without sending them.
    ///
    /// # Panics
    /// If they exceed a replica's quota.
    pub fn sign_changes(&self, count: usize) -> Vec<SignedChange> {
        let mut replica = Replica::new(self.datacenter, self.key.clone(), Limits::default());
        let actor = Actor { who: "root".into(), via: "socket".into() };
        let now = now();
        let write = |n| {
            let path = format!("hostile/{n}").parse().expect("a path");
            let set = [("x".parse().expect("a field"), 1.into())].into();
            let edit = Edit { set, ..Edit::default() };
            let written = replica.write(&path, edit, actor.clone(), 1, now);
            let (written, outputs) = written.expect("the quota is not exceeded");
            replica.committed(&outputs.commit);
            written.change.expect("it says something new")
        };
        (0..count).map(write).collect()
    }
}

/// Returns the bytes that an agent has received from members, by which a test sees its flood arrive.
pub fn received_bytes(agent: &Agent) -> u64 {
    agent.metric("peerage_mesh_received_bytes_total") as u64
}

/// Returns the current time from the real clock.
pub fn now() -> Now {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Now { mono: wall, wall_ms: wall.as_millis() as u64 }
}

/// Signs a single change and encodes it in the wire format, as an agent does. Only changes with
/// small values are supported.
pub fn sign_change(change: &Change, key: &Keypair) -> ByteBuf {
    let body = codec::encode(change);
    let hash = Sha256::new().chain_update([0]).chain_update(&body).finalize();
    let hash: ByteArray<32> = ByteArray::new(hash.into());
    let signed = codec::encode(&(change.datacenter, &change.dot, 1_u8, hash));
    let signature = key.sign(Domain::Change, &signed);
    let length = u32::try_from(body.len()).expect("a small change").to_be_bytes();
    ByteBuf::from([&[1, 1, 0][..], &signature, &length, &body].concat())
}

/// Gives the current thread the lowest scheduling priority.
pub fn lower_thread_priority() {
    // An error is ignored. The thread then competes with the agents for CPU, which only makes the
    // test harder to pass.
    let _ = nice(19);
}

fn parse_key(file: &str) -> Keypair {
    let seed = file.lines().find_map(|line| line.strip_prefix("seed "));
    let seed = HEXLOWER.decode(seed.expect("a seed").as_bytes()).expect("it is hex");
    Keypair::from_seed(seed.try_into().expect("it has 32 bytes"))
}

fn member_addresses(member: &Value) -> (NodeId, Vec<Address>) {
    let id = member["id"].as_str().and_then(|id| id.parse().ok());
    let addresses = member["addresses"].as_array().into_iter().flatten();
    let addresses = addresses.filter_map(|at| at.as_str()?.parse().ok()).collect();
    (id.expect("a member has an id"), addresses)
}

struct ImpostorGate {
    hello: Hello,
    policy: Arc<Mutex<DialPolicy>>,
    incoming_count: Arc<AtomicU64>,
}

impl Gate for ImpostorGate {
    fn hello(&self) -> Option<Hello> {
        Some(Hello { wall_ms: now().wall_ms, ..self.hello.clone() })
    }

    async fn judge(&self, _: NodeId, _: &Hello, _: SocketAddr) -> Verdict {
        self.incoming_count.fetch_add(1, Ordering::Relaxed);
        match &*self.policy.lock().unwrap_or_else(PoisonError::into_inner) {
            DialPolicy::Accept => Verdict::Welcome,
            DialPolicy::Reject(refusal) => Verdict::Refuse(refusal.clone()),
        }
    }

    fn refused(&self, _: NodeId, _: Refusal) {}
}
