use std::collections::BTreeMap;
use std::time::Duration;

use peerage_swim::overlay::KEPT_MAX;
use peerage_types::codec::golden::{Sample, holds};
use peerage_types::id::{DataCenterId, NodeId};
use peerage_types::identity::Keypair;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;

const DOCKER: Source = Source { engine: Engine::Docker, user: None };
const DATACENTER: DataCenterId = DataCenterId([1; 16]);

#[test]
fn an_engine_in_trouble_keeps_its_guests_with_the_time_at_which_they_were_last_true() {
    let mut census = Census::default();
    census.hear(DOCKER, listed([container("web")]), 1_000);
    assert!(!census.hear(DOCKER, Report::Unchanged, 6_000));
    census.hear(DOCKER, Report::Trouble { health: Health::Hung, why: "silent".into() }, 16_000);
    census.hear(DOCKER, Report::Unchanged, 21_000);
    census.hear(DOCKER, Report::Trouble { health: Health::Absent, why: "gone".into() }, 26_000);

    let inventory = census.inventory(&BTreeMap::new());

    assert_eq!(inventory.guests, [container("web")]);
    assert_eq!(
        (inventory.sources[0].health, inventory.sources[0].known_ms),
        (Health::Absent, Some(6_000))
    );
}

#[test]
fn a_container_that_its_unit_removes_stays_as_stopped_also_after_a_restart_of_the_agent() {
    let manager = Some(Manager::new(ManagerKind::Systemd, "web.service"));
    let of_unit = |name| Guest { manager: manager.clone(), ..container(name) };
    let states = |census: &Census| -> Vec<_> {
        census
            .inventory(&BTreeMap::new())
            .guests
            .into_iter()
            .map(|it| (it.name, it.state))
            .collect()
    };
    let mut census = Census::default();
    census.hear(DOCKER, listed([of_unit("web"), container("job")]), 0);
    let mut census = Census::new(census.units().cloned().collect(), Vec::new());
    census.hear(DOCKER, listed([]), 0);
    assert_eq!(states(&census), [("web".to_owned(), State::Stopped)]);

    census.hear(DOCKER, listed([of_unit("renamed")]), 0);
    assert_eq!(states(&census), [("renamed".to_owned(), State::Running)]);
}

#[test]
fn an_engine_that_hangs_when_the_agent_starts_has_the_guests_of_the_run_before() {
    let mut census = Census::new(Vec::new(), inventory_of([container("web")]).last_known(5_000));
    census.hear(DOCKER, Report::Trouble { health: Health::Hung, why: "silent".into() }, 9_000);
    let inventory = census.inventory(&BTreeMap::new());
    assert_eq!(inventory.last_known(10_000), [(container("web"), 5_000)]);
}

#[test]
fn the_containers_of_a_user_push_out_no_guest_of_root_and_leave_a_drain_incomplete() {
    let flood = (0..GUESTS_MAX)
        .map(|n| Guest { image: Some("x".repeat(900)), ..container(&format!("{n:x>250}")) });
    let mut census = Census::default();
    census.hear(Source { engine: Engine::Podman, user: Some(1000) }, listed(flood), 0);
    census.hear(Engine::Pve.into(), listed([container("100")]), 0);

    let inventory = census.inventory(&BTreeMap::new());

    assert!(inventory.position(Engine::Pve, "100").is_some());
    assert!(plan(&inventory).unseen.iter().any(|why| why.contains("left out")));
    let (update, loads) =
        (Update::Whole(inventory), Some(vec![Load(Some(u32::MAX), Some(u64::MAX)); GUESTS_MAX]));
    assert!(Answer::decode(&Answer::Seen { digest: 1, update, sample: 1, loads }.encode()).is_ok());
}

#[test]
fn a_qemu_that_an_engine_tells_is_listed_once() {
    let vm = |engine| Guest {
        machine: Some(7),
        ..Guest::new(engine, "7", "a", Kind::Vm, State::Running, "")
    };
    let mut census = Census::default();
    for engine in [Engine::Qemu, Engine::Machined] {
        census.hear(engine.into(), listed([vm(engine)]), 0);
    }
    assert_eq!(census.inventory(&BTreeMap::new()).guests, [vm(Engine::Machined)]);
}

