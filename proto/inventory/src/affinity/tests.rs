use std::collections::BTreeMap;

use peerage_types::id::NodeId;
use proptest::collection::vec;
use proptest::prelude::{any, prop_assert, prop_assert_eq, proptest};

use super::AffinityKind::{Apart, Nodes, Together};
use super::{AffinityKind, AffinityRule, Balancer, Breach, Placement, Resources};

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

fn rule(kind: AffinityKind, required: bool, nodes: &[u8]) -> AffinityRule {
    let nodes = nodes.iter().copied().map(node).collect();
    AffinityRule { kind, guests: String::new(), nodes, required }
}

/// Names the rules `r0`, `r1` and so on. The node 0 stands for none.
fn placement(rules: &[AffinityRule], guests: &[(u8, &[usize])]) -> Placement {
    let named = rules.iter().enumerate().map(|(at, rule)| (format!("r{at}"), rule.clone()));
    let mut placement = Placement::new(named);
    for (number, rules) in guests {
        placement.add((*number > 0).then(|| node(*number)), rules.to_vec());
    }
    placement
}

/// Places the guests without a node in their order, and returns the nodes of all.
fn plan(mut placement: Placement, count: usize, nodes: &[u8]) -> Vec<u8> {
    for guest in 0..count {
        if placement.node_of(guest).is_none() {
            placement.choose(guest, &mut Vec::from_iter(nodes.iter().copied().map(node)));
        }
    }
    (0..count).map(|guest| placement.node_of(guest).map_or(0, |id| id.0[0])).collect()
}

/// Each node has 100 bytes of memory and 100 processors.
fn balancer(placement: Placement, demands: Vec<Resources>, nodes: u8) -> Balancer {
    let capacities = (1..=nodes).map(|number| (node(number), [100.0; 2])).collect();
    Balancer::new(placement, demands, capacities, 0.1)
}

fn run(balancer: &mut Balancer, is_possible: fn(usize, NodeId) -> bool) -> Vec<(usize, u8)> {
    let mut moves = Vec::new();
    while let Some((guest, target)) = balancer.propose(is_possible) {
        balancer.accept(guest, target);
        moves.push((guest, target.0[0]));
    }
    moves
}

#[test]
fn guests_of_one_plan_see_each_other() {
    let unplaced: [(u8, &[usize]); 3] = [(0, &[0]); 3];
    let planned = |rule| plan(placement(&[rule], &unplaced), 3, &[1, 2]);
    assert_eq!(planned(rule(Apart, false, &[])), [1, 2, 1]);
    assert_eq!(planned(rule(Apart, true, &[])), [1, 2, 0]);
    assert_eq!(planned(rule(Together, true, &[])), [1, 1, 1]);
    assert_eq!(planned(rule(Nodes, false, &[2])), [2, 2, 2]);
    assert_eq!(planned(rule(Nodes, false, &[3])), [1, 1, 1]);
    assert_eq!(planned(rule(Nodes, true, &[3])), [0, 0, 0]);
}

#[test]
fn earlier_guest_leaves_room_for_a_later_one_with_few_nodes() {
    let guests: [(u8, &[usize]); 2] = [(0, &[0]), (0, &[0, 1])];
    let apart = [rule(Apart, true, &[]), rule(Nodes, true, &[1])];
    assert_eq!(plan(placement(&apart, &guests), 2, &[1, 2]), [2, 1]);
    let together = [rule(Together, true, &[]), rule(Nodes, true, &[2])];
    assert_eq!(plan(placement(&together, &guests), 2, &[1, 2]), [2, 2]);
}

#[test]
fn required_rule_outweighs_preferred_ones() {
    let rules = [rule(Nodes, false, &[1]), rule(Together, false, &[]), rule(Apart, true, &[])];
    let placement = placement(&rules, &[(1, &[1, 2]), (0, &[0, 1, 2])]);
    assert_eq!(placement.forbidding_rule(1, node(1)).as_deref(), Some("r2"));
    let warning = Breach { rule: "r0".to_owned(), is_forbidden: false };
    assert_eq!(placement.breach(1, node(2)), Some(warning));
    assert_eq!(plan(placement, 2, &[1, 2]), [1, 2]);
}

