//! Simulates the resource gossip of a large cluster: the real chitchat and signatures, without QUIC.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use peerage_monitor::resources::Gossip;
use peerage_monitor_proto::resources::gossip::{exchange_interval, record_interval};
use peerage_monitor_proto::resources::{Figures, FileSystem, Record, StorageUsage, node_prefix};
use peerage_tests::bench::stats::quantile;
use peerage_types::id::DataCenterId;
use peerage_types::identity::Keypair;
use tokio::sync::mpsc;
use tokio::time::timeout;

const NODES: usize = 1000;

/// A node exchanges with the nodes at these distances on the ring, in both directions.
const NEIGHBORS: [usize; 6] = [1, 3, 11, 37, 113, 337];

/// The simulated seconds before the measurement, and in it.
const WARM_UP_S: u64 = 500;
const WINDOW_S: u64 = 500;

/// The assumed cost of QUIC: bytes per message, and a factor for packet headers and acknowledgments.
const MESSAGE_OVERHEAD: f64 = 150.0;
const PACKET_OVERHEAD: f64 = 1.08;

pub(crate) fn simulate_gossip(record_result: &mut impl FnMut(&str, String)) {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    let (rates, ages) = runtime.expect("the runtime starts").block_on(simulate());
    let [median, most] = [0.5, 1.0].map(|share| quantile(&rates, share) / 1e3);
    record_result(
        "1,000 nodes: gossip in and out, median and most",
        format!("{median:.2}, {most:.2} kB/s"),
    );
    record_result("1,000 nodes: records missing", (NODES * NODES - ages.len()).to_string());
    let [median, most] = [0.5, 0.99].map(|share| quantile(&ages, share));
    record_result("1,000 nodes: age of a record, median and 99 %", format!("{median}, {most} s"));
}

/// Returns a record of a host with three file systems and two shared storages.
fn record(time_s: u64) -> Record {
    let disks = ["/", "/boot/efi", "/var/lib/vz"]
        .map(|mount| FileSystem { mount: mount.into(), ..FileSystem::default() });
    let storages = ["nas", "backup"].map(|id| StorageUsage {
        id: id.into(),
        is_shared: true,
        used: 1,
        total: 2,
    });
    Record::new(time_s, Some(1), Figures::default(), &disks, &storages)
}

/// Returns the bytes per second of each node, and the age of every record on every node at the end.
async fn simulate() -> (Vec<f64>, Vec<u64>) {
    let keys = Vec::from_iter((0..NODES).map(|_| Keypair::from_seed(rand::random())));
    let members = BTreeSet::from_iter(keys.iter().map(Keypair::node_id));
    let index = BTreeMap::from_iter(keys.iter().map(|key| node_prefix(&key.node_id())).zip(0..));
    let ((sender, mut sent), mut nodes) = (mpsc::unbounded_channel(), Vec::new());
    for (n, key) in keys.iter().enumerate() {
        let sender = sender.clone();
        let send = Arc::new(move |to, bytes| drop(sender.send((n, to, bytes))));
        let mut node = Gossip::start(key.node_id(), DataCenterId([7; 16]), send).await;
        node.set_members(&members, Duration::ZERO).await;
        node.publish(key, &record(0)).await;
        nodes.push(node);
    }
    let mut rates = vec![0.0; NODES];
    let phases = Vec::from_iter((0..NODES).map(|_| u64::from(rand::random::<u32>())));
    for (time_s, n) in
        (1..=WARM_UP_S + WINDOW_S).flat_map(|time_s| (0..NODES).map(move |n| (time_s, n)))
    {
        let is_due = |interval: Duration| (time_s + phases[n]).is_multiple_of(interval.as_secs());
        if is_due(record_interval(NODES)) {
            nodes[n].publish(&keys[n], &record(time_s)).await;
        }
        if !is_due(exchange_interval(NODES)) {
            continue;
        }
        let distance = NEIGHBORS[rand::random_range(0..NEIGHBORS.len())];
        let peer = if rand::random() { n + distance } else { n + NODES - distance };
        nodes[n].exchange_with(&keys[peer % NODES].node_id());
        // The paused clock only advances when no message is left.
        while let Ok(Some((from, to, bytes))) = timeout(Duration::from_millis(1), sent.recv()).await
        {
            let (to, bytes): (usize, Vec<u8>) = (index[&to], bytes);
            for node in [from, to].into_iter().filter(|_| time_s > WARM_UP_S) {
                rates[node] +=
                    (bytes.len() as f64 * PACKET_OVERHEAD + MESSAGE_OVERHEAD) / WINDOW_S as f64;
            }
            nodes[to]
                .receive(keys[from].node_id(), &bytes, Duration::from_secs(time_s))
                .await
                .expect("all nodes are honest");
        }
    }
    let records = nodes.iter().flat_map(|node| node.table().records());
    (
        rates,
        records.map(|(_, it)| WARM_UP_S + WINDOW_S - u64::from(it.to_record().time_s)).collect(),
    )
}