#[test]
fn an_inventory_opens_only_as_its_node_has_signed_it_for_this_data_center() {
    let inventory = inventory_of([container("web")]);
    let signed = Signed::new(&Keypair::from_seed([1; 32]), DATACENTER, (3, 4), 5, &inventory);
    assert_eq!(
        (signed.open(DATACENTER), signed.digest),
        (Some(inventory.clone()), inventory.digest())
    );
    assert_eq!(signed.open(DataCenterId([2; 16])), None);
    let forgeries: [fn(&mut Signed); 3] = [
        |it| it.edition.1 += 1,
        |it| it.at_ms += 1,
        |it| it.node = Keypair::from_seed([2; 32]).node_id(),
    ];
    for forge in forgeries {
        let mut forged = signed.clone();
        forge(&mut forged);
        assert_eq!(forged.open(DATACENTER), None);
    }
}

#[test]
fn a_keeper_is_sent_changes_at_most_every_half_minute_and_is_asked_when_it_has_started_anew() {
    let (me, mut alive) = (node(0), (1..=9).map(|n| (node(n), 1)).collect::<BTreeMap<_, _>>());
    let mut keeping = Keeping::new(me);
    let mut round = |second: u64, digest: u64, alive: &BTreeMap<NodeId, u64>| {
        let now = Duration::from_secs(second);
        let offers = keeping.offers(now, &[Holding { node: me, digest }], alive);
        offers.iter().for_each(|offer| keeping.settle(now, *offer, Some(true)));
        offers
    };
    let sent: usize = (0..600).map(|second| round(second, second, &alive).len()).sum();
    assert!((20 * KEEPERS..=24 * KEEPERS).contains(&sent), "{sent}");
    assert_eq!((round(700, 1, &alive).len(), round(701, 1, &alive).len()), (KEEPERS, 0));

    let ranked = keepers(me, alive.keys().copied(), ASKED);
    alive.remove(&ranked[0]);
    alive.insert(ranked[1], 2);

    let told: Vec<_> =
        round(702, 1, &alive).iter().map(|offer| (offer.to, offer.is_whole)).collect();
    assert_eq!(told, [(ranked[1], false), (ranked[KEEPERS], true)]);
}

#[test]
fn only_among_many_members_the_first_offers_wait_and_not_all_for_the_same_time() {
    let mut rng = StdRng::seed_from_u64(1);
    assert_eq!(first_wait(KEPT_MAX, &mut rng), Duration::ZERO);
    let waits = Vec::from_iter((0..100).map(|_| first_wait(KEPT_MAX + 1, &mut rng).as_secs()));
    let (least, most) = (*waits.iter().min().unwrap(), *waits.iter().max().unwrap());
    assert!((10..15).contains(&least) && (35..40).contains(&most), "{least} to {most} s");
}

#[test]
fn a_keeper_offers_the_inventory_of_another_node_only_while_that_is_dead() {
    let mut alive: BTreeMap<_, _> = (0..9).map(|n| (node(n), 1)).collect();
    let me = keepers(node(0), alive.keys().copied(), 1)[0];
    alive.remove(&me);
    let (mut keeping, held) = (Keeping::new(me), [Holding { node: node(0), digest: 7 }]);
    assert_eq!(keeping.offers(Duration::ZERO, &held, &alive), []);

    alive.remove(&node(0));
    let asked = keeping.offers(Duration::ZERO, &held, &alive);
    keeping.settle(Duration::ZERO, asked[0], Some(false));

    assert!(asked.len() == KEEPERS - 1 && asked.iter().all(|offer| !offer.is_whole), "{asked:?}");
    assert_eq!(
        keeping.offers(Duration::ZERO, &held, &alive),
        [Offer { is_whole: true, ..asked[0] }]
    );
}