#[test]
fn required_rules_that_allow_no_node_keep_no_guest_from_restarting() {
    for rules in [
        [rule(Apart, true, &[]), rule(Together, true, &[])],
        [rule(Nodes, true, &[1]), rule(Nodes, true, &[2])],
        [rule(Nodes, true, &[]), rule(Apart, false, &[])],
    ] {
        let placement = placement(&rules, &[(1, &[0, 1]), (0, &[0, 1])]);
        assert!(!placement.is_enforced(0, 1), "{rules:?}");
        assert_ne!(plan(placement, 2, &[1, 2])[1], 0, "{rules:?}");
    }

    // One shared guest is no contradiction, and a rule without nodes suspends no other.
    let rules = [rule(Apart, true, &[]), rule(Together, true, &[])];
    assert!(placement(&rules, &[(1, &[0, 1]), (2, &[0]), (1, &[1])]).is_enforced(0, 0));
    let rules = [rule(Nodes, true, &[1]), rule(Nodes, true, &[])];
    assert!(placement(&rules, &[(1, &[0, 1])]).is_enforced(0, 0));

    // The guests that have only one of the rules stay bound by it.
    let rules = [rule(Nodes, true, &[1]), rule(Nodes, true, &[2])];
    let placement = placement(&rules, &[(1, &[0, 1]), (1, &[0])]);
    assert_eq!(placement.forbidding_rule(1, node(2)).as_deref(), Some("r0"));
}

#[test]
fn split_group_is_reunited_with_the_fewest_migrations() {
    let rules = [rule(Together, true, &[])];
    for (nodes, count) in [([1, 1, 1, 2], 1), ([1, 1, 2, 2], 2), ([1, 2, 3, 3], 2)] {
        let guests = nodes.map(|number| (number, &[0][..]));
        let mut balancer = balancer(placement(&rules, &guests), vec![[1.0; 2]; 4], 3);
        assert_eq!(balancer.placement.broken_rule(0), Some("r0"));
        assert_eq!(run(&mut balancer, |_, _| true).len(), count, "{nodes:?}");
        assert!((0..4).all(|guest| !balancer.placement.is_misplaced(0, guest)));
    }
}

#[test]
fn one_large_guest_moves_instead_of_several_small_ones() {
    let demands = [10.0, 10.0, 10.0, 10.0, 40.0].map(|memory| [memory, 0.0]).to_vec();
    let start = balancer(placement(&[], &[(1, &[][..]); 5]), demands, 2);
    assert_eq!(run(&mut start.clone(), |_, _| true), [(4, 2)]);
    assert_eq!(run(&mut start.clone(), |guest, _| guest != 4).len(), 3);
    assert!(run(&mut start.clone(), |_, _| false).is_empty() && !start.is_even());
}

#[test]
fn processors_are_evened_out_without_unbalancing_the_memory() {
    let guests: [(u8, &[usize]); 3] = [(1, &[]), (1, &[]), (2, &[])];
    let demands = vec![[30.0, 40.0], [5.0, 40.0], [30.0, 0.0]];
    let mut balancer = balancer(placement(&[], &guests), demands, 2);
    assert_eq!(run(&mut balancer, |_, _| true), [(1, 2)]);
    assert!(balancer.is_even());
}

#[test]
fn load_breaks_no_rule_and_moves_nothing_from_or_to_an_absent_node() {
    let rules = [rule(Together, false, &[])];
    let guests: [(u8, &[usize]); 4] = [(1, &[0]), (1, &[0]), (3, &[]), (3, &[])];
    let mut balancer = balancer(placement(&rules, &guests), vec![[40.0; 2]; 4], 2);
    assert_eq!(run(&mut balancer, |_, _| true), []);
}

#[test]
fn nodes_are_filled_in_proportion_to_their_size() {
    let capacities = BTreeMap::from([(node(1), [100.0; 2]), (node(2), [300.0; 2])]);
    let placement = placement(&[], &[(1, &[][..]); 4]);
    let mut balancer = Balancer::new(placement, vec![[20.0; 2]; 4], capacities, 0.1);
    assert_eq!(run(&mut balancer, |_, _| true).len(), 3);
}

