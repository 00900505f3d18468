//! Runs chitchat on the signed resource records.
//!
//! chitchat decides which records a peer lacks. Its own timer, seeds and failure detector are not
//! used: the caller starts each exchange, and carries the messages.

use std::collections::BTreeSet;
use std::net::{Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context;
use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{
    ChitchatConfig, ChitchatHandle, ChitchatMessage, DeletionStatus, FailureDetectorConfig,
    VersionedValue,
};
use peerage_monitor_proto::resources::gossip::{GossipError, MessageKind, RecordTable};
use peerage_monitor_proto::resources::{Record, SignedRecord, node_prefix};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use tokio::sync::mpsc;
use tracing::warn;

use super::codec::{KEY, chitchat_id, from_chitchat, to_chitchat, value_of};

/// The interval for what chitchat must never do by itself.
const NEVER: Duration = Duration::from_secs(30 * 365 * 86_400);

/// Sends an encoded message to the member with the given [`node_prefix`].
pub type SendMessage = Arc<dyn Fn(u64, Vec<u8>) + Send + Sync>;

/// One node's part in the gossip.
pub struct Gossip {
    me: NodeId,
    table: RecordTable,
    send: SendMessage,
    chitchat: Instance,
}

impl Gossip {
    /// Starts without members.
    pub async fn start(me: NodeId, datacenter: DataCenterId, send: SendMessage) -> Self {
        let chitchat = Instance::spawn(&me, send.clone()).await;
        Self { me, table: RecordTable::new(me, datacenter), send, chitchat }
    }

    /// Returns the verified records.
    pub fn table(&self) -> &RecordTable {
        &self.table
    }

    /// Sets the members. chitchat cannot remove one, so it is restarted in that case.
    pub async fn set_members(&mut self, members: &BTreeSet<NodeId>, now: Duration) {
        let needs_restart = self.table.set_members(members, now);
        if needs_restart {
            self.chitchat = Instance::spawn(&self.me, self.send.clone()).await;
            for (_, record) in self.table.records() {
                self.chitchat.store(record).await;
            }
        }
    }

    /// Signs this node's next record. Peers fetch it in later exchanges.
    pub async fn publish(&mut self, key: &Keypair, record: &Record) {
        self.chitchat.store(&self.table.sign_own(key, record)).await;
    }

    /// Starts an exchange with a peer.
    pub fn exchange_with(&self, peer: &NodeId) {
        if let Err(error) = self.chitchat.handle.gossip(address_of(node_prefix(peer))) {
            warn!("resource gossip has stopped: {error}");
        }
    }

    /// Handles a peer's message.
    pub async fn receive(
        &mut self,
        from: NodeId,
        bytes: &[u8],
        now: Duration,
    ) -> Result<(), GossipError> {
        let message = to_chitchat(&self.table.admit(from, bytes, now)?)
            .map_err(|_| GossipError::Malformed)?;
        let _ = self.chitchat.inbox.send((address_of(node_prefix(&from)), message)).await;
        Ok(())
    }
}

/// A running chitchat. It stops when it is dropped.
struct Instance {
    handle: ChitchatHandle,
    inbox: mpsc::Sender<(SocketAddr, ChitchatMessage)>,
}

impl Instance {
    async fn spawn(me: &NodeId, send: SendMessage) -> Self {
        let (inbox, messages) = mpsc::channel(1);
        let config = ChitchatConfig {
            chitchat_id: chitchat_id(node_prefix(me)),
            cluster_id: String::new(),
            gossip_interval: NEVER,
            listen_addr: address_of(node_prefix(me)),
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                dead_node_grace_period: NEVER,
                sampling_window_size: 1,
                ..FailureDetectorConfig::default()
            },
            marked_for_deletion_grace_period: NEVER,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        let transport = MeshTransport(Mutex::new(Some(MeshSocket { messages, send })));
        let handle = chitchat::spawn_chitchat(config, Vec::new(), &transport).await;
        let handle = handle.expect("the transport is opened once, and there are no seeds");
        Self { handle, inbox }
    }

    async fn store(&self, record: &SignedRecord) {
        let version = u64::from(record.version);
        let value =
            VersionedValue { value: value_of(record), version, status: DeletionStatus::Set };
        let values = [(KEY.to_owned(), value)].into_iter();
        let id = chitchat_id(record.prefix);
        let last_gc_version = 0;
        self.handle.chitchat().lock().await.reset_node_state_if_update(
            &id,
            values,
            version,
            last_gc_version,
        );
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.handle.abort();
    }
}

/// chitchat addresses peers by socket address, so a prefix is presented as one.
fn address_of(prefix: u64) -> SocketAddr {
    SocketAddr::from((Ipv6Addr::from_bits(prefix.into()), 0))
}

struct MeshTransport(Mutex<Option<MeshSocket>>);

#[async_trait]
impl Transport for MeshTransport {
    async fn open(&self, _: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let socket = self.0.lock().ok().and_then(|mut socket| socket.take());
        Ok(Box::new(socket.context("the socket is already open")?))
    }
}

struct MeshSocket {
    messages: mpsc::Receiver<(SocketAddr, ChitchatMessage)>,
    send: SendMessage,
}

#[async_trait]
impl Socket for MeshSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        // chitchat runs one round of its own at the start, with the placeholder in its IDs.
        let SocketAddr::V6(to) = to else { return Ok(()) };
        let message =
            from_chitchat(&message).inspect_err(|error| warn!("resource gossip: {error}"))?;
        let is_empty_ack = message.kind == MessageKind::Ack && message.records.is_empty();
        if !is_empty_ack {
            let prefix = to.ip().to_bits() as u64;
            (self.send)(prefix, message.encode());
        }
        Ok(())
    }

    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        match self.messages.recv().await {
            Some(message) => Ok(message),
            None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use peerage_monitor_proto::resources::Figures;
    use peerage_monitor_proto::resources::gossip::Message;

    use super::*;

    const DATACENTER: DataCenterId = DataCenterId([7; 16]);

    /// Nodes whose messages are delivered by `exchange`.
    struct Network {
        keys: Vec<Keypair>,
        nodes: Vec<Gossip>,
        sent: mpsc::UnboundedReceiver<(NodeId, u64, Vec<u8>)>,
        now: Duration,
    }

    impl Network {
        async fn new(count: u8) -> Self {
            let keys = Vec::from_iter((1..=count).map(|seed| Keypair::from_seed([seed; 32])));
            let (sender, sent) = mpsc::unbounded_channel();
            let mut nodes = Vec::new();
            for key in &keys {
                let me = key.node_id();
                let sender = sender.clone();
                let mut node = Gossip::start(
                    me,
                    DATACENTER,
                    Arc::new(move |to, bytes| sender.send((me, to, bytes)).unwrap()),
                )
                .await;
                node.set_members(&keys.iter().map(Keypair::node_id).collect(), Duration::ZERO)
                    .await;
                node.publish(key, &record(100)).await;
                nodes.push(node);
            }
            Self { keys, nodes, sent, now: Duration::ZERO }
        }

        /// Runs one exchange. The paused clock only advances when no message is left.
        async fn exchange(&mut self, from: usize, to: usize) {
            self.now += Duration::from_secs(10);
            self.nodes[from].exchange_with(&self.keys[to].node_id());
            while let Ok(Some((from, to, bytes))) =
                tokio::time::timeout(Duration::from_secs(1), self.sent.recv()).await
            {
                let node = self.nodes.iter_mut().find(|node| node_prefix(&node.me) == to).unwrap();
                node.receive(from, &bytes, self.now).await.unwrap();
            }
        }

        /// Returns the time of each node's record, as one node has it.
        fn times_on(&self, node: usize) -> Vec<Option<u32>> {
            let time = |key: &Keypair| {
                Some(self.nodes[node].table.record_of(&key.node_id())?.to_record().time_s)
            };
            self.keys.iter().map(time).collect()
        }
    }

    fn record(time_s: u64) -> Record {
        Record::new(time_s, None, Figures::default(), &[], &[])
    }

    #[tokio::test(start_paused = true)]
    async fn records_are_relayed_and_survive_the_removal_of_another_member() {
        let mut network = Network::new(4).await;
        network.exchange(0, 1).await;
        network.exchange(3, 1).await;
        let members = network.keys[..3].iter().map(Keypair::node_id).collect();
        network.nodes[1].set_members(&members, network.now).await;
        network.exchange(2, 1).await;
        assert_eq!(network.times_on(2), [Some(100), Some(100), Some(100), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn claimed_versions_and_replays_neither_freeze_nor_erase_a_record() {
        let mut network = Network::new(3).await;
        let victim = network.keys[0].node_id();
        let attacker = network.keys[2].node_id();
        let old = network.nodes[0].table.record_of(&victim).unwrap().clone();
        for time_s in [200, 300] {
            network.nodes[0].publish(&network.keys[0], &record(time_s)).await;
            network.exchange(1, 0).await;
            for kind in [MessageKind::Syn, MessageKind::SynAck, MessageKind::Ack] {
                let versions =
                    (0..2_000).chain([old.prefix]).map(|prefix| (prefix, u32::MAX)).collect();
                let lie = Message { kind, versions, records: [(old.prefix, old.clone())].into() };
                network.nodes[1].receive(attacker, &lie.encode(), network.now).await.unwrap();
            }
            network.exchange(1, 2).await;
            assert_eq!(network.times_on(1)[0], Some(time_s as u32));
        }
        assert_eq!(network.nodes[1].chitchat.handle.chitchat().lock().await.node_states().len(), 3);
    }
}
