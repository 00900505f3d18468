use proptest::prelude::*;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MS: Duration = Duration::from_millis(1);

fn random_ring(members: usize, seed: u64) -> Ring {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..members).map(|_| NodeId(rng.random())).collect()
}

fn overlay_with_all_alive(ring: &Ring, me: RingIndex, view_max: usize) -> Overlay {
    let mut overlay = Overlay::new(ring.ids()[me], view_max);
    overlay.set_members(ring.clone(), |_| Presence::Alive);
    overlay
}

/// Returns each member's active view, by ring index.
fn connection_graph(
    ring: &Ring,
    presence: impl Fn(RingIndex, RingIndex) -> Presence,
) -> Vec<Vec<RingIndex>> {
    let kept = |me: RingIndex| {
        let mut overlay = Overlay::new(ring.ids()[me], ACTIVE_VIEW_MAX);
        overlay.set_members(ring.clone(), |index| presence(me, index));
        overlay.view_indexes
    };
    (0..ring.ids().len()).map(kept).collect()
}

/// Runs a breadth-first search from `from` over the members that `passes` accepts. Returns the
/// number reached and the depth.
fn reachable_count_and_depth(
    graph: &[Vec<RingIndex>],
    from: RingIndex,
    passes: impl Fn(RingIndex) -> bool,
) -> (usize, usize) {
    let mut reached = BTreeSet::from([from]);
    let mut front = vec![from];
    let mut steps = 0;
    loop {
        let next = front.iter().flat_map(|index| &graph[*index]).copied();
        front = next.filter(|index| passes(*index) && reached.insert(*index)).collect();
        if front.is_empty() {
            return (reached.len(), steps);
        }
        steps += 1;
    }
}

#[test]
fn view_is_full_mesh_when_small_and_bounded_when_large() {
    let few = overlay_with_all_alive(&random_ring(ACTIVE_VIEW_MAX + 1, 1), 0, ACTIVE_VIEW_MAX);
    assert_eq!(
        (few.active_view().members.len(), few.active_view().is_partial),
        (ACTIVE_VIEW_MAX, false)
    );
    for members in [ACTIVE_VIEW_MAX + 2, 300, 1_000] {
        let graph = connection_graph(&random_ring(members, 1), |_, _| Presence::Alive);
        for (me, kept) in graph.iter().enumerate() {
            assert!((8..=16).contains(&kept.len()), "{} of {members}", kept.len());
            assert!(kept.iter().all(|other| graph[*other].contains(&me)), "both ends agree");
            assert!(kept.contains(&((me + 1) % members)), "it keeps the one that it watches");
        }
        let (reached, steps) = reachable_count_and_depth(&graph, 0, |_| true);
        assert!(reached == members && steps <= 4, "{reached} of {members} in {steps} steps");
    }
}

#[test]
fn overlay_stays_connected_if_a_third_fails_at_once() {
    let graph = connection_graph(&random_ring(1_000, 2), |_, _| Presence::Alive);
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let lives: Vec<bool> = (0..1_000).map(|index| index == 0 || rng.random_bool(0.7)).collect();
        let survivors = lives.iter().filter(|lives| **lives).count();
        assert_eq!(
            reachable_count_and_depth(&graph, 0, |index| lives[index]).0,
            survivors,
            "seed {seed}"
        );
    }
}

#[test]
fn id_prefix_group_is_connected_on_its_own() {
    let ring = random_ring(1_200, 3);
    let graph = connection_graph(&ring, |_, _| Presence::Alive);
    let is_inside =
        |index: RingIndex| leading_bits(&ring.ids()[index]) >> (64 - circle_bits(1_200)) == 0;
    let (reached, steps) = reachable_count_and_depth(&graph, 0, is_inside);
    assert_eq!(reached, (0..1_200).filter(|index| is_inside(*index)).count());
    assert!(steps <= 6, "{steps}");
}

#[test]
fn new_member_changes_only_its_neighbours_views() {
    let before = random_ring(300, 4);
    let (after, _) = before.clone().with_node(NodeId([7; 32]));
    let kept = |ring: &Ring, id| {
        overlay_with_all_alive(ring, ring.index_of(id).unwrap(), ACTIVE_VIEW_MAX).view.members
    };
    let moved = before.ids().iter().filter(|id| kept(&before, id) != kept(&after, id));
    assert!((8..=16).contains(&moved.count()));
}

