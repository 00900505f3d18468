//! Judges nodes for guests by the affinity rules.
//!
//! A guest is known by the number that [`Placement::add`] returns, and a rule by its position. A
//! guest without a node is on its way, or its node is down, so it occupies no node. A plan for
//! several guests takes their nodes away first, and then places one after the other.

use std::collections::BTreeMap;

use peerage_types::id::NodeId;

use super::{AffinityKind, AffinityRule};

/// The rules, and the actual or planned nodes of the guests.
#[derive(Debug, Clone, Default)]
pub struct Placement {
    groups: Vec<Group>,
    /// The node and the rules of each guest.
    guests: Vec<(Option<NodeId>, Vec<usize>)>,
}

/// A rule with its guests.
#[derive(Debug, Clone)]
struct Group {
    name: String,
    rule: AffinityRule,
    members: Vec<usize>,
    /// How many members each node has.
    counts: BTreeMap<NodeId, usize>,
}

/// How well a node suits a guest. Less is better.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub(super) required: usize,
    pub(super) preferred: usize,
    /// How often the choice gets in the way of a guest that has no node yet.
    obstructions: usize,
}

/// A rule that a guest would break on a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Breach {
    /// The name of the rule.
    pub rule: String,
    /// Whether the rule forbids the node.
    pub is_forbidden: bool,
}

impl Placement {
    /// Creates a placement without guests.
    pub fn new(rules: impl IntoIterator<Item = (String, AffinityRule)>) -> Self {
        let groups = rules.into_iter().map(|(name, rule)| Group {
            name,
            rule,
            members: Vec::new(),
            counts: BTreeMap::new(),
        });
        Self { groups: groups.collect(), guests: Vec::new() }
    }

    /// Adds a guest that `rules` select, and returns its number.
    pub fn add(&mut self, node: Option<NodeId>, rules: Vec<usize>) -> usize {
        let guest = self.guests.len();
        for rule in &rules {
            self.groups[*rule].members.push(guest);
        }
        self.guests.push((None, rules));
        self.place(guest, node);
        guest
    }

    /// Moves a guest to a node, or takes its node away.
    pub fn place(&mut self, guest: usize, node: Option<NodeId>) {
        let former = std::mem::replace(&mut self.guests[guest].0, node);
        for rule in &self.guests[guest].1 {
            let counts = &mut self.groups[*rule].counts;
            if let Some(former) = former {
                *counts.entry(former).or_default() -= 1;
            }
            if let Some(node) = node {
                *counts.entry(node).or_default() += 1;
            }
        }
    }

    /// Returns the node of a guest.
    pub fn node_of(&self, guest: usize) -> Option<NodeId> {
        self.guests[guest].0
    }

    /// Returns whether any rule selects a guest.
    pub fn has_rules(&self, guest: usize) -> bool {
        !self.guests[guest].1.is_empty()
    }

    /// Returns the guests of a rule.
    pub fn members(&self, rule: usize) -> &[usize] {
        &self.groups[rule].members
    }

    /// Returns whether a member breaks a rule on its present node.
    pub fn is_misplaced(&self, rule: usize, guest: usize) -> bool {
        self.node_of(guest).is_some_and(|node| self.cost(&self.groups[rule], guest, node) > 0)
    }

    /// Returns the name of a rule that a guest breaks on its present node.
    pub fn broken_rule(&self, guest: usize) -> Option<&str> {
        let rule = self.guests[guest].1.iter().find(|rule| self.is_misplaced(**rule, guest))?;
        Some(&self.groups[*rule].name)
    }

    /// Returns how well a node suits a guest.
    pub fn rank(&self, guest: usize, node: NodeId) -> Rank {
        let mut obstructions = 0;
        for group in self.groups_of(guest).filter(|group| group.rule.kind != AffinityKind::Nodes) {
            let is_apart = group.rule.kind == AffinityKind::Apart;
            for other in group.members.iter().filter(|other| self.node_of(**other).is_none()) {
                // The other guest wants this node for itself, or cannot follow to it.
                let obstructed = self.groups_of(*other).filter(|Group { rule, .. }| {
                    rule.kind == AffinityKind::Nodes && rule.nodes.contains(&node) == is_apart
                });
                obstructions += if *other == guest { 0 } else { obstructed.count() };
            }
        }
        Rank { obstructions, ..self.costs(guest, node) }
    }

