//! Estimates the network cost of guest inventory replication, using the real placement logic and
//! messages in simulated time.

use std::collections::BTreeMap;
use std::time::Duration;

use peerage_inventory::{
    Engine, Guest, GuestRpcRequest, GuestRpcResponse, HeldInventory, Inventory, InventoryPlacement,
    Kind, Offer, SignedInventory, State,
};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

/// Assumed packet size. `OVERHEAD_BYTES` estimates the QUIC, UDP and IP overhead per packet,
/// including its acknowledgement.
const PACKET_BYTES: usize = 1200;
const OVERHEAD_BYTES: usize = 130;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The average cost per node.
#[derive(Debug, Clone, Copy)]
pub struct InventoryReplicationCost {
    /// Bytes per second that a node sends, both to replicate its own inventory and to acknowledge
    /// those of other nodes.
    pub bytes_per_second: f64,
    /// Size of one inventory, in bytes.
    pub inventory_bytes: usize,
    /// Largest number of inventories that any node stores.
    pub kept_max: usize,
}

/// Returns the replication cost of a simulated cluster over the duration `span`. Each of the
/// `nodes` nodes has `guests` containers, and its inventory changes `changes_per_day` times a day.
/// The initial replication at startup is not counted.
pub fn replication_cost(
    nodes: usize,
    guests: usize,
    changes_per_day: usize,
    span: Duration,
) -> InventoryReplicationCost {
    let mut rng = StdRng::seed_from_u64(20);
    let inventory =
        Inventory { guests: (0..guests).map(sample_container).collect(), ..Inventory::default() };
    let signed = SignedInventory::new(
        &Keypair::from_seed([1; 32]),
        DataCenterId([1; 16]),
        (1, 1),
        1,
        &inventory,
    );
    let wire = |bytes: usize| bytes + bytes.div_ceil(PACKET_BYTES) * OVERHEAD_BYTES;
    let inventory_bytes = signed.size_bytes();
    let whole =
        wire(GuestRpcRequest::Keep { inventory: Box::new(signed), age_ms: 0 }.encode().len());
    let mut all: BTreeMap<NodeId, u64> = (0..nodes).map(|_| (NodeId(rng.random()), 1)).collect();
    let (mut sent, mut kept) = (0, BTreeMap::<NodeId, usize>::new());
    for node in all.keys().copied().collect::<Vec<_>>() {
        all.remove(&node);
        let changes = (0..changes_per_day).map(|_| DAY.mul_f64(rng.random()));
        let mut changes: Vec<Duration> = changes.filter(|at| *at < span).collect();
        changes.sort_by(|a, b| b.cmp(a));
        let (mut keeping, mut now, mut digest) =
            (InventoryPlacement::new(node), Duration::ZERO, rng.random());
        while now < span {
            let offers = keeping.offers(now, &[HeldInventory { node, digest }], &all);
            for &offer @ Offer { to, is_whole, .. } in &offers {
                keeping.on_offer_result(now, offer, Some(true));
                let question = if is_whole {
                    whole
                } else {
                    wire(GuestRpcRequest::Renew { node, digest }.encode().len())
                };
                match now {
                    Duration::ZERO => *kept.entry(to).or_default() += 1,
                    _ => sent += question + wire(GuestRpcResponse::Keeps(true).encode().len()),
                }
            }
            if offers.is_empty() {
                now = keeping
                    .deadline()
                    .into_iter()
                    .chain(changes.last().copied())
                    .min()
                    .unwrap_or(span);
                if changes.pop_if(|at| *at <= now).is_some() {
                    digest = rng.random();
                }
            }
        }
        all.insert(node, 1);
    }
    let bytes_per_second = sent as f64 / nodes as f64 / span.as_secs_f64();
    InventoryReplicationCost {
        bytes_per_second,
        inventory_bytes,
        kept_max: kept.into_values().max().unwrap_or(0),
    }
}

fn sample_container(number: usize) -> Guest {
    let (id, name) = (format!("{number:064x}"), format!("shop-app-{number}"));
    Guest {
        since_ms: Some(1_800_000_000_000),
        pid: Some(100_000),
        addresses: vec![[172, 17, 0, number as u8].into()],
        macs: vec![format!("02:42:ac:11:00:{:02x}", number as u8)],
        image: Some("registry.example.org/shop/app:2.8".to_owned()),
        ..Guest::new(Engine::Docker, &id, &name, Kind::Container, State::Running, "running")
    }
}
