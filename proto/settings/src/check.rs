//! Validates documents against the schema of their section.

use std::collections::{BTreeMap, BTreeSet};

use peerage_types::sealing::is_sealed;
use serde_json::{Map, Value, json};
use strsim::levenshtein;

use super::format::SUBDIRECTORY;
use super::violation::{Violation, ViolationKind, format_value};
use super::{Kind, Rule, Section};

/// The field that names the type of a document.
pub const TYPE: &str = "type";

/// The fields of a document.
pub type Fields<'d> = BTreeMap<&'d str, &'d Value>;

/// A description of the values that a kind accepts, with an example.
pub(super) struct KindDescription {
    pub(super) expected: String,
    pub(super) example: String,
}

/// Returns all schema violations of a document. References are checked separately, using
/// [`super::references`].
pub fn section_violations(path: &str, fields: &Fields) -> Vec<Violation> {
    let Some(section) = Section::of(path) else { return Vec::new() };
    let mut violations = Vec::from_iter(path_violation(section, path));

    let of_type = section.type_of(fields);
    if !section.types.is_empty() && of_type.is_none() {
        let violation_kind = match fields.get(TYPE) {
            Some(Value::String(_)) => {
                let names = Vec::from_iter(section.types.iter().map(|of_type| of_type.name));
                ViolationKind::UnknownType { known: names.join(", ") }
            }
            Some(other) => invalid_value(other, describe_types(section)),
            None => missing_value(describe_types(section)),
        };
        violations.push(Violation::new(TYPE, violation_kind));
        // The other fields cannot be validated without a known type.
        return violations;
    }
    let rules: Vec<&Rule> = section.rules(of_type).collect();
    let is_typed = !section.types.is_empty();
    let others = fields.iter().filter(|(name, _)| !(is_typed && **name == TYPE));
    check_fields(&rules, others.map(|(name, value)| (*name, *value)), "", &mut violations);
    violations
}

/// Checks that `path` has a valid ID, or none if the section is a singleton.
fn path_violation(section: &Section, path: &str) -> Option<Violation> {
    let expected = match (section.id, section.id_in(path)) {
        (Some(form), Some(id)) if form.fits(id) => return None,
        (None, None) => return None,
        (Some(form), _) => format!("{}/ and {}", section.name, form.expected),
        (None, Some(_)) => {
            format!("the path {}, because this section has only one document", section.name)
        }
    };
    let id = section.id.map(|form| format!("/{}", form.example)).unwrap_or_default();
    let example = format!("{}{id}", section.name);
    Some(Violation::new("", ViolationKind::Value { found: path.to_owned(), expected, example }))
}

/// Returns the violations that a write would introduce, including changes to immutable fields.
/// Existing violations are tolerated, so that an invalid document can be fixed step by step.
pub fn new_violations(path: &str, before: &Fields, after: &Fields) -> Vec<Violation> {
    if after.is_empty() {
        return Vec::new();
    }
    let mut new = section_violations(path, after);
    if before.is_empty() {
        return new;
    }
    let existing = BTreeSet::from_iter(section_violations(path, before));
    new.retain(|violation| !existing.contains(violation));

    let Some(section) = Section::of(path) else { return new };
    let of_type = section.type_of(before);
    let fixed = section.rules(of_type).filter(|rule| rule.fixed).map(|rule| rule.name);
    // The type of a typed document is immutable too.
    let fixed = fixed.chain(of_type.map(|_| TYPE));
    for name in fixed {
        if let Some(old) = before.get(name)
            && after.get(name) != Some(old)
        {
            new.retain(|violation| violation.place != name);
            new.push(Violation::new(name, ViolationKind::Fixed { value: format_value(old) }));
        }
    }
    new
}