#[test]
fn undialable_member_is_replaced_until_reached() {
    let ring = random_ring(300, 5);
    let mut overlay = overlay_with_all_alive(&ring, 0, ACTIVE_VIEW_MAX);
    let before = overlay.active_view().clone();
    let watched = before.next.unwrap();
    let random = before.members[5];
    overlay.record_dial_failure(watched);
    overlay.record_dial_failure(random);
    overlay.refresh();
    assert!(overlay.active_view().contains(&watched) && !overlay.active_view().contains(&random));
    assert_eq!(overlay.active_view().members.len(), before.members.len());
    overlay.record_rtt(random, MS);
    overlay.refresh();
    assert_eq!(*overlay.active_view(), before);
}

#[test]
fn nearby_members_are_added_only_if_others_are_far() {
    for (usual, near) in [(40 * MS, NEAR_MAX), (MS, 0)] {
        let ring = random_ring(300, 6);
        let mut overlay = overlay_with_all_alive(&ring, 0, ACTIVE_VIEW_MAX);
        let before = overlay.active_view().clone();
        for node in ring.ids() {
            overlay.record_rtt(*node, if before.contains(node) { usual } else { MS / 10 });
        }
        overlay.refresh();
        assert_eq!(overlay.active_view().members.len(), before.members.len() + near);
    }
}

#[test]
fn upkeep_closes_only_own_idle_connections_outside_view() {
    let id = |n| NodeId([n; 32]);
    let held = |n, dialled, idle| OpenConnection { node: id(n), dialled, idle };
    let held = [
        held(1, true, IDLE_TIMEOUT),
        held(6, true, IDLE_TIMEOUT),
        held(7, false, IDLE_TIMEOUT),
        held(8, true, IDLE_TIMEOUT - MS),
    ];
    let kept = ActiveView {
        is_partial: true,
        members: vec![id(1), id(2), id(4)],
        ..ActiveView::default()
    };
    let upkeep = Upkeep { dial: vec![id(4)], expect: vec![id(2)], close: vec![id(6)] };
    assert_eq!(kept.upkeep(id(3), &held), upkeep);
    assert_eq!(ActiveView { is_partial: false, ..kept }.upkeep(id(3), &held).close, []);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn each_side_of_any_partition_is_connected(seed in any::<u64>(), share in 0.01..0.99) {
        let mut rng = StdRng::seed_from_u64(seed);
        let sides: Vec<bool> = (0..120).map(|_| rng.random_bool(share)).collect();
        let seen = |me: RingIndex, other: RingIndex| match sides[me] == sides[other] {
            true => Presence::Alive,
            false => Presence::Away,
        };
        let graph = connection_graph(&random_ring(120, seed), seen);
        for from in [0, 60] {
            let beside = sides.iter().filter(|side| **side == sides[from]).count();
            prop_assert_eq!(reachable_count_and_depth(&graph, from, |_| true).0, beside);
        }
    }

    #[test]
    fn incremental_updates_match_a_full_rebuild(
        view_max in ACTIVE_VIEW_MIN..70,
        changes in prop::collection::vec((1..60_usize, 0..3_usize, any::<bool>()), 0..200),
    ) {
        let ring = random_ring(60, 7);
        let mut stepwise = overlay_with_all_alive(&ring, 0, view_max);
        for (index, presence, should_refresh) in changes {
            stepwise.set_presence(index, [Presence::Alive, Presence::Uncertain, Presence::Away][presence]);
            if should_refresh {
                stepwise.refresh();
            }
        }
        stepwise.refresh();
        let mut rebuilt = Overlay::new(ring.ids()[0], view_max);
        rebuilt.set_members(ring, |index| stepwise.presences[index]);
        prop_assert!(rebuilt.active_view().members.len() <= view_max);
        prop_assert_eq!((stepwise.active_view(), stepwise.monitored), (rebuilt.active_view(), rebuilt.monitored));
    }

    #[test]
    fn ring_lookup_finds_exactly_its_members(
        members in prop::collection::btree_set(any::<u8>(), 0..40),
    ) {
        let ring: Ring = members.iter().map(|n| NodeId([*n; 32])).collect();
        for n in 0..=u8::MAX {
            let index = members.iter().position(|member| *member == n);
            prop_assert_eq!(ring.index_of(&NodeId([n; 32])), index);
        }
    }
}
