//! Tests of metadata gossip over in-memory queues, with paused time.

use std::sync::Mutex as StdMutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use peerage_model::vitals::MESSAGE_MAX;

use super::*;

/// The in-memory network, with traffic counters.
#[derive(Default)]
struct Net {
    inboxes: StdMutex<BTreeMap<NodeId, mpsc::Sender<Received>>>,
    /// The nodes on one side of a partition.
    cut: StdMutex<BTreeSet<NodeId>>,
    messages: AtomicU64,
    bytes: AtomicU64,
    longest: AtomicU64,
}

impl Net {
    fn carry(&self, from: NodeId, to: NodeId, bytes: Bytes) {
        let cut = self.cut.lock().unwrap();
        self.messages.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.longest.fetch_max(bytes.len() as u64, Ordering::Relaxed);
        if cut.contains(&from) == cut.contains(&to)
            && let Some(inbox) = self.inboxes.lock().unwrap().get(&to)
        {
            let _ = inbox.try_send(Received { from, bytes });
        }
    }
}

struct Node {
    id: NodeId,
    vitals: VitalsHandle,
    members: watch::Sender<BTreeSet<NodeId>>,
}

fn id(node: u8) -> NodeId {
    numbered(node.into())
}

fn start(net: &Arc<Net>, node: u32, boot: u64, members: &BTreeSet<NodeId>) -> Node {
    let (key, id) = (key(node), numbered(node));
    let (inbox_tx, inbox) = mpsc::channel(INBOX_LEN);
    net.inboxes.lock().unwrap().insert(id, inbox_tx);
    let (members_tx, members) = watch::channel(members.clone());
    let own = Vitals { name: Some(id.short()), boot: Some(boot), ..Vitals::default() };
    let (net, (_, kept)) = (net.clone(), watch::channel(Kept::default()));
    let send = move |to: NodeId, bytes: Bytes| net.carry(id, to, bytes);
    let data_center = DataCenterId([1; 16]);
    let vitals = VitalsHandle::spawn(key, boot, data_center, own, (members, kept), inbox, send);
    Node { id, vitals, members: members_tx }
}

fn fleet(of: u8) -> (Arc<Net>, Vec<Node>) {
    let net = Arc::new(Net::default());
    let members = (0..of).map(id).collect();
    let nodes = (0..of).map(|node| start(&net, node.into(), 1, &members)).collect();
    (net, nodes)
}

/// Waits at most 20 s until `node` has metadata of `about` that satisfies `holds`.
async fn until(node: &Node, about: NodeId, holds: impl Fn(&Vital) -> bool) -> Vital {
    within(node, about, Duration::from_secs(20), holds).await
}

/// Like [`until`], with the timeout `bound`.
async fn within(
    node: &Node,
    about: NodeId,
    bound: Duration,
    holds: impl Fn(&Vital) -> bool,
) -> Vital {
    let mut all = node.vitals.all();
    let seen = all.wait_for(|all| all.get(&about).is_some_and(&holds));
    let seen = tokio::time::timeout(bound, seen).await;
    seen.expect("in time").expect("the task runs")[&about].clone()
}