    /// Returns a rule that a guest would break on a node. One that forbids the node comes first.
    pub fn breach(&self, guest: usize, node: NodeId) -> Option<Breach> {
        let broken = self.guests[guest].1.iter().filter(|rule| {
            let group = &self.groups[**rule];
            // A group that is already split can only be reunited one guest at a time.
            let joins_partner = group.rule.kind == AffinityKind::Together
                && self.count_others(group, guest, node) > 0;
            self.cost(group, guest, node) > 0 && !joins_partner
        });
        let breaches = broken.map(|rule| Breach {
            rule: self.groups[*rule].name.clone(),
            is_forbidden: self.is_enforced(*rule, guest),
        });
        breaches.min_by_key(|breach| !breach.is_forbidden)
    }

    /// Returns the required rule that keeps a guest off a node.
    pub fn forbidding_rule(&self, guest: usize, node: NodeId) -> Option<String> {
        self.breach(guest, node).filter(|breach| breach.is_forbidden).map(|breach| breach.rule)
    }

    /// Sorts `nodes` from best to worst, keeping the order of equal ones, and moves the guest to the
    /// first that is not forbidden.
    pub fn choose(&mut self, guest: usize, nodes: &mut [NodeId]) {
        nodes.sort_by_cached_key(|node| {
            (self.forbidding_rule(guest, *node).is_some(), self.rank(guest, *node))
        });
        let best = nodes.first().filter(|node| self.forbidding_rule(guest, **node).is_none());
        self.place(guest, best.copied());
    }

    /// Returns the other rules of a member that cannot hold at the same time as `rule`.
    pub fn contradictions(
        &self,
        rule: usize,
        guest: usize,
    ) -> impl Iterator<Item = (&str, &AffinityRule)> {
        let own = &self.groups[rule].rule;
        let others = self.groups_of(guest).filter(move |other| match (own.kind, other.rule.kind) {
            (AffinityKind::Apart, AffinityKind::Together)
            | (AffinityKind::Together, AffinityKind::Apart) => {
                let mut partners = other.members.iter().filter(|partner| **partner != guest);
                partners.any(|partner| self.guests[*partner].1.contains(&rule))
            }
            (AffinityKind::Nodes, AffinityKind::Nodes) => {
                let has_nodes = !own.nodes.is_empty() && !other.rule.nodes.is_empty();
                has_nodes && own.nodes.iter().all(|node| !other.rule.nodes.contains(node))
            }
            _ => false,
        });
        others.map(|other| (other.name.as_str(), &other.rule))
    }

    /// Returns whether a rule forbids nodes for a member. If it would forbid all of them, because it
    /// has no node left or contradicts another rule of that member, it only counts as preferred.
    pub fn is_enforced(&self, rule: usize, guest: usize) -> bool {
        let AffinityRule { kind, nodes, required, .. } = &self.groups[rule].rule;
        let is_for_no_node = *kind == AffinityKind::Nodes && nodes.is_empty();
        let mut contradictions = self.contradictions(rule, guest);
        *required && !is_for_no_node && contradictions.all(|(_, other)| !other.required)
    }

    /// Sums the costs of a guest's rules on a node.
    pub(super) fn costs(&self, guest: usize, node: NodeId) -> Rank {
        let mut rank = Rank::default();
        for group in self.groups_of(guest) {
            let sum = if group.rule.required { &mut rank.required } else { &mut rank.preferred };
            *sum += self.cost(group, guest, node);
        }
        rank
    }

    /// Counts the members that would wrongly be on or off the guest's node. A wrong node counts once.
    fn cost(&self, group: &Group, guest: usize, node: NodeId) -> usize {
        match group.rule.kind {
            AffinityKind::Apart => self.count_others(group, guest, node),
            AffinityKind::Together => {
                let elsewhere = group.counts.keys().filter(|other| **other != node);
                elsewhere.map(|other| self.count_others(group, guest, *other)).sum()
            }
            AffinityKind::Nodes => usize::from(!group.rule.nodes.contains(&node)),
        }
    }

    fn count_others(&self, group: &Group, guest: usize, node: NodeId) -> usize {
        let count = group.counts.get(&node).copied().unwrap_or_default();
        count - usize::from(self.node_of(guest) == Some(node))
    }

    fn groups_of(&self, guest: usize) -> impl Iterator<Item = &Group> {
        self.guests[guest].1.iter().map(|rule| &self.groups[*rule])
    }
}
