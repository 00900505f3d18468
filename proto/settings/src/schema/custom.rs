//! User-defined schemas for documents under `custom/`, which belong to no section.
//!
//! A parent document may hold a JSON Schema in its [`SCHEMA`] field: `custom/printers` for
//! `custom/printers/...`. It applies to all descendants that have no closer schema.
//!
//! Any member can write a schema, and every node then validates against it on its only thread.
//! Support is therefore limited to the JSON Schema keywords (draft 2020-12, "Validation") that
//! visit each value once. References, combinators and patterns can keep a full validator busy for
//! hours.

use std::cmp::Ordering::{Greater, Less};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, Ipv6Addr};

use peerage_types::sealing::is_sealed;
use serde_json::{Map, Value};

use crate::check::{Fields, child_path};
use crate::violation::{Violation, ViolationKind, format_value};

/// The field that holds a JSON Schema for the documents below this one in the path hierarchy.
pub const SCHEMA: &str = "json_schema";

/// The first path segment of the documents that can have user-defined schemas.
const ROOT: &str = "custom";

/// Maximum number of violations to collect. Users fix the first ones anyway.
const VIOLATIONS_MAX: usize = 64;

/// Maximum number of entries in `enum` and `required`, which are scanned for each value of a
/// document.
const LISTED_MAX: usize = 64;

/// The supported keywords, excluding annotations.
const KEYWORDS: &str = "type, enum, const, properties, required, additionalProperties, items, minItems, \
                        maxItems, minLength, maxLength, minimum, maximum, format (ipv4, ipv6)";

/// Annotation keywords, which do not affect validation.
const ANNOTATIONS: [&str; 8] = [
    "$comment",
    "$schema",
    "default",
    "deprecated",
    "description",
    "examples",
    "readOnly",
    "title",
];

/// The JSON types, each with a description and an example.
const TYPES: [(&str, &str, &str); 7] = [
    ("array", "a list", "[1, 2]"),
    ("boolean", "true or false", "true"),
    ("integer", "a whole number", "7"),
    ("null", "null", "null"),
    ("number", "a number", "1.5"),
    ("object", "an object", "{\"a\": 1}"),
    ("string", "a text value", "\"a text\""),
];

/// Returns whether the document at `path` is under `custom/`, where it can hold a user-defined
/// schema or be validated by one.
pub fn may_hold_schema(path: &str) -> bool {
    path.split('/').next() == Some(ROOT)
}

/// Returns the ancestors of `path` that may hold its schema, nearest first.
pub fn schemas_above(path: &str) -> impl Iterator<Item = &str> {
    let ends = path.rmatch_indices('/').map(|(end, _)| &path[..end]);
    ends.filter(|above| may_hold_schema(above))
}

/// Validates a user-defined schema itself, and returns its violations.
pub fn schema_violations(schema: &Value) -> Vec<Violation> {
    let mut violations = Vec::new();
    check_schema(schema, SCHEMA, &mut violations);
    violations
}

fn check_schema(schema: &Value, field_path: &str, violations: &mut Vec<Violation>) {
    let Value::Object(keywords) = schema else {
        let example = "{\"required\": [\"address\"]}";
        violations.push(wrong_value(field_path, schema, "a JSON Schema", example));
        return;
    };
    let mut subschemas = Vec::new();
    for (keyword, value) in keywords {
        let at = format!("{field_path}.{keyword}");
        let is_count = value.is_u64();
        let (fits, expected, example) = match keyword.as_str() {
            "type" => {
                let fits = is_type_name(value)
                    || value
                        .as_array()
                        .is_some_and(|list| !list.is_empty() && list.iter().all(is_type_name));
                (fits, "a JSON type, or a list of JSON types", "\"string\"")
            }
            "enum" => {
                let fits =
                    value.as_array().is_some_and(|list| (1..=LISTED_MAX).contains(&list.len()));
                (fits, "a list of 1 to 64 values", "[\"a4\", \"a5\"]")
            }
            "properties" => {
                let named = value.as_object().into_iter().flatten();
                subschemas.extend(named.map(|(name, schema)| (format!("{at}.{name}"), schema)));
                (value.is_object(), "an object with a schema for each name", "{\"a\": {}}")
            }
            "required" => {
                let fits = value.as_array().is_some_and(|list| {
                    list.len() <= LISTED_MAX && list.iter().all(Value::is_string)
                });
                (fits, "a list of up to 64 names", "[\"address\"]")
            }
            "additionalProperties" if value.is_boolean() => continue,
            "additionalProperties" | "items" => {
                subschemas.push((at, value));
                continue;
            }
            "minItems" | "maxItems" | "minLength" | "maxLength" => (is_count, "a count", "3"),
            "minimum" | "maximum" => (value.is_number(), "a number", "3"),
            "format" => (value == "ipv4" || value == "ipv6", "ipv4 or ipv6", "\"ipv4\""),
            "const" => continue,
            note if ANNOTATIONS.contains(&note) => continue,
            _ => (
                false,
                "it was ignored, because only some JSON Schema keywords are supported",
                KEYWORDS,
            ),
        };
        if !fits {
            violations.push(wrong_value(&at, value, expected, example));
        }
    }
    for (field_path, schema) in subschemas {
        check_schema(schema, &field_path, violations);
    }
}