fn check_fields<'v>(
    rules: &[&'static Rule],
    fields: impl Iterator<Item = (&'v str, &'v Value)>,
    parent_path: &str,
    violations: &mut Vec<Violation>,
) {
    let mut missing: BTreeMap<&str, &Rule> =
        rules.iter().filter(|rule| rule.required).map(|rule| (rule.name, *rule)).collect();
    for (name, value) in fields {
        missing.remove(name);
        match rules.iter().find(|rule| rule.name == name) {
            // An encrypted secret cannot be inspected; it was validated before encryption.
            Some(rule) if rule.secret && is_sealed(value) => {}
            Some(rule) => {
                let first_new = violations.len();
                check_value(&rule.kind, value, &child_path(parent_path, name), violations);
                if rule.secret {
                    violations[first_new..].iter_mut().for_each(Violation::redact_value);
                }
            }
            None => {
                let near = closest_name(name, rules.iter().map(|rule| rule.name));
                let kind = ViolationKind::Unknown { near };
                violations.push(Violation::new(child_path(parent_path, name), kind));
            }
        }
    }
    for (name, rule) in missing {
        let kind = missing_value(describe_kind(&rule.kind));
        violations.push(Violation::new(child_path(parent_path, name), kind));
    }
}

pub(super) fn child_path(parent_path: &str, name: &str) -> String {
    if parent_path.is_empty() { name.to_owned() } else { format!("{parent_path}.{name}") }
}

pub(super) fn check_value(
    kind: &'static Kind,
    value: &Value,
    field_path: &str,
    violations: &mut Vec<Violation>,
) {
    let fits = match (kind, value) {
        (Kind::Text(form), Value::String(text)) => form.fits(text),
        (Kind::Choice(words), Value::String(text)) => words.contains(&text.as_str()),
        (Kind::Switch, Value::Bool(_)) => true,
        (Kind::Whole(least, most), Value::Number(number)) => {
            number.as_i64().is_some_and(|number| (*least..=*most).contains(&number))
        }
        (Kind::Document(..) | Kind::Node, Value::String(text)) => !text.is_empty(),
        (Kind::List(each), Value::Array(values)) => {
            let mut distinct = BTreeSet::new();
            for (at, value) in values.iter().enumerate() {
                check_value(each, value, &format!("{field_path}[{at}]"), violations);
                if !distinct.insert(value.to_string()) {
                    let violation_kind = ViolationKind::Twice { value: format_value(value) };
                    violations.push(Violation::new(field_path, violation_kind));
                }
            }
            true
        }
        (Kind::Group(rules), Value::Object(fields)) => {
            let rules: Vec<&Rule> = rules.iter().collect();
            check_fields(&rules, object_entries(fields), field_path, violations);
            true
        }
        (Kind::Named(each), Value::Object(fields)) => {
            for (name, value) in fields {
                check_value(each, value, &format!("{field_path}.{name}"), violations);
            }
            true
        }
        _ => false,
    };
    if !fits {
        violations.push(Violation::new(field_path, invalid_value(value, describe_kind(kind))));
    }
}

/// Converts user input to `kind`: `a, b` becomes a list if a list is expected, and an integer or
/// boolean becomes a string if a string is expected. Valid values are unchanged.
pub(super) fn coerce_to_kind(kind: &Kind, value: Value) -> Value {
    match (kind, value) {
        (Kind::List(each), Value::String(text)) => {
            let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
            parts
                .map(|part| if is_text(each) { part.into() } else { parse_example(part) })
                .collect()
        }
        (Kind::List(each), Value::Array(values)) => {
            values.into_iter().map(|value| coerce_to_kind(each, value)).collect()
        }
        // Parse a JSON string into a map. Values read from a file or prompt, and maps of secrets,
        // arrive as strings.
        (Kind::Named(_), Value::String(text)) => {
            serde_json::from_str(&text).map_or(Value::String(text), Value::Object)
        }
        (Kind::Choice(words), Value::Number(number)) if words.contains(&&*number.to_string()) => {
            number.to_string().into()
        }
        // Floats are not converted, because they might not print the way they were typed.
        (kind, Value::Number(number)) if is_text(kind) && !number.is_f64() => {
            number.to_string().into()
        }
        (kind, Value::Bool(flag)) if is_text(kind) => flag.to_string().into(),
        (_, value) => value,
    }
}

