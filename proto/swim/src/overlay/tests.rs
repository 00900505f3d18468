use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MS: Duration = Duration::from_millis(1);

fn ring(members: usize, seed: u64) -> Ring {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..members).map(|_| NodeId(rng.random())).collect()
}

fn overlay(ring: &Ring, me: Seat, kept_max: usize) -> Overlay {
    let mut overlay = Overlay::new(ring.ids()[me], kept_max);
    overlay.members(ring.clone(), |_| Presence::Alive);
    overlay
}

/// Returns each member's active view, by ring index.
fn graph(ring: &Ring, presence: impl Fn(Seat, Seat) -> Presence) -> Vec<Vec<Seat>> {
    let kept = |me: Seat| {
        let mut overlay = Overlay::new(ring.ids()[me], KEPT_MAX);
        overlay.members(ring.clone(), |seat| presence(me, seat));
        overlay.seats
    };
    (0..ring.ids().len()).map(kept).collect()
}

/// Runs a breadth-first search from `from` over the members that `passes` accepts. Returns the
/// number reached and the depth.
fn reach(graph: &[Vec<Seat>], from: Seat, passes: impl Fn(Seat) -> bool) -> (usize, usize) {
    let (mut reached, mut front, mut steps) = (BTreeSet::from([from]), vec![from], 0);
    loop {
        let next = front.iter().flat_map(|seat| &graph[*seat]).copied();
        front = next.filter(|seat| passes(*seat) && reached.insert(*seat)).collect();
        if front.is_empty() {
            return (reached.len(), steps);
        }
        steps += 1;
    }
}

#[test]
fn each_keeps_each_among_few_and_sixteen_at_most_among_many() {
    let few = overlay(&ring(KEPT_MAX + 1, 1), 0, KEPT_MAX);
    assert_eq!((few.kept().members.len(), few.kept().is_partial), (KEPT_MAX, false));
    for members in [KEPT_MAX + 2, 300, 1_000] {
        let graph = graph(&ring(members, 1), |_, _| Presence::Alive);
        for (me, kept) in graph.iter().enumerate() {
            assert!((8..=16).contains(&kept.len()), "{} of {members}", kept.len());
            assert!(kept.iter().all(|other| graph[*other].contains(&me)), "both ends agree");
            assert!(kept.contains(&((me + 1) % members)), "it keeps the one that it watches");
        }
        let (reached, steps) = reach(&graph, 0, |_| true);
        assert!(reached == members && steps <= 4, "{reached} of {members} in {steps} steps");
    }
}

#[test]
fn the_survivors_of_a_third_that_dies_at_once_are_connected_before_they_know_of_it() {
    let graph = graph(&ring(1_000, 2), |_, _| Presence::Alive);
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let lives: Vec<bool> = (0..1_000).map(|seat| seat == 0 || rng.random_bool(0.7)).collect();
        let survivors = lives.iter().filter(|lives| **lives).count();
        assert_eq!(reach(&graph, 0, |seat| lives[seat]).0, survivors, "seed {seed}");
    }
}

#[test]
fn the_members_of_a_circle_reach_each_other_without_the_others() {
    let ring = ring(1_200, 3);
    let graph = graph(&ring, |_, _| Presence::Alive);
    let is_inside = |seat: Seat| leading_bits(&ring.ids()[seat]) >> (64 - circle_bits(1_200)) == 0;
    let (reached, steps) = reach(&graph, 0, is_inside);
    assert_eq!(reached, (0..1_200).filter(|seat| is_inside(*seat)).count());
    assert!(steps <= 6, "{steps}");
}

#[test]
fn a_new_member_moves_only_the_connections_of_its_neighbours() {
    let before = ring(300, 4);
    let (after, _) = before.clone().with(NodeId([7; 32]));
    let kept = |ring: &Ring, id| overlay(ring, ring.seat(id).unwrap(), KEPT_MAX).kept.members;
    let moved = before.ids().iter().filter(|id| kept(&before, id) != kept(&after, id));
    assert!((8..=16).contains(&moved.count()));
}