fn is_type_name(name: &Value) -> bool {
    TYPES.iter().any(|(known, ..)| name == known)
}

fn wrong_value(place: &str, found: &Value, expected: &str, example: &str) -> Violation {
    let violation_kind = ViolationKind::Value {
        found: format_value(found),
        expected: expected.to_owned(),
        example: example.to_owned(),
    };
    Violation::new(place, violation_kind)
}

/// Validates a document against a user-defined schema, and returns up to `VIOLATIONS_MAX` violations.
/// Unsupported keywords are ignored.
pub fn custom_violations(schema: &Value, fields: &Fields) -> Vec<Violation> {
    let Value::Object(keywords) = schema else { return Vec::new() };
    let mut violations = Vec::new();
    check_object(keywords, fields.iter().map(|(name, value)| (*name, *value)), "", &mut violations);
    violations.truncate(VIOLATIONS_MAX);
    violations
}

/// Returns whether the list of violations is complete rather than truncated.
pub fn is_violation_list_complete(violations: &[Violation]) -> bool {
    violations.len() < VIOLATIONS_MAX
}

fn check_object<'v>(
    schema: &Map<String, Value>,
    fields: impl Iterator<Item = (&'v str, &'v Value)> + Clone,
    parent_path: &str,
    violations: &mut Vec<Violation>,
) {
    let properties = schema.get("properties").and_then(Value::as_object);
    let additional = schema.get("additionalProperties").unwrap_or(&Value::Bool(true));
    let required = schema.get("required").and_then(Value::as_array);
    let mut missing: BTreeSet<&str> =
        required.into_iter().flatten().take(LISTED_MAX).filter_map(Value::as_str).collect();
    for (name, value) in fields {
        missing.remove(name);
        match (properties.and_then(|properties| properties.get(name)), additional) {
            (Some(schema), _) | (None, schema @ Value::Object(_)) => {
                check_value(schema, value, &child_path(parent_path, name), violations);
            }
            (None, Value::Bool(false)) => {
                let kind = ViolationKind::Unknown { near: None };
                violations.push(Violation::new(child_path(parent_path, name), kind));
            }
            _ => {}
        }
        if violations.len() >= VIOLATIONS_MAX {
            return;
        }
    }
    for name in missing.into_iter().take(VIOLATIONS_MAX) {
        let schema = properties.and_then(|properties| properties.get(name)).unwrap_or(&Value::Null);
        let (expected, example) = describe_schema(schema);
        let kind = ViolationKind::Missing { expected, example };
        violations.push(Violation::new(child_path(parent_path, name), kind));
    }
}

