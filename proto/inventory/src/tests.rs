use std::collections::BTreeMap;
use std::time::Duration;

use peerage_swim::overlay::ACTIVE_VIEW_MAX;
use peerage_types::codec::golden::{Sample, assert_golden};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

const DOCKER: Source = Source { engine: Engine::Docker, user: None };
const DATACENTER: DataCenterId = DataCenterId([1; 16]);

#[test]
fn failing_engine_keeps_its_last_known_guests() {
    let mut collector = GuestCollector::default();
    collector.apply_report(DOCKER, list_report([container("web")]), 1_000);
    assert!(!collector.apply_report(DOCKER, Report::Unchanged, 6_000));
    collector.apply_report(DOCKER, failure_report(Health::Hung, "silent"), 16_000);
    collector.apply_report(DOCKER, Report::Unchanged, 21_000);
    collector.apply_report(DOCKER, failure_report(Health::Absent, "gone"), 26_000);

    let inventory = collector.inventory(&BTreeMap::new());

    assert_eq!(inventory.guests, [container("web")]);
    assert_eq!(
        (inventory.sources[0].health, inventory.sources[0].known_ms),
        (Health::Absent, Some(6_000))
    );
}

#[test]
fn container_removed_by_unit_stays_listed_across_restart() {
    let manager = Some(Manager::new(ManagerKind::Systemd, "web.service"));
    let of_unit = |name| Guest { manager: manager.clone(), ..container(name) };
    let states = |collector: &GuestCollector| -> Vec<_> {
        let guests = collector.inventory(&BTreeMap::new()).guests;
        guests.into_iter().map(|guest| (guest.name, guest.state)).collect()
    };
    let mut collector = GuestCollector::default();
    collector.apply_report(DOCKER, list_report([of_unit("web"), container("job")]), 0);
    let mut collector = GuestCollector::new(collector.units().cloned().collect(), Vec::new());
    collector.apply_report(DOCKER, list_report([]), 0);
    assert_eq!(states(&collector), [("web".to_owned(), State::Stopped)]);

    collector.apply_report(DOCKER, list_report([of_unit("renamed")]), 0);
    assert_eq!(states(&collector), [("renamed".to_owned(), State::Running)]);
}

#[test]
fn engine_hung_at_startup_uses_previous_guests() {
    let mut collector =
        GuestCollector::new(Vec::new(), inventory_of([container("web")]).last_known(5_000));
    collector.apply_report(DOCKER, failure_report(Health::Hung, "silent"), 9_000);
    let inventory = collector.inventory(&BTreeMap::new());
    assert_eq!(inventory.last_known(10_000), [(container("web"), 5_000)]);
}

#[test]
fn previous_guests_that_ran_are_unknown_until_their_engine_reports() {
    let stopped = Guest { state: State::Stopped, ..container("old") };
    let previous = inventory_of([stopped.clone(), container("web")]).last_known(5_000);
    let mut collector = GuestCollector::new(Vec::new(), previous);
    collector.apply_report(Engine::Pve.into(), list_report([container("100")]), 9_000);

    let shown = collector.with_unreported(&collector.inventory(&BTreeMap::new())).unwrap();

    assert_eq!(shown.guests.len(), 3);
    assert_eq!(shown.guest(&stopped.full_key()), Some(&stopped));
    assert_eq!(shown.guest(&container("web").full_key()).unwrap().state, State::Unknown);
    assert_eq!(shown.status(DOCKER).unwrap().known_ms, Some(5_000));
    collector.apply_report(DOCKER, list_report([]), 9_500);
    assert_eq!(collector.with_unreported(&collector.inventory(&BTreeMap::new())), None);
}

#[test]
fn rootless_containers_cannot_evict_root_guests() {
    let flood = (0..GUESTS_MAX)
        .map(|n| Guest { image: Some("x".repeat(900)), ..container(&format!("{n:x>250}")) });
    let mut collector = GuestCollector::default();
    let rootless = Source { engine: Engine::Podman, user: Some(1000) };
    collector.apply_report(rootless, list_report(flood), 0);
    collector.apply_report(Engine::Pve.into(), list_report([container("100")]), 0);

    let inventory = collector.inventory(&BTreeMap::new());

    assert!(inventory.position(Engine::Pve, "100").is_some());
    assert!(plan(&inventory).unseen.iter().any(|why| why.contains("too many guests")));
    let update = Update::Whole(inventory);
    let loads = Some(vec![Load(Some(u32::MAX), Some(u64::MAX)); GUESTS_MAX]);
    let response = GuestRpcResponse::Seen { digest: 1, update, sample: 1, loads };
    assert!(GuestRpcResponse::decode(&response.encode()).is_ok());
}

#[test]
fn qemu_reported_by_an_engine_is_listed_once() {
    let vm = |engine| Guest {
        machine: Some(7),
        ..Guest::new(engine, "7", "a", Kind::Vm, State::Running, "")
    };
    let mut collector = GuestCollector::default();
    for engine in [Engine::Qemu, Engine::Machined] {
        collector.apply_report(engine.into(), list_report([vm(engine)]), 0);
    }
    assert_eq!(collector.inventory(&BTreeMap::new()).guests, [vm(Engine::Machined)]);
}

