//! Proposes the migrations that fix broken rules, and that even out memory and CPU.
//!
//! Finding the shortest plan is NP-hard, so this is a greedy search: each step is the migration that
//! gains most. A guest moves at most once. Nodes within a tolerance of the cluster's average count as
//! even, so that small changes of the load do not send guests back and forth.

use std::collections::{BTreeMap, BTreeSet};

use peerage_types::id::NodeId;

use super::Placement;

/// Gains are counted in thousandths of a node. A smaller one is not worth a migration.
const GAIN_UNITS: f64 = 1000.0;

/// Bytes of memory, and processors.
pub type Resources = [f64; 2];

/// The state of the cluster after the migrations that were accepted so far.
#[derive(Debug, Clone)]
pub struct Balancer {
    /// The nodes of the guests.
    pub placement: Placement,
    /// What each guest uses, by its number.
    demands: Vec<Resources>,
    /// The capacity and the usage of each node that takes part.
    nodes: BTreeMap<NodeId, (Resources, Resources)>,
    average: Resources,
    tolerance: f64,
    moved: BTreeSet<usize>,
}

impl Balancer {
    /// Starts a plan for the nodes of `capacities`, which must be positive. `tolerance` is how far the
    /// used share of a node may be from the average.
    pub fn new(
        placement: Placement,
        demands: Vec<Resources>,
        capacities: BTreeMap<NodeId, Resources>,
        tolerance: f64,
    ) -> Self {
        let total = capacities.values().fold([0.0; 2], |sum, capacity| add(sum, *capacity, 1.0));
        let mut nodes =
            BTreeMap::from_iter(capacities.into_iter().map(|(id, size)| (id, (size, [0.0; 2]))));
        let mut total_used = [0.0; 2];
        for (guest, demand) in demands.iter().enumerate() {
            if let Some((_, used)) = placement.node_of(guest).and_then(|id| nodes.get_mut(&id)) {
                *used = add(*used, *demand, 1.0);
                total_used = add(total_used, *demand, 1.0);
            }
        }
        let average = shares(total_used, total);
        Self { placement, demands, nodes, average, tolerance, moved: BTreeSet::new() }
    }

    /// Returns the used shares of each node.
    pub fn usage(&self) -> BTreeMap<NodeId, Resources> {
        self.nodes.iter().map(|(id, (capacity, used))| (*id, shares(*used, *capacity))).collect()
    }

    /// Returns whether all nodes are within the tolerance.
    pub fn is_even(&self) -> bool {
        self.nodes.keys().all(|node| self.excess(*node, [0.0; 2], 0.0) * GAIN_UNITS < 1.0)
    }

    /// Returns the best migration for which `is_possible` holds, if any gains something.
    pub fn propose(&self, is_possible: impl Fn(usize, NodeId) -> bool) -> Option<(usize, NodeId)> {
        let mut best = None;
        for (guest, demand) in self.demands.iter().copied().enumerate() {
            let Some(source) = self.placement.node_of(guest) else { continue };
            if self.moved.contains(&guest) || !self.nodes.contains_key(&source) {
                continue;
            }
            let before = self.placement.costs(guest, source);
            let relief = self.excess(source, demand, 0.0) - self.excess(source, demand, -1.0);

            for (&target, &(capacity, used)) in self.nodes.iter().filter(|(id, _)| **id != source) {
                let after = self.placement.costs(guest, target);
                let burden = self.excess(target, demand, 1.0) - self.excess(target, demand, 0.0);
                let change = (
                    after.required.cast_signed() - before.required.cast_signed(),
                    after.preferred.cast_signed() - before.preferred.cast_signed(),
                    ((burden - relief) * GAIN_UNITS) as i64,
                );
                // Of equal gains, take the smallest guest, and then the emptiest target.
                let [fullness, _] = shares(add(used, demand, 1.0), capacity);
                let score = (change, demand[0] as u64, (fullness * GAIN_UNITS) as u64);
                if change < (0, 0, 0)
                    && best.is_none_or(|(best_score, _)| score < best_score)
                    && (fullness <= 1.0 || demand[0] == 0.0)
                    && is_possible(guest, target)
                    && self.placement.forbidding_rule(guest, target).is_none()
                {
                    best = Some((score, (guest, target)));
                }
            }
        }
        best.map(|(_, migration)| migration)
    }

    /// Adds a migration to the plan.
    pub fn accept(&mut self, guest: usize, target: NodeId) {
        for (node, factor) in [(self.placement.node_of(guest), -1.0), (Some(target), 1.0)] {
            if let Some((_, used)) = node.and_then(|id| self.nodes.get_mut(&id)) {
                *used = add(*used, self.demands[guest], factor);
            }
        }
        self.placement.place(guest, Some(target));
        self.moved.insert(guest);
    }

    /// Returns how far a node would be beyond the tolerance, with `factor` times `demand` more.
    fn excess(&self, node: NodeId, demand: Resources, factor: f64) -> f64 {
        let (capacity, used) = self.nodes[&node];
        let deviations = add(shares(add(used, demand, factor), capacity), self.average, -1.0);
        deviations.iter().map(|deviation| (deviation.abs() - self.tolerance).max(0.0)).sum()
    }
}

fn add(base: Resources, other: Resources, factor: f64) -> Resources {
    [base[0] + factor * other[0], base[1] + factor * other[1]]
}

fn shares(used: Resources, capacity: Resources) -> Resources {
    [used[0] / capacity[0], used[1] / capacity[1]]
}
