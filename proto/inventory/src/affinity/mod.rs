//! Affinity rules, which keep guests apart, together or on some nodes, and load balancing.
//!
//! A rule is the system record `@affinity/NAME`. [`Placement`] judges a node for a guest, and every
//! chooser of nodes asks it. [`Balancer`] proposes migrations on top of that.

mod balance;
mod placement;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use peerage_crdt::{Edit, Path, Replica};
use peerage_settings::system_record;
use peerage_types::id::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::balance::{Balancer, Resources};
pub use self::placement::{Breach, Placement, Rank};

/// Maximum number of rules in a cluster.
pub const RULES_MAX: usize = 256;

/// The path prefix of the rules.
pub const ROOT: &str = "@affinity/";
const FIELD: &str = "record";

/// What a rule asks of its guests.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum AffinityKind {
    /// No two of them share a node.
    Apart,
    /// They all share one node.
    Together,
    /// They are on the rule's nodes.
    Nodes,
}

/// A stored rule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AffinityRule {
    /// What it asks.
    pub kind: AffinityKind,
    /// The filter that selects its guests, in lowercase. It has pools and single guests by ID.
    pub guests: String,
    /// The nodes of [`AffinityKind::Nodes`].
    pub nodes: Vec<NodeId>,
    /// Whether it forbids the nodes that would break it. Otherwise they only come last.
    pub required: bool,
}

impl AffinityRule {
    /// Reads all rules, by name.
    pub fn all(replica: &Replica) -> BTreeMap<String, Self> {
        let rules = replica.documents(ROOT).filter_map(|(path, document)| {
            let name = path.as_str().strip_prefix(ROOT)?;
            Some((name.to_owned(), system_record::read(document, FIELD)?))
        });
        rules.collect()
    }

    /// Returns the edit that stores or removes a rule. `name` must be valid in a path.
    pub fn edit(name: &str, rule: Option<&Self>) -> (Path, Edit) {
        let path = system_record::path(&format!("{ROOT}{name}"));
        match rule {
            Some(rule) => system_record::set(path, FIELD, rule),
            None => system_record::remove(path),
        }
    }

    /// Returns the edits that give the node `new` the place of `old` in all rules.
    pub fn replace_node_edits(replica: &Replica, old: NodeId, new: NodeId) -> Vec<(Path, Edit)> {
        let mut edits = Vec::new();
        for (name, mut rule) in Self::all(replica) {
            if rule.nodes.contains(&old) {
                rule.nodes.retain(|node| ![old, new].contains(node));
                rule.nodes.push(new);
                edits.push(Self::edit(&name, Some(&rule)));
            }
        }
        edits
    }

    /// Returns the values that its filter has for a key, such as `tag`.
    pub fn values_of<'r>(&'r self, key: &'r str) -> impl Iterator<Item = &'r str> {
        let terms = self.guests.split_whitespace().filter_map(|term| term.split_once(':'));
        terms.filter(move |(found, _)| *found == key).flat_map(|(_, values)| values.split(','))
    }
}