#[test]
fn inventory_signature_binds_node_and_cluster() {
    let inventory = inventory_of([container("web")]);
    let signed =
        SignedInventory::new(&Keypair::from_seed([1; 32]), DATACENTER, (3, 4), 5, &inventory);
    assert_eq!(
        (signed.open(DATACENTER), signed.digest),
        (Some(inventory.clone()), inventory.digest())
    );
    assert_eq!(signed.open(DataCenterId([2; 16])), None);
    let forgeries: [fn(&mut SignedInventory); 3] = [
        |copy| copy.edition.1 += 1,
        |copy| copy.at_ms += 1,
        |copy| copy.node = Keypair::from_seed([2; 32]).node_id(),
    ];
    for forge in forgeries {
        let mut forged = signed.clone();
        forge(&mut forged);
        assert_eq!(forged.open(DATACENTER), None);
    }
}

#[test]
fn offers_are_rate_limited_and_renewed_after_restart() {
    let me = node(0);
    let mut alive = (1..=9).map(|n| (node(n), 1)).collect::<BTreeMap<_, _>>();
    let mut placement = InventoryPlacement::new(me);
    let mut round = |second: u64, digest: u64, alive: &BTreeMap<NodeId, u64>| {
        let now = Duration::from_secs(second);
        let offers = placement.offers(now, &[HeldInventory { node: me, digest }], alive);
        offers.iter().for_each(|offer| placement.on_offer_result(now, *offer, Some(true)));
        offers
    };
    let sent: usize = (0..600).map(|second| round(second, second, &alive).len()).sum();
    assert!((20 * REPLICA_COUNT..=24 * REPLICA_COUNT).contains(&sent), "{sent}");
    assert_eq!((round(700, 1, &alive).len(), round(701, 1, &alive).len()), (REPLICA_COUNT, 0));

    let ranked = replica_holders(me, alive.keys().copied(), QUERY_FANOUT);
    alive.remove(&ranked[0]);
    alive.insert(ranked[1], 2);

    let sent_offers: Vec<_> =
        round(702, 1, &alive).iter().map(|offer| (offer.to, offer.is_whole)).collect();
    assert_eq!(sent_offers, [(ranked[1], false), (ranked[REPLICA_COUNT], true)]);
}

#[test]
fn first_offer_is_jittered_only_in_large_clusters() {
    let mut rng = StdRng::seed_from_u64(1);
    assert_eq!(first_wait(ACTIVE_VIEW_MAX, &mut rng), Duration::ZERO);
    let waits =
        Vec::from_iter((0..100).map(|_| first_wait(ACTIVE_VIEW_MAX + 1, &mut rng).as_secs()));
    let least = *waits.iter().min().unwrap();
    let most = *waits.iter().max().unwrap();
    assert!((10..15).contains(&least) && (35..40).contains(&most), "{least} to {most} s");
}

#[test]
fn holder_offers_foreign_inventory_only_while_owner_is_dead() {
    let mut alive: BTreeMap<_, _> = (0..9).map(|n| (node(n), 1)).collect();
    let me = replica_holders(node(0), alive.keys().copied(), 1)[0];
    alive.remove(&me);
    let mut placement = InventoryPlacement::new(me);
    let held = [HeldInventory { node: node(0), digest: 7 }];
    assert_eq!(placement.offers(Duration::ZERO, &held, &alive), []);

    alive.remove(&node(0));
    let offers = placement.offers(Duration::ZERO, &held, &alive);
    placement.on_offer_result(Duration::ZERO, offers[0], Some(false));

    assert!(
        offers.len() == REPLICA_COUNT - 1 && offers.iter().all(|offer| !offer.is_whole),
        "{offers:?}"
    );
    assert_eq!(
        placement.offers(Duration::ZERO, &held, &alive),
        [Offer { is_whole: true, ..offers[0] }]
    );
}

#[test]
fn nested_member_matches_one_guest_without_cycles() {
    let with = |name, mac: &str| Guest { macs: vec![mac.to_owned()], ..container(name) };
    let host = |mac: &str, guests: Vec<Guest>| Inventory {
        macs: vec![mac.to_owned()],
        guests,
        ..Inventory::default()
    };
    let vm = Guest {
        machine: machine_id_hash("0123ABCD-0000-4000-8000-00000000000F"),
        ..container("vm")
    };
    let all = [
        host("a", vec![with("b", "b"), with("shared", "d"), vm]),
        host("b", vec![with("a", "a"), with("shared", "d")]),
        Inventory {
            machine: machine_id_hash("0123abcd00004000800000000000000f\n"),
            ..Inventory::default()
        },
        host("d", vec![]),
    ];
    let placed = hosts(&Vec::from_iter((0..).map(node).zip(&all)));

    assert_eq!(placed[&node(2)], (node(0), container("vm").full_key()));
    assert!(placed.contains_key(&node(0)) != placed.contains_key(&node(1)), "{placed:?}");
    assert!(!placed.contains_key(&node(3)));
}

