//! References from documents to other documents and to nodes.

use serde_json::Value;

use super::check::Fields;
use super::{Kind, Rule, Section};

/// A reference from one document to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The location of the reference, such as `zone` or `target[0]`.
    pub place: String,
    /// The path of the referenced document.
    pub path: String,
    /// The allowed types of the referenced document; empty allows any.
    pub types: &'static [&'static str],
}

/// Returns a document's references to other documents.
pub fn references(path: &str, fields: &Fields) -> Vec<Reference> {
    let mut found = Vec::new();
    visit_document_values(path, fields, &mut |kind, field_path, value| {
        if let (Kind::Document(section, types), Some(id)) = (kind, value.as_str()) {
            let path = format!("{section}/{id}");
            found.push(Reference { place: field_path.to_owned(), path, types });
        }
    });
    found
}

/// Returns a document's references to nodes, as (location, node) pairs.
pub fn nodes(path: &str, fields: &Fields) -> Vec<(String, String)> {
    let mut found = Vec::new();
    visit_document_values(path, fields, &mut |kind, field_path, value| {
        if let (Kind::Node, Some(node)) = (kind, value.as_str()) {
            found.push((field_path.to_owned(), node.to_owned()));
        }
    });
    found
}

/// Returns a field's value with each node reference mapped through `rename`, or `None` if the field
/// cannot refer to nodes.
pub fn map_node_refs(
    path: &str,
    field: &str,
    value: &Value,
    rename: &dyn Fn(&str) -> String,
) -> Option<Value> {
    let rule = Section::of(path)?.rule(field).filter(|rule| can_reference_nodes(&rule.kind))?;
    Some(map_node_names(&rule.kind, value, rename))
}

/// Returns whether a value of this kind can refer to a document of `section`.
pub(super) fn can_reference_section(kind: &Kind, section: &str) -> bool {
    match kind {
        Kind::Document(other, _) => *other == section,
        Kind::List(each) | Kind::Named(each) => can_reference_section(each, section),
        Kind::Group(rules) => rules.iter().any(|rule| can_reference_section(&rule.kind, section)),
        _ => false,
    }
}

fn can_reference_nodes(kind: &Kind) -> bool {
    match kind {
        Kind::Node => true,
        Kind::List(each) | Kind::Named(each) => can_reference_nodes(each),
        _ => false,
    }
}

fn map_node_names(kind: &Kind, value: &Value, rename: &dyn Fn(&str) -> String) -> Value {
    match (kind, value) {
        (Kind::Node, Value::String(node)) => Value::String(rename(node)),
        (Kind::List(each), Value::Array(values)) => {
            values.iter().map(|value| map_node_names(each, value, rename)).collect()
        }
        (Kind::Named(each), Value::Object(fields)) => {
            let named = fields
                .iter()
                .map(|(key, value)| (key.clone(), map_node_names(each, value, rename)));
            Value::Object(named.collect())
        }
        _ => value.clone(),
    }
}

fn visit_document_values(
    path: &str,
    fields: &Fields,
    visitor: &mut dyn FnMut(&'static Kind, &str, &Value),
) {
    let Some(section) = Section::of(path) else { return };

    for rule in section.rules(section.type_of(fields)) {
        if let Some(value) = fields.get(rule.name) {
            visit_value(&rule.kind, rule.name, value, visitor);
        }
    }
}

pub(super) fn visit_value(
    kind: &'static Kind,
    field_path: &str,
    value: &Value,
    visitor: &mut dyn FnMut(&'static Kind, &str, &Value),
) {
    visitor(kind, field_path, value);
    match (kind, value) {
        (Kind::List(each), Value::Array(values)) => {
            for (at, value) in values.iter().enumerate() {
                visit_value(each, &format!("{field_path}[{at}]"), value, visitor);
            }
        }
        (Kind::Named(each), Value::Object(fields)) => {
            for (name, value) in fields {
                visit_value(each, &format!("{field_path}.{name}"), value, visitor);
            }
        }
        (Kind::Group(rules), Value::Object(fields)) => {
            for Rule { name, kind, .. } in rules.iter() {
                if let Some(value) = fields.get(*name) {
                    visit_value(kind, &format!("{field_path}.{name}"), value, visitor);
                }
            }
        }
        _ => {}
    }
}