fn check_value(schema: &Value, value: &Value, field_path: &str, violations: &mut Vec<Violation>) {
    // An encrypted secret cannot be inspected; it was validated before encryption.
    if is_sealed(value) {
        return;
    }
    let Some(schema) = schema.as_object() else { return };
    let matches_enum = match schema.get("enum") {
        Some(Value::Array(list)) => {
            list.iter().take(LISTED_MAX).any(|allowed| is_json_equal(allowed, value))
        }
        _ => true,
    };
    let matches_const = schema.get("const").is_none_or(|allowed| is_json_equal(allowed, value));
    let matches_type = schema.get("type").is_none_or(|types| has_type(types, value));
    if !matches_enum || !matches_const || !matches_type {
        let (expected, example) = describe_schema(&Value::Object(schema.clone()));
        violations.push(wrong_value(field_path, value, &expected, &example));
        return;
    }
    check_bounds(schema, value, field_path, violations);
    match (schema.get("format").and_then(Value::as_str), value.as_str()) {
        (Some("ipv4"), Some(text)) if text.parse::<Ipv4Addr>().is_err() => {
            violations.push(wrong_value(field_path, value, "an IPv4 address", "192.0.2.7"));
        }
        (Some("ipv6"), Some(text)) if text.parse::<Ipv6Addr>().is_err() => {
            violations.push(wrong_value(field_path, value, "an IPv6 address", "2001:db8::7"));
        }
        _ => {}
    }

    match (value, schema.get("items")) {
        (Value::Object(fields), _) => {
            let fields = fields.iter().map(|(name, value)| (name.as_str(), value));
            check_object(schema, fields, field_path, violations);
        }
        (Value::Array(all), Some(items)) => {
            for (at, value) in all.iter().enumerate() {
                check_value(items, value, &format!("{field_path}[{at}]"), violations);
                if violations.len() >= VIOLATIONS_MAX {
                    return;
                }
            }
        }
        _ => {}
    }
}

/// Checks the length of a string or a list, or the range of a number.
fn check_bounds(
    schema: &Map<String, Value>,
    value: &Value,
    field_path: &str,
    violations: &mut Vec<Violation>,
) {
    let (size, min, max, unit) = match value {
        Value::String(text) => {
            (Some(text.chars().count() as f64), "minLength", "maxLength", "characters")
        }
        Value::Array(items) => (Some(items.len() as f64), "minItems", "maxItems", "values"),
        _ => (value.as_f64(), "minimum", "maximum", ""),
    };
    let Some(size) = size else { return };
    for (keyword, words, violating) in [(min, "at least", Less), (max, "at most", Greater)] {
        if let Some(bound) = schema.get(keyword)
            && bound.as_f64().is_some_and(|bound| size.partial_cmp(&bound) == Some(violating))
        {
            let expected = format!("{words} {bound} {unit}");
            violations.push(wrong_value(
                field_path,
                value,
                expected.trim_end(),
                &bound.to_string(),
            ));
        }
    }
}

/// Compares values as JSON Schema does (core, section 4.2.2), for which 1.0 equals 1.
fn is_json_equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) if a.is_f64() != b.is_f64() => {
            let (float, integer) = if a.is_f64() { (a, b) } else { (b, a) };
            float.as_f64().is_some_and(|number| {
                number.fract() == 0.0 && Some(number as i128) == integer.as_i128()
            })
        }
        (Value::Array(a), Value::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_json_equal(a, b))
        }
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len()
                && a.iter().all(|(key, a)| b.get(key).is_some_and(|b| is_json_equal(a, b)))
        }
        _ => a == b,
    }
}

/// Returns whether `value` has the type, or one of the types, in `types`.
fn has_type(types: &Value, value: &Value) -> bool {
    match types.as_array() {
        Some(names) => names.iter().take(TYPES.len()).any(|name| is_of_type(value, name)),
        None => is_of_type(value, types),
    }
}

fn is_of_type(value: &Value, name: &Value) -> bool {
    match name.as_str() {
        Some("array") => value.is_array(),
        Some("boolean") => value.is_boolean(),
        // JSON does not distinguish 1.0 from 1.
        Some("integer") => value.as_f64().is_some_and(|number| number.fract() == 0.0),
        Some("null") => value.is_null(),
        Some("number") => value.is_number(),
        Some("object") => value.is_object(),
        Some("string") => value.is_string(),
        // An unknown type is a fault of the schema, which `check_schema` reports.
        _ => true,
    }
}