#[test]
fn a_member_that_cannot_be_dialled_is_replaced_until_it_is_reached() {
    let ring = ring(300, 5);
    let mut overlay = overlay(&ring, 0, KEPT_MAX);
    let before = overlay.kept().clone();
    let (watched, random) = (before.next.unwrap(), before.members[5]);
    overlay.unreached(watched);
    overlay.unreached(random);
    overlay.settle();
    assert!(overlay.kept().has(&watched) && !overlay.kept().has(&random));
    assert_eq!(overlay.kept().members.len(), before.members.len());
    overlay.measured(random, MS);
    overlay.settle();
    assert_eq!(*overlay.kept(), before);
}

#[test]
fn near_members_are_kept_only_where_the_others_are_far() {
    for (usual, near) in [(40 * MS, NEAR_MAX), (MS, 0)] {
        let ring = ring(300, 6);
        let mut overlay = overlay(&ring, 0, KEPT_MAX);
        let before = overlay.kept().clone();
        for node in ring.ids() {
            overlay.measured(*node, if before.has(node) { usual } else { MS / 10 });
        }
        overlay.settle();
        assert_eq!(overlay.kept().members.len(), before.members.len() + near);
    }
}

#[test]
fn a_node_closes_only_what_it_dialled_and_neither_keeps_nor_uses() {
    let id = |n| NodeId([n; 32]);
    let held = |n, dialled, idle| Held { node: id(n), dialled, idle };
    let held =
        [held(1, true, IDLE), held(6, true, IDLE), held(7, false, IDLE), held(8, true, IDLE - MS)];
    let kept = Kept { is_partial: true, members: vec![id(1), id(2), id(4)], ..Kept::default() };
    let upkeep = Upkeep { dial: vec![id(4)], expect: vec![id(2)], close: vec![id(6)] };
    assert_eq!(kept.upkeep(id(3), &held), upkeep);
    assert_eq!(Kept { is_partial: false, ..kept }.upkeep(id(3), &held).close, []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_side_of_any_partition_is_connected(seed in any::<u64>(), share in 0.01..0.99) {
        let mut rng = StdRng::seed_from_u64(seed);
        let sides: Vec<bool> = (0..120).map(|_| rng.random_bool(share)).collect();
        let seen = |me: Seat, other: Seat| match sides[me] == sides[other] {
            true => Presence::Alive,
            false => Presence::Away,
        };
        let graph = graph(&ring(120, seed), seen);
        for from in [0, 60] {
            let beside = sides.iter().filter(|side| **side == sides[from]).count();
            prop_assert_eq!(reach(&graph, from, |_| true).0, beside);
        }
    }

    #[test]
    fn changes_one_by_one_lead_to_the_same_as_a_look_at_all(
        kept_max in KEPT_MIN..70,
        changes in prop::collection::vec((1..60_usize, 0..3_usize, any::<bool>()), 0..200),
    ) {
        let ring = ring(60, 7);
        let mut stepwise = overlay(&ring, 0, kept_max);
        for (seat, presence, settles) in changes {
            stepwise.stands(seat, [Presence::Alive, Presence::Uncertain, Presence::Away][presence]);
            if settles {
                stepwise.settle();
            }
        }
        stepwise.settle();
        let mut anew = Overlay::new(ring.ids()[0], kept_max);
        anew.members(ring, |seat| stepwise.presences[seat]);
        prop_assert!(anew.kept().members.len() <= kept_max);
        prop_assert_eq!((stepwise.kept(), stepwise.watched), (anew.kept(), anew.watched));
    }

    #[test]
    fn a_ring_finds_its_members_and_no_others(
        members in prop::collection::btree_set(any::<u8>(), 0..40),
    ) {
        let ring: Ring = members.iter().map(|n| NodeId([*n; 32])).collect();
        for n in 0..=u8::MAX {
            let seat = members.iter().position(|member| *member == n);
            prop_assert_eq!(ring.seat(&NodeId([n; 32])), seat);
        }
    }
}