#[test]
fn drain_stops_containers_first_and_skips_transient_guests() {
    let since = |name, ms| Guest { since_ms: Some(ms), ..container(name) };
    let inventory = inventory_of([
        Guest { kind: Kind::Vm, ..since("vm", 9) },
        since("db", 1),
        since("web", 2),
        Guest { is_transient: true, ..container("once") },
        Guest { state: State::Stopped, ..container("off") },
        container("uninspected"),
    ]);
    let plan = plan(&inventory);
    assert_eq!(plan.stops.iter().map(|guest| &guest.name).collect::<Vec<_>>(), ["web", "db", "vm"]);
    assert_eq!(plan.leaves.iter().map(|(guest, _)| &guest.name).collect::<Vec<_>>(), ["once"]);
    assert_eq!(plan.unseen, ["docker: a container does not answer"]);
}

#[test]
fn stop_escalated_to_kill_is_reported() {
    let after =
        |word: &str| Guest { state: State::Stopped, word: word.to_owned(), ..container("web") };
    let outcome =
        |word| Action::Stop.outcome(PowerOutcome::Done, &container("web"), Some(&after(word)));
    assert!(
        outcome("exited (137)").ends_with("so docker killed it")
            && !outcome("exited (0)").contains("kill")
    );
}

#[test]
fn inventory_from_newer_version_decodes() {
    let newer = serde_json::json!({"guests": [
        {"engine": "firecracker", "id": "1", "name": "a", "kind": "microvm", "state": "migrating", "word": "", "gpu": 1},
    ], "racks": 2});
    let read: Inventory =
        peerage_types::codec::decode(&peerage_types::codec::encode(&newer), usize::MAX).unwrap();
    assert_eq!((read.guests[0].engine, read.guests[0].state), (Engine::Other, State::Unknown));
    assert_eq!(Summary::read(&format!("{} 9", read.summary().write())), Some(read.summary()));
}

#[test]
fn wire_and_disk_formats_match_golden_file() {
    let inventory = inventory_of([Guest {
        addresses: vec![[10, 0, 0, 1].into()],
        since_ms: Some(7),
        ..container("web")
    }]);
    let signed = Box::new(SignedInventory::new(
        &Keypair::from_seed([1; 32]),
        DATACENTER,
        (3, 4),
        5,
        &inventory,
    ));
    let update = Update::Delta(inventory.delta_since(&inventory_of([container("db")])));
    let question = |name, question| {
        Sample::of(name, question, GuestRpcRequest::encode, GuestRpcRequest::decode)
    };
    let seen = GuestRpcResponse::Seen {
        digest: 1,
        update,
        sample: 2,
        loads: Some(vec![Load(Some(3), None)]),
    };
    let samples = [
        question("look", GuestRpcRequest::Look { digest: Some(1), sample: 2, waits: true }),
        question("keep", GuestRpcRequest::Keep { inventory: signed, age_ms: 6 }),
        question("renew", GuestRpcRequest::Renew { node: node(1), digest: 2 }),
        Sample::of("seen", seen, GuestRpcResponse::encode, GuestRpcResponse::decode),
    ];
    assert_golden(include_str!("golden.txt"), &samples);
}

proptest! {
    #[test]
    fn applying_delta_yields_later_inventory(earlier in any_inventory(), later in any_inventory()) {
        prop_assert_eq!(earlier.with_delta(later.delta_since(&earlier)), later);
    }

    #[test]
    fn any_name_normalizes_to_one_path_segment(name in ".{0,300}") {
        let once = inventory_of([container(&name)]);
        let key = once.guests[0].key();
        prop_assert!(!key.contains('/') && !key.trim_matches('.').is_empty() && key.len() <= 255);
        prop_assert_eq!(once.clone().bounded(), once);
    }
}

fn any_inventory() -> impl Strategy<Value = Inventory> {
    let guest = ("[a-e]", proptest::option::of(1..3_u32))
        .prop_map(|(name, pid)| Guest { pid, ..container(&name) });
    let whole = (prop::collection::vec(guest, 0..6), proptest::option::of(0..2_u64));
    whole.prop_map(|(guests, machine)| Inventory { machine, ..inventory_of(guests) })
}

fn container(name: &str) -> Guest {
    Guest::new(Engine::Docker, name, name, Kind::Container, State::Running, "running")
}

fn failure_report(health: Health, why: &str) -> Report {
    Report::Trouble { health, why: why.to_owned() }
}

fn list_report(guests: impl IntoIterator<Item = Guest>) -> Report {
    Report::Listed { guests: guests.into_iter().collect(), is_slow: false }
}

fn inventory_of(guests: impl IntoIterator<Item = Guest>) -> Inventory {
    Inventory { guests: guests.into_iter().collect(), ..Inventory::default() }.bounded()
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}
