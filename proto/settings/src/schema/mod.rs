//! Exports the settings schema as JSON Schema (draft 2020-12), for editors and other tools.

pub(crate) mod custom;

use serde_json::{Map, Value, json};

use super::check::{TYPE, describe_kind};
use super::{Kind, Rule, Section, Type};

/// Returns the JSON Schema of a section's documents. Unknown fields are allowed, since a newer
/// version may define them.
pub fn json_schema(section: &'static Section) -> Value {
    let mut schema = match section.types {
        [] => document_schema(section, None),
        types => {
            let schemas = types.iter().map(|of_type| document_schema(section, Some(of_type)));
            json!({ "oneOf": schemas.collect::<Vec<_>>() })
        }
    };
    schema["$schema"] = "https://json-schema.org/draft/2020-12/schema".into();
    schema["title"] = section.name.into();
    schema["description"] = section.help.english.into();
    schema
}

/// Returns the schema of one type of document, annotated for forms.
fn document_schema(section: &Section, of_type: Option<&'static Type>) -> Value {
    let mut schema = object_schema(section.rules(of_type), of_type);
    let type_name = of_type.map(|of_type| of_type.name);
    for rule in section.rules(of_type) {
        let property = &mut schema["properties"][rule.name];
        let label = section.field_label(type_name, rule.name);
        property["title"] = label.map_or(rule.name, |label| label.english).into();
        property["x-group"] = section.field_group(type_name, rule).as_str().into();
        property["x-widget"] = rule.widget().as_str().into();
    }
    schema
}

fn object_schema(
    rules: impl Iterator<Item = &'static Rule> + Clone,
    of_type: Option<&Type>,
) -> Value {
    let mut properties: Map<String, Value> =
        rules.clone().map(|rule| (rule.name.to_owned(), property_schema(rule))).collect();
    let mut required: Vec<&str> =
        rules.filter(|rule| rule.required).map(|rule| rule.name).collect();
    let mut schema = json!({ "type": "object" });
    if let Some(of_type) = of_type {
        properties.insert(TYPE.into(), json!({ "const": of_type.name }));
        required.push(TYPE);
        schema["description"] = of_type.help.english.into();
    }
    schema["properties"] = properties.into();
    if !required.is_empty() {
        schema["required"] = json!(required);
    }
    schema
}

fn property_schema(rule: &Rule) -> Value {
    let mut schema = kind_schema(&rule.kind);
    schema["description"] = rule.help.english.into();
    if rule.secret {
        schema["writeOnly"] = true.into();
    }
    schema
}

fn kind_schema(kind: &Kind) -> Value {
    match kind {
        Kind::Text(form) => json!({ "type": "string", "examples": [form.example] }),
        Kind::Choice(words) => json!({ "enum": words }),
        Kind::Switch => json!({ "type": "boolean" }),
        Kind::Whole(least, i64::MAX) => json!({ "type": "integer", "minimum": least }),
        Kind::Whole(least, most) => json!({ "type": "integer", "minimum": least, "maximum": most }),
        Kind::List(each) => {
            json!({ "type": "array", "items": kind_schema(each), "uniqueItems": true })
        }
        Kind::Group(rules) => object_schema(rules.iter(), None),
        Kind::Named(each) => json!({ "type": "object", "additionalProperties": kind_schema(each) }),
        Kind::Document(..) | Kind::Node => {
            json!({ "type": "string", "description": describe_kind(kind).expected })
        }
    }
}
