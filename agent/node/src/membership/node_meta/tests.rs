//! Tests of metadata gossip over in-memory queues, with paused time.

use std::sync::Mutex as StdMutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use peerage_monitor_proto::node_meta::MESSAGE_MAX;

use super::*;

/// The in-memory network, with traffic counters.
#[derive(Default)]
struct Net {
    inboxes: StdMutex<BTreeMap<NodeId, mpsc::Sender<ReceivedMessage>>>,
    /// The nodes on one side of a partition.
    partitioned: StdMutex<BTreeSet<NodeId>>,
    messages: AtomicU64,
    bytes: AtomicU64,
    longest: AtomicU64,
}

impl Net {
    fn deliver(&self, from: NodeId, to: NodeId, bytes: Bytes) {
        let cut = self.partitioned.lock().unwrap();
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.longest.fetch_max(bytes.len() as u64, Ordering::Relaxed);
        if cut.contains(&from) == cut.contains(&to)
            && let Some(inbox) = self.inboxes.lock().unwrap().get(&to)
        {
            let _ = inbox.try_send(ReceivedMessage { from, bytes });
        }
    }
}

struct Node {
    id: NodeId,
    node_meta: NodeMetaHandle,
    members: watch::Sender<BTreeSet<NodeId>>,
}

fn test_node_id(node: u8) -> NodeId {
    node_id(node.into())
}

fn start_node(net: &Arc<Net>, node: u32, boot: u64, members: &BTreeSet<NodeId>) -> Node {
    let key = test_keypair(node);
    let id = node_id(node);
    let (inbox_tx, inbox) = mpsc::channel(INBOX_LEN);
    net.inboxes.lock().unwrap().insert(id, inbox_tx);
    let (members_tx, members) = watch::channel(members.clone());
    let own = NodeMeta { name: Some(id.short()), boot: Some(boot), ..NodeMeta::default() };
    let net = net.clone();
    let (_, kept) = watch::channel(ActiveView::default());
    let send = move |to: NodeId, bytes: Bytes| net.deliver(id, to, bytes);
    let data_center = DataCenterId([1; 16]);
    let vitals = NodeMetaHandle::spawn(key, boot, data_center, own, (members, kept), inbox, send);
    Node { id, node_meta: vitals, members: members_tx }
}

fn start_cluster(node_count: u8) -> (Arc<Net>, Vec<Node>) {
    let net = Arc::new(Net::default());
    let members = (0..node_count).map(test_node_id).collect();
    let nodes = (0..node_count).map(|node| start_node(&net, node.into(), 1, &members)).collect();
    (net, nodes)
}

/// Waits at most 20 s until `node` has metadata of `about` that satisfies `predicate`.
async fn wait_for_meta(
    node: &Node,
    about: NodeId,
    predicate: impl Fn(&NodeMetaEntry) -> bool,
) -> NodeMetaEntry {
    wait_for_meta_within(node, about, Duration::from_secs(20), predicate).await
}

/// Like [`wait_for_meta`], with the timeout `bound`.
async fn wait_for_meta_within(
    node: &Node,
    about: NodeId,
    bound: Duration,
    predicate: impl Fn(&NodeMetaEntry) -> bool,
) -> NodeMetaEntry {
    let mut all = node.node_meta.all();
    let seen = all.wait_for(|all| all.get(&about).is_some_and(&predicate));
    let seen = tokio::time::timeout(bound, seen).await;
    seen.expect("in time").expect("the task runs")[&about].clone()
}