#[test]
fn a_member_hangs_under_the_one_guest_that_it_is_and_never_under_itself() {
    let with = |name, mac: &str| Guest { macs: vec![mac.to_owned()], ..container(name) };
    let host = |mac: &str, guests: Vec<Guest>| Inventory {
        macs: vec![mac.to_owned()],
        guests,
        ..Inventory::default()
    };
    let vm =
        Guest { machine: machine_mark("0123ABCD-0000-4000-8000-00000000000F"), ..container("vm") };
    let all = [
        host("a", vec![with("b", "b"), with("twin", "d"), vm]),
        host("b", vec![with("a", "a"), with("twin", "d")]),
        Inventory {
            machine: machine_mark("0123abcd00004000800000000000000f\n"),
            ..Inventory::default()
        },
        host("d", vec![]),
    ];
    let placed =
        hosts(&all.iter().enumerate().map(|(at, it)| (node(at as u8), it)).collect::<Vec<_>>());

    assert_eq!(placed[&node(2)], (node(0), container("vm").full_key()));
    assert!(placed.contains_key(&node(0)) != placed.contains_key(&node(1)), "{placed:?}");
    assert!(!placed.contains_key(&node(3)));
}

#[test]
fn a_drain_stops_containers_before_vms_and_leaves_what_could_not_come_back() {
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
fn a_stop_that_the_engine_has_made_a_kill_says_so() {
    let after =
        |word: &str| Guest { state: State::Stopped, word: word.to_owned(), ..container("web") };
    let outcome = |word| Action::Stop.outcome(Taken::Done, &container("web"), Some(&after(word)));
    assert!(
        outcome("exited (137)").ends_with("so docker killed it")
            && !outcome("exited (0)").contains("kill")
    );
}

#[test]
fn what_a_newer_version_tells_of_a_guest_is_read() {
    let newer = serde_json::json!({"guests": [
        {"engine": "firecracker", "id": "1", "name": "a", "kind": "microvm", "state": "migrating", "word": "", "gpu": 1},
    ], "racks": 2});
    let read: Inventory =
        peerage_types::codec::decode(&peerage_types::codec::encode(&newer), usize::MAX).unwrap();
    assert_eq!((read.guests[0].engine, read.guests[0].state), (Engine::Other, State::Unknown));
    assert_eq!(Summary::read(&format!("{} 9", read.summary().write())), Some(read.summary()));
}

#[test]
fn the_bytes_on_the_wire_and_on_the_disk_stay_as_they_are() {
    let inventory = inventory_of([Guest {
        addresses: vec![[10, 0, 0, 1].into()],
        since_ms: Some(7),
        ..container("web")
    }]);
    let signed =
        Box::new(Signed::new(&Keypair::from_seed([1; 32]), DATACENTER, (3, 4), 5, &inventory));
    let update = Update::Delta(inventory.since(&inventory_of([container("db")])));
    let question = |name, question| Sample::of(name, question, Question::encode, Question::decode);
    let seen =
        Answer::Seen { digest: 1, update, sample: 2, loads: Some(vec![Load(Some(3), None)]) };
    let samples = [
        question("look", Question::Look { digest: Some(1), sample: 2, waits: true }),
        question("keep", Question::Keep { inventory: signed, age_ms: 6 }),
        question("renew", Question::Renew { node: node(1), digest: 2 }),
        Sample::of("seen", seen, Answer::encode, Answer::decode),
    ];
    holds(include_str!("golden.txt"), &samples);
}

proptest! {
    #[test]
    fn a_delta_makes_the_later_inventory_of_the_earlier(earlier in any_inventory(), later in any_inventory()) {
        prop_assert_eq!(earlier.after(later.since(&earlier)), later);
    }

    #[test]
    fn any_name_becomes_one_part_of_a_path_and_stays_so(name in ".{0,300}") {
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

fn listed(guests: impl IntoIterator<Item = Guest>) -> Report {
    Report::Listed { guests: guests.into_iter().collect(), is_slow: false }
}

fn inventory_of(guests: impl IntoIterator<Item = Guest>) -> Inventory {
    Inventory { guests: guests.into_iter().collect(), ..Inventory::default() }.bounded()
}

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}