/// Returns a description of the values that a schema accepts, and an example.
fn describe_schema(schema: &Value) -> (String, String) {
    if let Some(constant) = schema.get("const") {
        return (format_value(constant), format_value(constant));
    }
    if let Some([first, ..]) = schema.get("enum").and_then(Value::as_array).map(Vec::as_slice) {
        return (format!("one of {}", format_value(&schema["enum"])), format_value(first));
    }
    let type_name = match schema.get("type") {
        Some(Value::Array(list)) => list.first(),
        single => single,
    };
    let of_type = TYPES.iter().find(|(name, ..)| type_name.is_some_and(|wanted| wanted == name));
    let (_, words, example) = of_type.copied().unwrap_or(("", "a value", "\"a text\""));
    let own_example = schema.get("examples").and_then(|list| list.get(0)).or(schema.get("default"));
    (words.to_owned(), own_example.map_or(example.to_owned(), format_value))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn violation_messages(schema: &Value, document: &Value) -> Vec<String> {
        let fields = document.as_object().unwrap();
        let fields = fields.iter().map(|(name, value)| (name.as_str(), value)).collect();
        custom_violations(schema, &fields).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn violations_describe_the_expected_value() {
        let schema = json!({
            "type": "object",
            "properties": {
                "address": {"type": "string", "format": "ipv4", "examples": ["10.0.0.7"]},
                "trays": {"type": "array", "maxItems": 3, "items": {"enum": ["a4", "a5"]}},
                "pages": {"type": ["integer", "null"], "minimum": 1},
                "pin": {"type": "string", "minLength": 4},
                "at": {"properties": {"floor": {"type": "integer"}}, "required": ["floor"]},
            },
            "required": ["address"],
            "additionalProperties": false,
        });
        assert!(schema_violations(&schema).is_empty());
        let whole = json!({
            "address": "192.0.2.7", "trays": ["a4"], "pages": 3.0, "pin": "1234", "at": {"floor": 2},
        });
        assert_eq!(violation_messages(&schema, &whole), Vec::<String>::new());
        let sealed = json!({"address": "192.0.2.7", "pin": {(peerage_types::sealing::MARK): format!("{}.x", "0".repeat(32))}});
        for (document, expected_text) in [
            (json!({}), "address is missing: a text value, such as \"10.0.0.7\""),
            (json!({"address": "hall"}), "address is \"hall\", but must be an IPv4 address"),
            (json!({"address": 7}), "address is 7, but must be a text"),
            (
                json!({"trays": ["a4", "b5"]}),
                "item 2 of trays is \"b5\", but must be one of [\"a4\",\"a5\"]",
            ),
            (json!({"trays": ["a4", "a4", "a4", "a4"]}), "at most 3 values"),
            (json!({"pages": 0}), "pages is 0, but must be at least 1, for example 1"),
            (json!({"pages": 1.5}), "a whole number"),
            (json!({"pin": "123"}), "at least 4 characters"),
            (json!({"at": {}}), "at.floor is missing"),
            (json!({"colour": true}), "there is no field colour"),
        ] {
            let message = violation_messages(&schema, &document).join("; ");
            assert!(message.contains(expected_text), "{expected_text}: {message}");
        }
        assert_eq!(violation_messages(&schema, &sealed), Vec::<String>::new());
    }

    #[test]
    fn invalid_schema_is_reported_and_safe_to_apply() {
        for (schema, expected_text) in [
            (json!({"$ref": "#"}), "json_schema.$ref"),
            (json!({"properties": {"a": {"allOf": [{}]}}}), "json_schema.properties.a.allOf"),
            (json!({"type": "nonsense"}), "must be a JSON type"),
            (
                json!({"pattern": "(a{1000}){1000}"}),
                "keywords are supported, for example type, enum",
            ),
            (json!({"items": [{}]}), "must be a JSON Schema"),
            (json!({"enum": vec![0; 65]}), "1 to 64"),
            (json!({"required": vec!["a"; 65]}), "up to 64"),
            (json!([]), "json_schema is [], but must be a JSON Schema"),
        ] {
            let message = schema_violations(&schema).first().expect("it is refused").to_string();
            assert!(message.contains(expected_text), "{expected_text}: {message}");
            let _ = violation_messages(&schema, &json!({"a": [0, 1]}));
        }
        // A property is allowed to have the same name as an unsupported keyword.
        assert!(schema_violations(&json!({"properties": {"$ref": {"type": "string"}}})).is_empty());
        let many = violation_messages(
            &json!({"properties": {"a": {"items": {"type": "null"}}}}),
            &json!({"a": vec![0; 100_000]}),
        );
        assert_eq!(many.len(), VIOLATIONS_MAX);
    }

    #[test]
    fn nearest_ancestor_schema_comes_first() {
        let above: Vec<_> = schemas_above("custom/printers/hall/1").collect();
        assert_eq!(above, ["custom/printers/hall", "custom/printers", "custom"]);
        assert_eq!(schemas_above("storage/nas1").count() + schemas_above("custom").count(), 0);
    }
}