/// Sums the costs of the required and of the preferred rules from their definitions.
fn count_violations(rules: &[AffinityRule], placement: &Placement) -> [usize; 2] {
    let mut sums = [0; 2];
    for (index, rule) in rules.iter().enumerate() {
        let members = placement.members(index).iter();
        let nodes = Vec::from_iter(members.filter_map(|guest| placement.node_of(*guest)));
        for (at, own) in nodes.iter().enumerate() {
            sums[usize::from(!rule.required)] += match rule.kind {
                Apart => nodes[..at].iter().filter(|other| *other == own).count(),
                Together => nodes[..at].iter().filter(|other| *other != own).count(),
                Nodes => usize::from(!rule.nodes.contains(own)),
            };
        }
    }
    sums
}

/// Builds up to four rules. Each guest has a node, and a mask of its rules.
fn generate(rules: &[(usize, bool, u8)], guests: &[(u8, u8)]) -> (Vec<AffinityRule>, Placement) {
    let rules = Vec::from_iter(rules.iter().map(|(kind, required, number)| {
        rule([Apart, Together, Nodes][*kind], *required, &[*number])
    }));
    let mut placement = placement(&rules, &[]);
    for (number, mask) in guests {
        let selected = (0..rules.len()).filter(|rule| (mask >> rule) & 1 == 1);
        placement.add((*number > 0).then(|| node(*number)), selected.collect());
    }
    (rules, placement)
}

proptest! {
    #[test]
    fn plan_breaks_no_enforced_rule_and_only_those_leave_a_guest_out(
        rules in vec((0..3_usize, any::<bool>(), 1..4_u8), 0..4),
        masks in vec(0..16_u8, 1..8),
    ) {
        let guests = Vec::from_iter(masks.iter().map(|mask| (0, *mask)));
        let (rules, mut placement) = generate(&rules, &guests);
        for guest in 0..guests.len() {
            placement.choose(guest, &mut [1, 2, 3].map(node));
            let is_bound = (0..rules.len())
                .any(|rule| placement.members(rule).contains(&guest) && placement.is_enforced(rule, guest));
            prop_assert!(is_bound || placement.node_of(guest).is_some());
        }
        for rule in 0..rules.len() {
            let members = placement.members(rule);
            if members.iter().all(|guest| placement.is_enforced(rule, *guest)) {
                prop_assert!(members.iter().all(|guest| !placement.is_misplaced(rule, *guest)));
            }
        }
    }

    #[test]
    fn each_migration_mends_a_rule_or_evens_an_uneven_cluster_and_fits(
        rules in vec((0..3_usize, any::<bool>(), 1..4_u8), 0..4),
        guests in vec(((1..4_u8, 0..16_u8), (1..40_u8, 0..40_u8)), 0..10),
    ) {
        let (guests, demands): (Vec<_>, Vec<_>) = guests.into_iter().unzip();
        let (rules, placement) = generate(&rules, &guests);
        let demands = demands.into_iter().map(|(memory, cpu)| [f64::from(memory), f64::from(cpu)]);
        let mut balancer = balancer(placement, demands.collect(), 3);
        let mut moved = Vec::new();
        while let Some((guest, target)) = balancer.propose(|_, _| true) {
            let before = balancer.clone();
            balancer.accept(guest, target);
            let old = count_violations(&rules, &before.placement);
            let new = count_violations(&rules, &balancer.placement);
            prop_assert!(new < old || (new == old && before.usage() != balancer.usage()));
            prop_assert!(new < old || !before.is_even());
            prop_assert!(balancer.usage()[&target][0] <= 1.0 && !moved.contains(&guest));
            moved.push(guest);
        }
    }

    #[test]
    fn equal_guests_take_the_fewest_migrations_and_a_second_run_takes_none(
        counts in [0..10_u8, 0..10_u8],
    ) {
        let mut guests: Vec<(u8, &[usize])> = vec![(1, &[][..]); counts[0].into()];
        guests.extend(vec![(2, &[][..]); counts[1].into()]);
        let demands = vec![[8.0, 0.0]; guests.len()];
        let mut first = balancer(placement(&[], &guests), demands.clone(), 2);
        // Two nodes are within 10 points of their average if they differ by at most two guests.
        let fewest = counts[0].abs_diff(counts[1]).saturating_sub(2).div_ceil(2);
        prop_assert_eq!(run(&mut first, |_, _| true).len(), usize::from(fewest));
        prop_assert!(run(&mut balancer(first.placement, demands, 2), |_, _| true).is_empty());
    }
}