fn is_text(kind: &Kind) -> bool {
    matches!(kind, Kind::Text(_) | Kind::Choice(_) | Kind::Document(..) | Kind::Node)
}

fn object_entries(fields: &Map<String, Value>) -> impl Iterator<Item = (&str, &Value)> {
    fields.iter().map(|(name, value)| (name.as_str(), value))
}

fn invalid_value(
    value: &Value,
    KindDescription { expected, example }: KindDescription,
) -> ViolationKind {
    ViolationKind::Value { found: format_value(value), expected, example }
}

fn missing_value(KindDescription { expected, example }: KindDescription) -> ViolationKind {
    ViolationKind::Missing { expected, example }
}

fn describe_types(section: &Section) -> KindDescription {
    let names: Vec<_> = section.types.iter().map(|of_type| of_type.name).collect();
    KindDescription {
        expected: format!("one of {}", names.join(", ")),
        example: names[0].to_owned(),
    }
}

/// Describes the values that `kind` accepts.
pub(super) fn describe_kind(kind: &Kind) -> KindDescription {
    let (expected, example) = match kind {
        Kind::Text(form) => (form.expected.to_owned(), form.example.to_owned()),
        Kind::Choice(words) => (format!("one of {}", words.join(", ")), words[0].to_owned()),
        Kind::Switch => ("true or false".to_owned(), "true".to_owned()),
        Kind::Whole(least, i64::MAX) => {
            (format!("a whole number of at least {least}"), least.to_string())
        }
        Kind::Whole(least, most) => {
            (format!("a whole number from {least} to {most}"), least.max(&1).to_string())
        }
        Kind::List(each) => {
            let each = describe_kind(each);
            (
                format!("a list, each item {}", each.expected),
                json!([parse_example(&each.example)]).to_string(),
            )
        }
        Kind::Group(rules) => {
            let names: Vec<_> = rules.iter().map(|rule| rule.name).collect();
            // The example has the first field and all required ones.
            let first_if_optional = rules.iter().take(1).filter(|rule| !rule.required);
            let shown = first_if_optional.chain(rules.iter().filter(|rule| rule.required));
            let example = shown.map(|rule| {
                (rule.name.to_owned(), parse_example(&describe_kind(&rule.kind).example))
            });
            let example = Value::Object(example.collect()).to_string();
            (format!("an object with any of {}", names.join(", ")), example)
        }
        Kind::Named(each) => {
            // The keys of `content-dirs` are content types.
            let key = if matches!(each, Kind::Text(form) if form.example == SUBDIRECTORY.example) {
                "iso"
            } else {
                "name"
            };
            let each = describe_kind(each);
            let example = json!({ key: parse_example(&each.example) }).to_string();
            (format!("an object, each value {}", each.expected), example)
        }
        Kind::Document(section, _) => {
            (format!("the name of a document below {section}/"), "main".to_owned())
        }
        Kind::Node => ("the name of a node".to_owned(), "pve-1".to_owned()),
    };
    KindDescription { expected, example }
}

/// Parses an example as JSON, falling back to a string.
fn parse_example(example: &str) -> Value {
    serde_json::from_str(example).unwrap_or_else(|_| Value::String(example.to_owned()))
}

/// Returns the closest known name, if its edit distance is at most two, and less than the
/// length of `name`.
fn closest_name(
    name: &str,
    candidates: impl Iterator<Item = &'static str>,
) -> Option<&'static str> {
    let (distance, closest) =
        candidates.map(|candidate| (levenshtein(name, candidate), candidate)).min()?;
    (distance <= 2 && distance < name.chars().count()).then_some(closest)
}