async fn all_know_all(nodes: &[Node]) {
    for node in nodes {
        for other in nodes.iter().filter(|other| other.id != node.id) {
            until(node, other.id, |vital| vital.vitals.name.is_some()).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn what_one_says_is_known_to_all() {
    let (_net, nodes) = fleet(5);
    all_know_all(&nodes).await;
    nodes[0].vitals.tell(|own| own.load1 = Some(1.5));
    for node in &nodes[1..] {
        let vital = until(node, id(0), |vital| vital.vitals.load1 == Some(1.5)).await;
        assert_eq!(vital.vitals.boot, Some(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_silent_nodes_vitals_grow_old_and_a_restarted_ones_are_new() {
    let (net, mut nodes) = fleet(3);
    all_know_all(&nodes).await;
    let members = (0..3).map(id).collect();
    drop(nodes.remove(0));
    net.inboxes.lock().unwrap().remove(&id(0));
    tokio::time::sleep(Duration::from_secs(600)).await;
    // The last update may have arrived through the third node, a few exchanges later.
    let age = nodes[0].vitals.all().borrow()[&id(0)].age();
    assert!(age > Duration::from_secs(540), "{age:?}");
    assert!(nodes[0].vitals.all().borrow()[&id(2)].age() < RENEWAL + 3 * QUIET_PAUSE);
    let again = start(&net, 0, 2, &members);
    until(&nodes[0], id(0), |vital| vital.vitals.boot == Some(2)).await;
    drop(again);
}

#[tokio::test(start_paused = true)]
async fn a_partition_longer_than_all_memory_heals_by_itself() {
    let (net, nodes) = fleet(4);
    all_know_all(&nodes).await;
    net.cut.lock().unwrap().extend([id(0), id(1)]);
    tokio::time::sleep(Duration::from_secs(3_600)).await;
    assert!(!nodes[0].vitals.all().borrow().contains_key(&id(2)));
    net.cut.lock().unwrap().clear();
    nodes[0].vitals.tell(|own| own.digest = Some(vec![1]));
    let told = |vital: &Vital| vital.vitals.digest == Some(vec![1]);
    within(&nodes[3], id(0), 2 * QUIET_PAUSE, told).await;
    all_know_all(&nodes).await;
}

#[tokio::test(start_paused = true)]
async fn noise_and_strangers_do_no_harm() {
    let (net, nodes) = fleet(2);
    all_know_all(&nodes).await;
    let inbox = net.inboxes.lock().unwrap()[&id(0)].clone();
    for bytes in [&b""[..], b"noise", &[0x53, 0xb0, 0, 2, 2, 255, 255]] {
        inbox.send(Received { from: id(1), bytes: Bytes::copy_from_slice(bytes) }).await.unwrap();
    }
    let ask = asking(99).ask().into();
    inbox.send(Received { from: id(99), bytes: ask }).await.unwrap();
    nodes[1].vitals.tell(|own| own.load1 = Some(4.5));
    until(&nodes[0], id(1), |vital| vital.vitals.load1 == Some(4.5)).await;
}

/// A flooding member is rate-limited and does not block the others.
#[tokio::test(start_paused = true)]
async fn a_member_that_floods_is_answered_now_and_then() {
    let (net, nodes) = fleet(3);
    all_know_all(&nodes).await;
    let inbox = net.inboxes.lock().unwrap()[&id(0)].clone();
    let before = net.messages.load(Ordering::Relaxed);
    let bytes = Bytes::from(asking(1).ask());
    for _ in 0..10_000 {
        inbox.send(Received { from: id(1), bytes: bytes.clone() }).await.unwrap();
    }
    let answers = net.messages.load(Ordering::Relaxed) - before;
    assert!(answers < 4 * MESSAGES.burst as u64, "{answers}");
    nodes[2].vitals.tell(|own| own.load1 = Some(4.5));
    until(&nodes[0], id(2), |vital| vital.vitals.load1 == Some(4.5)).await;
}

#[tokio::test(start_paused = true)]
async fn a_removed_members_vitals_are_dropped_and_a_new_ones_taken_on() {
    let (net, nodes) = fleet(3);
    all_know_all(&nodes).await;
    let now: BTreeSet<NodeId> = [id(0), id(1), id(7)].into();
    for node in &nodes[..2] {
        node.members.send_replace(now.clone());
    }
    let new = start(&net, 7, 1, &now);
    until(&nodes[0], id(7), |vital| vital.vitals.boot == Some(1)).await;
    until(&new, id(1), |vital| vital.vitals.boot == Some(1)).await;
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(!nodes[0].vitals.all().borrow().contains_key(&id(2)));
}

#[tokio::test(start_paused = true)]
async fn of_1500_members_each_exchanges_vitals_with_its_circle_and_nothing_dies() {
    let many: BTreeSet<NodeId> = (0..1_500).map(numbered).collect();
    let net = Arc::new(Net::default());
    let live: Vec<Node> = (0..40).map(|n| start(&net, n, 1, &many)).collect();
    let of_circle = |node: &Node| circle::circle(node.id, &many, circle::shared_bits(1_500, 0));
    for node in &live {
        let circle = of_circle(node);
        assert_eq!(node.vitals.circle(), circle.len());
        assert!((300..450).contains(&circle.len()), "{}", circle.len());
    }
    tokio::time::sleep(Duration::from_secs(60)).await;
    for node in &live {
        node.vitals.tell(|own| own.load1 = Some(9.5));
    }
    for node in &live {
        let circle = of_circle(node);
        for other in live.iter().filter(|other| circle.contains(&other.id)) {
            within(node, other.id, Duration::from_secs(6_000), |v| v.vitals.load1 == Some(9.5))
                .await;
        }
        assert!(node.vitals.all().borrow().keys().all(|known| circle.contains(known)));
    }
    assert!(net.longest.load(Ordering::Relaxed) <= MESSAGE_MAX as u64);
}

/// Between 308 and 384 members, hysteresis can give one node a subset half as large as another's.
/// It must still accept messages that list the other half of the members or come from that half.
#[tokio::test(start_paused = true)]
async fn a_node_answers_those_whose_circle_is_wider_than_its_own() {
    let more: BTreeSet<NodeId> = (0..400).map(numbered).collect();
    let now: BTreeSet<NodeId> = (0..350).map(numbered).collect();
    let net = Arc::new(Net::default());
    let node = start(&net, 0, 1, &more);
    let circle = circle::circle(node.id, &now, 1);
    node.members.send_replace(now.clone());
    let mut sizes = node.vitals.circle.clone();
    sizes.wait_for(|size| *size == circle.len()).await.expect("the task runs");
    assert!(circle.len() < 250, "{}", circle.len());
    let within_it = *circle.first().expect("it has a circle");
    let outside = *now.iter().find(|n| **n != node.id && !circle.contains(n)).expect("half are");

    for asker in [within_it, outside] {
        let (answers, mut inbox) = mpsc::channel(INBOX_LEN);
        net.inboxes.lock().unwrap().insert(asker, answers);
        let number = (0..400).find(|n| numbered(*n) == asker).expect("it is a member");
        let mut asks = asking(number);
        asks.keep(&now);
        let to = net.inboxes.lock().unwrap()[&node.id].clone();
        to.send(Received { from: asker, bytes: asks.ask().into() }).await.unwrap();
        let answered = async {
            // Skip the node's own requests, which contain no updates.
            while !asks
                .hear(KEPT, node.id, &inbox.recv().await.expect("the node runs").bytes)
                .unwrap()
                .news
            {}
        };
        tokio::time::timeout(Duration::from_secs(5), answered).await.expect("it answers");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_node_among_hundreds_sends_few_bytes() {
    for of in [96, 192] {
        let net = Arc::new(Net::default());
        let members = (0..of).map(numbered).collect();
        let nodes: Vec<Node> = (0..of).map(|n| start(&net, n, 1, &members)).collect();
        tokio::time::sleep(Duration::from_secs(40)).await;
        for node in &nodes {
            assert_eq!(node.vitals.all().borrow().len(), nodes.len() - 1);
        }
        tokio::time::sleep(QUIET_PAUSE).await;
        let before = net.bytes.load(Ordering::Relaxed);
        tokio::time::sleep(Duration::from_secs(60)).await;
        let bytes = (net.bytes.load(Ordering::Relaxed) - before) as f64 / f64::from(of) / 60.0;
        assert!(bytes < 900.0, "{of} nodes: {bytes} bytes per node and second");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_fleet_says_little() {
    let (net, nodes) = fleet(32);
    all_know_all(&nodes).await;
    tokio::time::sleep(Duration::from_secs(30)).await;
    net.messages.store(0, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(60)).await;
    let messages = net.messages.load(Ordering::Relaxed) as f64 / 32.0 / 60.0;
    // Each node starts one exchange per 30 seconds: a request and a response.
    assert!((0.04..0.1).contains(&messages), "{messages}");
}

#[tokio::test(start_paused = true)]
async fn a_new_load_is_told_without_hurry_and_a_new_name_at_once() {
    let (_net, nodes) = fleet(5);
    nodes[0].vitals.tell(|own| own.load1 = Some(1.0));
    tokio::time::sleep(2 * QUIET_PAUSE).await;
    nodes[0].vitals.tell(|own| own.load1 = Some(2.0));
    within(&nodes[1], id(0), 6 * QUIET_PAUSE, |vital| vital.vitals.load1 == Some(2.0)).await;
    nodes[0].vitals.tell(|own| own.name = Some("new".into()));
    let is_new = |vital: &Vital| vital.vitals.name.as_deref() == Some("new");
    within(&nodes[1], id(0), Duration::from_secs(10), is_new).await;
}

fn key(n: u32) -> Keypair {
    let mut seed = [0; 32];
    seed[..4].copy_from_slice(&n.to_be_bytes());
    Keypair::from_seed(seed)
}

fn numbered(n: u32) -> NodeId {
    key(n).node_id()
}

/// Returns a metadata table for node number `n`.
fn asking(n: u32) -> Book {
    Book::new(key(n), DataCenterId([1; 16]), 1, &Vitals::default())
}
