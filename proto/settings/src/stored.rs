//! Effective views of stored documents for readers and programs: node ids are resolved to current
//! names, and a document made invalid by a merge falls back to its latest valid state.

use std::collections::BTreeMap;

use peerage_cluster::roster::Roster;
use peerage_crdt::{Document, Field, Path, Replica};
use peerage_types::id::NodeId;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{
    FieldProblem, Kind, SCHEMA, Section, TYPE, Violation, custom_violations, map_node_refs,
    schemas_above, section_violations,
};

/// Returns a field's value for display, with node ids replaced by current node names.
pub fn display_value(path: &Path, field: &Field, value: &Value, roster: &Roster) -> Value {
    let named = map_node_refs(path.as_str(), field.as_str(), value, &|id| display_node(roster, id));
    named.unwrap_or_else(|| value.clone())
}

fn display_node(roster: &Roster, id: &str) -> String {
    match id.parse::<NodeId>() {
        // Show the name only if it still resolves to this node. A removed node's name can be
        // reused, and writing the value back would then refer to the wrong node.
        Ok(id) if roster.resolve(&roster.name_of(&id)).is_ok_and(|member| member.id == id) => {
            roster.name_of(&id)
        }
        _ => id.to_owned(),
    }
}

/// Returns the latest valid state of a document that concurrent writes have made invalid: its
/// fields, with all conflicts resolved in favor of one writer.
///
/// Returns `None` if the document is valid as it is, and an empty map if no writer's version is
/// valid.
pub fn last_valid_state(path: &Path, document: &Document) -> Option<BTreeMap<Field, Value>> {
    // A free-form document is always valid.
    Section::of(path.as_str())?;
    let conflicts = document.conflicts();

    let has_two_types = conflicts.iter().any(|conflict| conflict.field.as_str() == TYPE);
    let current = stored_fields(document);
    if is_usable(path, &current, has_two_types) {
        return None;
    }

    // Try the side of each writer, the latest first.
    let sides =
        conflicts.iter().flat_map(|conflict| conflict.losers.iter().chain([&conflict.winner]));
    let writers: BTreeMap<_, _> =
        sides.map(|side| (side.change.stamp(), side.change.dot.writer.node)).collect();

    for node in writers.values().rev() {
        let mut fields = current.clone();
        for conflict in &conflicts {
            let losing_side =
                conflict.losers.iter().find(|side| side.change.dot.writer.node == *node);
            let Some(losing_side) = losing_side else { continue };
            match &losing_side.value {
                Some(value) => fields.insert(conflict.field.clone(), value.clone()),
                None => fields.remove(&conflict.field),
            };
        }
        for violation in violations(path, &fields) {
            if has_two_types && is_of_another_type(path, &violation) {
                fields.remove(violation.place.as_str());
            }
        }
        if !fields.is_empty() && is_usable(path, &fields, has_two_types) {
            return Some(fields);
        }
    }
    Some(BTreeMap::new())
}

/// Unknown fields are normally tolerated as coming from a newer version. If the writers disagree on
/// `type`, though, a field of another type comes from the other writer and must be dropped.
fn is_usable(path: &Path, fields: &BTreeMap<Field, Value>, has_two_types: bool) -> bool {
    violations(path, fields).iter().all(|violation| {
        let is_from_other_writer = has_two_types && is_of_another_type(path, violation);
        violation.may_be_newer() && !is_from_other_writer
    })
}

fn is_of_another_type(path: &Path, violation: &Violation) -> bool {
    let rule = Section::of(path.as_str()).and_then(|section| section.rule(&violation.place));
    violation.may_be_newer() && rule.is_some()
}

fn violations(path: &Path, fields: &BTreeMap<Field, Value>) -> Vec<Violation> {
    let fields = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
    section_violations(path.as_str(), &fields)
}

/// Validates a stored document against the user-defined schema of its nearest ancestor that has
/// one.
pub fn validate_by_custom_schema(
    replica: &Replica,
    path: &Path,
    document: &Document,
) -> Vec<Violation> {
    let schema = schemas_above(path.as_str())
        .find_map(|above| replica.document(&above.parse().ok()?)?.value(SCHEMA));
    let Some(schema) = schema else { return Vec::new() };

    let fields = document.fields().map(|(field, value, _)| (field.as_str(), value)).collect();
    custom_violations(schema, &fields)
}

/// Returns the effective fields of a document, as passed to programs on a node. Secrets stay
/// encrypted. The result is empty if the document has no valid state.
pub fn effective_fields(
    path: &Path,
    document: &Document,
    roster: &Roster,
) -> BTreeMap<String, Value> {
    let fields = last_valid_state(path, document).unwrap_or_else(|| stored_fields(document));
    fields
        .iter()
        .map(|(field, value)| (field.to_string(), display_value(path, field, value, roster)))
        .collect()
}

fn stored_fields(document: &Document) -> BTreeMap<Field, Value> {
    document.fields().map(|(field, value, _)| (field.clone(), value.clone())).collect()
}

/// Returns the effective fields of a document for `node`, or `None` if the document is disabled or
/// restricted to other nodes. See [`effective_fields`].
pub fn effective_fields_for_node(
    path: &Path,
    document: &Document,
    roster: &Roster,
    node: &NodeId,
) -> Option<BTreeMap<String, Value>> {
    let fields = effective_fields(path, document, roster);
    applies_to_node(&fields, roster, node).then_some(fields)
}

/// Returns whether a document with these fields is enabled, and either lists `node` or has no node
/// list.
pub fn applies_to_node(fields: &BTreeMap<String, Value>, roster: &Roster, node: &NodeId) -> bool {
    let name = roster.name_of(node);
    let id = node.to_string();
    let is_disabled = fields.get("disable").and_then(Value::as_bool).unwrap_or(false);
    let nodes = fields.get("nodes").and_then(Value::as_array);
    let is_for_others =
        nodes.is_some_and(|nodes| !nodes.iter().any(|named| *named == name || *named == id));
    !is_disabled && !is_for_others
}

/// Deserializes a document's fields into `T`, filling in the section's defaults for missing fields.
///
/// # Errors
/// The fields do not match `T`.
pub fn deserialize_document<T: DeserializeOwned>(
    path: &str,
    mut fields: BTreeMap<String, Value>,
) -> Result<T, FieldProblem> {
    if let Some(section) = Section::of(path) {
        let of_type = fields.get(TYPE).and_then(|name| section.of_type(name.as_str()?));
        for rule in section.rules(of_type) {
            let default = rule.default.and_then(|default| match rule.kind {
                Kind::Switch | Kind::Whole(..) => default.parse().ok(),
                _ => Some(Value::from(default)),
            });
            if let Some(default) = default {
                fields.entry(rule.name.to_owned()).or_insert(default);
            }
        }
    }
    serde_json::from_value(Value::Object(fields.into_iter().collect())).map_err(|error| {
        FieldProblem::general(format!("its document is invalid for its section: {error}"))
    })
}