async fn wait_for_all_metadata(nodes: &[Node]) {
    for node in nodes {
        for other in nodes.iter().filter(|other| other.id != node.id) {
            wait_for_meta(node, other.id, |vital| vital.vitals.name.is_some()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn update_reaches_all_nodes() {
    let (_net, nodes) = start_cluster(5);
    wait_for_all_metadata(&nodes).await;
    nodes[0].node_meta.update(|own| own.load1 = Some(1.5));
    for node in &nodes[1..] {
        let vital =
            wait_for_meta(node, test_node_id(0), |vital| vital.vitals.load1 == Some(1.5)).await;
        assert_eq!(vital.vitals.boot, Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn record_of_silent_node_ages_until_restart() {
    let (net, mut nodes) = start_cluster(3);
    wait_for_all_metadata(&nodes).await;
    let members = (0..3).map(test_node_id).collect();
    drop(nodes.remove(0));
    net.inboxes.lock().unwrap().remove(&test_node_id(0));
    tokio::time::sleep(Duration::from_secs(600)).await;
    // The last update may have arrived through the third node, a few exchanges later.
    let age = nodes[0].node_meta.all().borrow()[&test_node_id(0)].age();
    assert!(age > Duration::from_secs(540), "{age:?}");
    assert!(
        nodes[0].node_meta.all().borrow()[&test_node_id(2)].age()
            < FULL_MESH_RENEWAL + 3 * QUIET_PAUSE
    );
    let again = start_node(&net, 0, 2, &members);
    wait_for_meta(&nodes[0], test_node_id(0), |vital| vital.vitals.boot == Some(2)).await;
    drop(again);
}

#[tokio::test(start_paused = true)]
async fn partition_heals_after_records_have_expired() {
    let (net, nodes) = start_cluster(4);
    wait_for_all_metadata(&nodes).await;
    net.partitioned.lock().unwrap().extend([test_node_id(0), test_node_id(1)]);
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert!(!nodes[0].node_meta.all().borrow().contains_key(&test_node_id(2)));
    net.partitioned.lock().unwrap().clear();
    nodes[0].node_meta.update(|own| own.digest = Some(vec![1]));
    let has_digest = |vital: &NodeMetaEntry| vital.vitals.digest == Some(vec![1]);
    wait_for_meta_within(&nodes[3], test_node_id(0), 2 * QUIET_PAUSE, has_digest).await;
    wait_for_all_metadata(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn garbage_and_unknown_senders_are_ignored() {
    let (net, nodes) = start_cluster(2);
    wait_for_all_metadata(&nodes).await;
    let inbox = net.inboxes.lock().unwrap()[&test_node_id(0)].clone();
    for bytes in [&b""[..], b"noise", &[0x53, 0xb0, 0, 2, 2, 255, 255]] {
        inbox
            .send(ReceivedMessage { from: test_node_id(1), bytes: Bytes::copy_from_slice(bytes) })
            .await
            .unwrap();
    }
    let ask = metadata_table_for_node(99).digest_message().into();
    inbox.send(ReceivedMessage { from: test_node_id(99), bytes: ask }).await.unwrap();
    nodes[1].node_meta.update(|own| own.load1 = Some(4.5));
    wait_for_meta(&nodes[0], test_node_id(1), |vital| vital.vitals.load1 == Some(4.5)).await;
}

/// A flooding member is rate-limited and does not block the others.
#[tokio::test(start_paused = true)]
async fn flooding_member_is_rate_limited() {
    let (net, nodes) = start_cluster(3);
    wait_for_all_metadata(&nodes).await;
    let inbox = net.inboxes.lock().unwrap()[&test_node_id(0)].clone();
    let before = net.messages.load(Ordering::Relaxed);
    let bytes = Bytes::from(metadata_table_for_node(1).digest_message());
    for _ in 0..10_000 {
        inbox.send(ReceivedMessage { from: test_node_id(1), bytes: bytes.clone() }).await.unwrap();
    }
    let answers = net.messages.load(Ordering::Relaxed) - before;
    assert!(answers < 4 * MESSAGE_RATE_LIMIT.burst as u64, "{answers}");
    nodes[2].node_meta.update(|own| own.load1 = Some(4.5));
    wait_for_meta(&nodes[0], test_node_id(2), |vital| vital.vitals.load1 == Some(4.5)).await;
}

#[tokio::test(start_paused = true)]
async fn records_follow_roster_changes() {
    let (net, nodes) = start_cluster(3);
    wait_for_all_metadata(&nodes).await;
    let now: BTreeSet<NodeId> = [test_node_id(0), test_node_id(1), test_node_id(7)].into();
    for node in &nodes[..2] {
        node.members.send_replace(now.clone());
    }
    let new = start_node(&net, 7, 1, &now);
    wait_for_meta(&nodes[0], test_node_id(7), |vital| vital.vitals.boot == Some(1)).await;
    wait_for_meta(&new, test_node_id(1), |vital| vital.vitals.boot == Some(1)).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!nodes[0].node_meta.all().borrow().contains_key(&test_node_id(2)));
}

#[tokio::test(start_paused = true)]
async fn large_cluster_gossips_within_subsets() {
    let many: BTreeSet<NodeId> = (0..1_500).map(node_id).collect();
    let net = Arc::new(Net::default());
    let live: Vec<Node> = (0..40).map(|n| start_node(&net, n, 1, &many)).collect();
    let of_circle = |node: &Node| {
        peer_subset::subset_of(node.id, &many, peer_subset::shared_prefix_bits(1_500, 0))
    };
    for node in &live {
        let circle = of_circle(node);
        assert_eq!(node.node_meta.subset_size(), circle.len());
        assert!((300..450).contains(&circle.len()), "{}", circle.len());
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    for node in &live {
        node.node_meta.update(|own| own.load1 = Some(9.5));
    }
    for node in &live {
        let circle = of_circle(node);
        for other in live.iter().filter(|other| circle.contains(&other.id)) {
            wait_for_meta_within(node, other.id, Duration::from_secs(6_000), |v| {
                v.vitals.load1 == Some(9.5)
            })
            .await;
        }
        assert!(node.node_meta.all().borrow().keys().all(|known| circle.contains(known)));
    }
    assert!(net.longest.load(Ordering::Relaxed) <= MESSAGE_MAX as u64);
}

/// Between 308 and 384 members, hysteresis can give one node a subset half as large as another's.
/// It must still accept messages that list the other half of the members or come from that half.
#[tokio::test(start_paused = true)]
async fn node_responds_to_peers_with_a_wider_subset() {
    let more: BTreeSet<NodeId> = (0..400).map(node_id).collect();
    let now: BTreeSet<NodeId> = (0..350).map(node_id).collect();
    let net = Arc::new(Net::default());
    let node = start_node(&net, 0, 1, &more);
    let circle = peer_subset::subset_of(node.id, &now, 1);
    node.members.send_replace(now.clone());
    let mut sizes = node.node_meta.subset_size.clone();
    sizes.wait_for(|size| *size == circle.len()).await.expect("the task runs");
    assert!(circle.len() < 250, "{}", circle.len());
    let within_it = *circle.first().expect("it has a circle");
    let outside = *now.iter().find(|n| **n != node.id && !circle.contains(n)).expect("half are");

    for requester in [within_it, outside] {
        let (answers, mut inbox) = mpsc::channel(INBOX_LEN);
        net.inboxes.lock().unwrap().insert(requester, answers);
        let number = (0..400).find(|n| node_id(*n) == requester).expect("it is a member");
        let mut requester_table = metadata_table_for_node(number);
        requester_table.set_members(&now);
        let to = net.inboxes.lock().unwrap()[&node.id].clone();
        to.send(ReceivedMessage {
            from: requester,
            bytes: requester_table.digest_message().into(),
        })
        .await
        .unwrap();
        let answered = async {
            // Skip the node's own requests, which contain no updates.
            while !requester_table
                .handle_message(
                    RETENTION,
                    node.id,
                    &inbox.recv().await.expect("the node runs").bytes,
                )
                .unwrap()
                .news
            {}
        };
        tokio::time::timeout(Duration::from_secs(5), answered).await.expect("it responds");
    }
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_sends_few_messages() {
    let (net, nodes) = start_cluster(32);
    wait_for_all_metadata(&nodes).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    net.messages.store(0, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let messages = net.messages.load(Ordering::Relaxed) as f64 / 32.0 / 60.0;
    // Each node starts one exchange per 30 seconds: a request and a response.
    assert!((0.04..0.1).contains(&messages), "{messages}");
}

#[tokio::test(start_paused = true)]
async fn changing_load_adds_little_traffic() {
    let (net, nodes) = start_cluster(32);
    let mut bytes = Vec::new();
    // The first period settles the start, the second is idle, and the third is busy.
    for swing in [0.0, 0.0, 5.0] {
        let before = net.bytes.load(Ordering::Relaxed);
        for sample in 0..56 {
            let load = 1.0 + swing * f64::from(sample);
            for node in &nodes {
                node.node_meta.update(|own| own.load1 = Some(load));
            }
            tokio::time::sleep(host::SAMPLE_EVERY).await;
        }
        bytes.push(net.bytes.load(Ordering::Relaxed) - before);
    }
    assert!(bytes[2] < bytes[1] * 3 / 2, "{bytes:?}");
}

#[tokio::test(start_paused = true)]
async fn load_spreads_slowly_but_rename_spreads_at_once() {
    let (_net, nodes) = start_cluster(5);
    nodes[0].node_meta.update(|own| own.load1 = Some(1.0));
    tokio::time::sleep(2 * QUIET_PAUSE).await;
    nodes[0].node_meta.update(|own| own.load1 = Some(2.5));
    wait_for_meta_within(&nodes[1], test_node_id(0), 6 * QUIET_PAUSE, |vital| {
        vital.vitals.load1 == Some(2.5)
    })
    .await;
    nodes[0].node_meta.update(|own| own.name = Some("new".into()));
    let is_new = |vital: &NodeMetaEntry| vital.vitals.name.as_deref() == Some("new");
    wait_for_meta_within(&nodes[1], test_node_id(0), Duration::from_secs(10), is_new).await;
}

fn test_keypair(n: u32) -> Keypair {
    let mut seed = [0; 32];
    seed[..4].copy_from_slice(&n.to_be_bytes());
    Keypair::from_seed(seed)
}

fn node_id(n: u32) -> NodeId {
    test_keypair(n).node_id()
}

fn metadata_table_for_node(n: u32) -> NodeMetaTable {
    NodeMetaTable::new(test_keypair(n), DataCenterId([1; 16]), 1, &NodeMeta::default())
}

mod long {
    use super::*;

    #[tokio::test(start_paused = true)]
    #[ignore = "slow: `tests/run --long` runs it"]
    async fn an_idle_node_among_hundreds_sends_few_bytes() {
        for of in [96, 192] {
            let net = Arc::new(Net::default());
            let members = (0..of).map(node_id).collect();
            let nodes: Vec<Node> = (0..of).map(|n| start_node(&net, n, 1, &members)).collect();
            tokio::time::sleep(Duration::from_secs(40)).await;
            for node in &nodes {
                assert_eq!(node.node_meta.all().borrow().len(), nodes.len() - 1);
            }
            tokio::time::sleep(QUIET_PAUSE).await;
            let before = net.bytes.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_secs(60)).await;
            let bytes = (net.bytes.load(Ordering::Relaxed) - before) as f64 / f64::from(of) / 60.0;
            assert!(bytes < 900.0, "{of} nodes: {bytes} bytes per node and second");
        }
    }
}
