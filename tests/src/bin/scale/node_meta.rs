//! Benchmarks the gossip of node metadata. It runs the agent's real code over in-memory queues, in
//! simulated time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use peerage_monitor_proto::node_meta::NodeMeta;
use peerage_node::membership::node_meta::{INBOX_LEN, NodeMetaHandle, ReceivedMessage};
use peerage_swim::overlay::Ring;
use peerage_tests::process::cpu_seconds;
use peerage_tests::sim::spread::steady_active_view;
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{mpsc, watch};

/// Time to wait for the initial exchanges. After it, every node has the metadata of the subset of
/// members that it gossips with.
const SETTLE: Duration = Duration::from_secs(240);

/// Duration of the idle measurement.
const WINDOW: Duration = Duration::from_secs(300);

/// Maximum time to wait for a metadata change to reach all members that the changed node gossips
/// with.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(600);

/// The in-memory network between the nodes, with traffic counters.
#[derive(Default)]
struct Net {
    inboxes: Mutex<BTreeMap<NodeId, mpsc::Sender<ReceivedMessage>>>,
    messages: AtomicU64,
    bytes: AtomicU64,
    longest: AtomicU64,
}

impl Net {
    fn deliver(&self, from: NodeId, to: NodeId, bytes: bytes::Bytes) {
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.longest.fetch_max(bytes.len() as u64, Ordering::Relaxed);
        let inboxes = self.inboxes.lock().expect("nobody panics with it");
        if let Some(inbox) = inboxes.get(&to) {
            // Drop the message if the queue is full, as the real agent does.
            let _ = inbox.try_send(ReceivedMessage { from, bytes });
        }
    }
}

/// Measures the cost and speed of node metadata gossip in a simulated cluster of `size` nodes.
pub(crate) fn measure_metadata_gossip(
    size: usize,
    record_result: &mut dyn FnMut(&str, String, Option<f64>),
) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().start_paused(true).build().expect("a runtime can be made");
    runtime.block_on(simulate_metadata_gossip(size, record_result));
}

async fn simulate_metadata_gossip(
    size: usize,
    record_result: &mut dyn FnMut(&str, String, Option<f64>),
) {
    let mut rng = StdRng::seed_from_u64(1);
    let keys: Vec<Keypair> = (0..size).map(|_| Keypair::from_seed(rng.random())).collect();
    let members: BTreeSet<NodeId> = keys.iter().map(Keypair::node_id).collect();
    let net = Arc::new(Net::default());
    let (_keep, roster) = watch::channel(members.clone());
    let ring: Ring = members.iter().copied().collect();
    let start = |key: &Keypair| {
        let (_, kept) = watch::channel(steady_active_view(key.node_id(), &ring));
        let (inbox_tx, inbox) = mpsc::channel(INBOX_LEN);
        let me = key.node_id();
        net.inboxes.lock().expect("nobody panics with it").insert(me, inbox_tx);
        let own = NodeMeta {
            version: Some("0.1.0".into()),
            name: Some(me.short()),
            boot: Some(1_700_000_000),
            load1: Some(0.1),
            digest: Some(vec![1; 8]),
            ..NodeMeta::default()
        };
        let (net, key) = (net.clone(), key.clone());
        let send = move |to: NodeId, bytes: bytes::Bytes| net.deliver(me, to, bytes);
        let node_meta = NodeMetaHandle::spawn(
            key,
            1,
            DataCenterId([1; 16]),
            own,
            (roster.clone(), kept),
            inbox,
            send,
        );
        (me, node_meta)
    };
    let nodes: Vec<(NodeId, NodeMetaHandle)> = keys.iter().map(start).collect();
    tokio::time::sleep(SETTLE).await;
    let read = || {
        let counts = [&net.messages, &net.bytes].map(|count| count.load(Ordering::Relaxed) as f64);
        (counts, cpu_seconds(std::process::id()))
    };
    let (before, cpu_before) = read();
    tokio::time::sleep(WINDOW).await;
    let (after, cpu_after) = read();
    let per_node = |total: f64| total / size as f64 / WINDOW.as_secs_f64();
    let [messages, bytes] = [0, 1].map(|at| per_node(after[at] - before[at]));
    let cpu = per_node(cpu_after - cpu_before) * 1e6;
    record_result("Idle: node metadata, messages/s", format!("{messages:.2}"), Some(messages));
    record_result("Idle: node metadata, B/s", format!("{bytes:.0}"), Some(bytes));
    record_result("Idle: node metadata, µs of CPU time per second", format!("{cpu:.0}"), Some(cpu));
    let subset_size = nodes[0].1.subset_size();
    record_result("Node metadata: peers", subset_size.to_string(), None);
    let longest = net.longest.load(Ordering::Relaxed) as f64;
    record_result("Node metadata: longest message, B", format!("{longest:.0}"), Some(longest));

    let (origin, node_meta) = &nodes[0];
    let updated_at = tokio::time::Instant::now();
    node_meta.update(|own| own.cpus = Some(77));
    let knows = |all: &peerage_node::membership::node_meta::AllNodeMeta| {
        all.get(origin).is_some_and(|vital| vital.vitals.cpus == Some(77))
    };
    let mut knowing = 0;
    while knowing < subset_size && updated_at.elapsed() < SPREAD_TIMEOUT {
        tokio::time::sleep(Duration::from_millis(500)).await;
        knowing = nodes.iter().filter(|(_, node_meta)| knows(&node_meta.all().borrow())).count();
    }
    let took = updated_at.elapsed().as_secs_f64();
    let figure = if knowing < subset_size { "never".to_owned() } else { format!("{took:.1} s") };
    record_result("Node metadata: a change, until on all peers", figure, Some(took));
}
