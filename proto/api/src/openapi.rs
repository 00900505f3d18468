//! The agent's OpenAPI 3.1 document, served at `GET /api/v1/openapi.json`.
//!
//! It serves API discovery and client generation. OpenAPI cannot express an operation's required
//! privilege, so that is given in `x-required-right`.

use std::collections::BTreeMap;

use peerage_access_proto::COOKIE_NAME;
use serde_json::{Map, Value, json};

use super::description::{Description, Descriptions, Field};
use super::{ErrorCode, Kind, ParamLocation};

/// The path of the document.
pub const OPENAPI: &str = "/api/v1/openapi.json";

/// The introduction of the document (`info.description`).
const ABOUT: &str = "Every node of a cluster serves these operations, also on behalf of the others: \
     /api/v1/nodes/NAME/status is /api/v1/status of the node NAME. A request with an unknown field \
     is rejected; responses may gain fields in later versions. No credentials are needed on a \
     host's unix socket, where the agent identifies the calling process.";

/// Returns the OpenAPI document of an agent of this version.
pub fn document(version: &str) -> Value {
    let Descriptions { operations, schemas } = Descriptions::new();
    let mut paths: BTreeMap<&str, Map<String, Value>> = BTreeMap::new();
    for description in &operations {
        let path = paths.entry(&description.path).or_default();
        path.insert(description.method.name().to_lowercase(), operation_object(description));
    }
    let responses = error_responses(&schemas);
    let mut document = json!({
        "openapi": "3.1.0",
        "info": {
            "title": "peerage",
            "version": version,
            "description": ABOUT,
            "license": {"name": "Apache License 2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "/"}],
        "security": [{"token": []}, {"session": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": responses,
            "securitySchemes": {
                "token": {
                    "type": "http",
                    "scheme": "bearer",
                    "description": "An API token, as `peerage token add` prints it.",
                },
                "session": {
                    "type": "apiKey",
                    "in": "cookie",
                    "name": COOKIE_NAME,
                    "description": "The session ticket from signing in at /sign-in.",
                },
            },
        },
    });
    flatten_enums(&mut document);
    document
}

/// Merges the fixed strings of each `oneOf` and `anyOf` into a plain `enum`. The client of
/// openapi-python-client accepts only the first constant of a union.
fn flatten_enums(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(flatten_enums),
        Value::Object(schema) => {
            schema.values_mut().for_each(flatten_enums);
            for keyword in ["oneOf", "anyOf"] {
                merge_fixed_strings(schema, keyword);
            }
        }
        _ => {}
    }
}

/// Merges the fixed strings of the union `keyword`, and moves their descriptions into the schema's.
fn merge_fixed_strings(schema: &mut Map<String, Value>, keyword: &str) {
    let mut names = Vec::new();
    let mut other_choices = Vec::new();
    let mut text = schema.get("description").and_then(Value::as_str).unwrap_or_default().to_owned();
    text += "\n";
    for choice in schema.get(keyword).and_then(Value::as_array).into_iter().flatten() {
        let Some(strings) = fixed_strings(choice) else {
            other_choices.push(choice.clone());
            continue;
        };
        let about = choice["description"].as_str().unwrap_or_default().replace('\n', " ");
        for name in strings {
            if !about.is_empty() {
                text = [&text, "\n- `", name, "`: ", &about].concat();
            }
            names.push(name.to_owned());
        }
    }
    if names.is_empty() {
        return;
    }
    schema.insert("description".into(), text.trim().into());
    if other_choices.is_empty() {
        schema.remove(keyword);
        schema.extend([("type".into(), "string".into()), ("enum".into(), names.into())]);
    } else {
        // An open set, such as the states that a newer version may add, keeps its other choices.
        other_choices.insert(0, json!({"type": "string", "enum": names}));
        schema.insert(keyword.into(), other_choices.into());
    }
}

/// Returns the strings that `choice` allows, unless it allows anything else.
fn fixed_strings(choice: &Value) -> Option<Vec<&str>> {
    match choice.get("const") {
        Some(value) => Some(vec![value.as_str()?]),
        None => choice["enum"].as_array()?.iter().map(Value::as_str).collect(),
    }
}

fn operation_object(description: &Description) -> Value {
    let (in_body, elsewhere): (Vec<_>, Vec<_>) =
        description.fields.iter().partition(|field| field.place == ParamLocation::Body);
    let mut operation = json!({
        "operationId": description.name,
        "summary": description.summary,
        "description": format!("{}\n\nRequires the privilege `{}`.", description.text, description.privilege),
        "tags": [description.privilege.area().as_str()],
        "x-required-right": description.privilege.to_string(),
        "parameters": elsewhere.into_iter().map(parameter_object).collect::<Vec<_>>(),
        "responses": operation_responses(description),
    });
    if !in_body.is_empty() {
        operation["requestBody"] = request_body_object(&in_body);
    }
    operation
}

fn parameter_object(field: &Field) -> Value {
    let (location, name) = match field.place {
        ParamLocation::Path => ("path", field.name.as_str()),
        ParamLocation::Header(name) => ("header", name),
        ParamLocation::Query | ParamLocation::Body => ("query", field.name.as_str()),
    };
    let mut parameter = json!({
        "name": name,
        "in": location,
        "required": field.is_required,
        "description": field.text,
        "schema": field.schema,
    });
    // A boolean query parameter can be given without a value, as in `?full`.
    if field.place == ParamLocation::Query && field.schema["type"] == "boolean" {
        parameter["allowEmptyValue"] = true.into();
    }
    parameter
}

fn request_body_object(fields: &[&Field]) -> Value {
    let required = fields.iter().filter(|field| field.is_required).map(|field| &field.name);
    let required: Vec<_> = required.collect();
    let properties = fields.iter().map(|field| {
        let mut schema = field.schema.clone();
        schema["description"] = field.text.clone().into();
        (field.name.clone(), schema)
    });
    json!({
        "required": !required.is_empty(),
        "content": {"application/json": {"schema": {
            "type": "object",
            "properties": properties.collect::<Map<_, _>>(),
            "required": required,
            "additionalProperties": false,
        }}},
    })
}

/// Returns an operation's responses, by HTTP status.
fn operation_responses(description: &Description) -> Map<String, Value> {
    let mut responses = Map::new();
    let mut success =
        json!({"description": "Success.", "content": response_content_object(description)});
    if description.has_stamp {
        success["headers"] = json!({"ETag": {
            "description": "The `etag` of the response, in quotes. Pass it as `If-Match`.",
            "schema": {"type": "string"},
        }});
    }
    if description.may_be_on_its_way {
        let mut accepted = success.clone();
        accepted["description"] = "The change is stored on this node's disk, and is being \
             replicated to the nodes that `wait` requires."
            .into();
        responses.insert("202".into(), accepted);
    }
    responses.insert("200".into(), success);
    for code in description.errors() {
        let response = json!({"$ref": format!("#/components/responses/{}", response_name(code))});
        responses.insert(code.http_status().to_string(), response);
    }
    responses
}

fn response_content_object(description: &Description) -> Value {
    match description.kind {
        Kind::Whole | Kind::Large | Kind::Listed => {
            json!({"application/json": {"schema": description.output}})
        }
        Kind::Raw => json!({"application/octet-stream": {}}),
        // The schema describes one event, with the fields of the HTML standard, section 9.2.
        Kind::Streamed => json!({"text/event-stream": {"schema": {
            "type": "object",
            "properties": {
                "id": {
                    "type": "string",
                    "description": "The stream cursor. Pass it as `Last-Event-ID` to resume.",
                },
                "data": {
                    "type": "string",
                    "description": "An item, or a gap for items that this reader has missed.",
                    "contentMediaType": "application/json",
                    "contentSchema": {"anyOf": [
                        description.output,
                        {
                            "type": "object",
                            "properties": {"gap": {"$ref": "#/components/schemas/Gap"}},
                            "required": ["gap"],
                        },
                    ]},
                },
            },
        }}}),
    }
}

/// Returns the error responses: one per HTTP status, describing all codes with that status.
fn error_responses(schemas: &Map<String, Value>) -> Map<String, Value> {
    let mut responses = Map::new();
    for code in ErrorCode::OF_AGENTS {
        let mut texts = Vec::new();
        for sibling in codes_with_status_of(code) {
            let name_of_code = code_name(sibling);
            texts.push(format!("`{name_of_code}`: {}", code_description(&name_of_code, schemas)));
        }
        let response = json!({
            "description": texts.join("\n\n"),
            "content": {"application/json": {"schema": {"$ref": "#/components/schemas/ApiError"}}},
        });
        responses.insert(response_name(code), response);
    }
    responses
}

/// Returns the name under which the OpenAPI response for this code is stored. Codes with the same
/// HTTP status share one response, named after the first of them.
fn response_name(code: ErrorCode) -> String {
    code_name(codes_with_status_of(code).next().unwrap_or(code))
}

fn codes_with_status_of(code: ErrorCode) -> impl Iterator<Item = ErrorCode> {
    let status = code.http_status();
    ErrorCode::OF_AGENTS.into_iter().filter(move |code| code.http_status() == status)
}

/// Returns the serialized name of an error code.
fn code_name(code: ErrorCode) -> String {
    json!(code).as_str().unwrap_or_default().to_owned()
}

/// Returns the description of an error code from the `ErrorCode` schema.
fn code_description<'s>(name_of_code: &str, schemas: &'s Map<String, Value>) -> &'s str {
    let codes = schemas.get("ErrorCode").and_then(|codes| codes["oneOf"].as_array());
    let code = codes.into_iter().flatten().find(|code| code["const"] == name_of_code);
    code.and_then(|code| code["description"].as_str()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_reference_resolves() {
        let document = document("1.2.3");
        let mut references = Vec::new();
        collect_references(&document, &mut references);
        assert!(references.len() > 100, "{references:?}");
        for reference in references {
            let pointer = reference.strip_prefix('#').expect("all is in the document");
            assert!(document.pointer(pointer).is_some(), "{reference}");
        }
    }

    #[test]
    fn operation_matches_its_http_mapping() {
        let document = document("1.2.3");
        let set = &document["paths"]["/api/v1/settings/{path}"]["patch"];
        assert_eq!(set["operationId"], "SetFields");
        assert_eq!(set["x-required-right"], "settings.modify");
        let fields = &set["requestBody"]["content"]["application/json"]["schema"]["properties"];
        assert_eq!(
            fields.as_object().unwrap().keys().collect::<Vec<_>>(),
            ["secret", "set", "unset"]
        );
        assert!(set["responses"]["202"]["headers"]["ETag"].is_object());
        assert_eq!(set["responses"]["412"]["$ref"], "#/components/responses/changed");
        let watch = &document["paths"]["/api/v1/watch"]["get"]["responses"]["200"]["content"];
        assert!(watch["text/event-stream"].is_object(), "{watch}");
    }

    #[test]
    fn every_error_code_has_a_description() {
        let document = document("1.2.3");
        let responses = document["components"]["responses"].as_object().unwrap();
        for code in ErrorCode::OF_AGENTS {
            let text = responses[&response_name(code)]["description"].as_str().unwrap();
            let (_, meaning) = text.split_once(&format!("`{}`: ", code_name(code))).unwrap();
            assert!(!meaning.trim().is_empty() && !meaning.starts_with('`'), "{text}");
        }
    }

    #[test]
    fn error_responses_cover_all_schema_codes() {
        let document = document("1.2.3");
        let codes = document["components"]["schemas"]["ErrorCode"]["enum"].as_array().unwrap();
        let mut documented: Vec<_> = ErrorCode::OF_AGENTS.into_iter().map(code_name).collect();
        let mut all: Vec<_> = codes.iter().map(|c| c.as_str().unwrap()).collect();
        documented.sort();
        all.sort();
        assert_eq!(documented, all, "a code that no agent returns is skipped in the schema");
    }

    #[test]
    fn fixed_strings_are_plain_enums_that_keep_their_descriptions() {
        let document = document("1.2.3");
        let schemas = document["components"]["schemas"].as_object().unwrap();
        for (name, schema) in schemas {
            let unions =
                ["oneOf", "anyOf"].into_iter().filter_map(|keyword| schema[keyword].as_array());
            assert!(unions.flatten().all(|variant| variant.get("const").is_none()), "{name}");
        }
        let open = &schemas["MemberState"]["anyOf"];
        assert_eq!((&open[0]["enum"][2], &open[1]["type"]), (&json!("down"), &json!("string")));
        assert!(
            schemas["ErrorCode"]["description"].as_str().unwrap().contains("\n- `not_found`: ")
        );
    }

    fn collect_references(value: &Value, references: &mut Vec<String>) {
        match value {
            Value::Object(members) => {
                if let Some(Value::String(reference)) = members.get("$ref") {
                    references.push(reference.clone());
                }
                members.values().for_each(|value| collect_references(value, references));
            }
            Value::Array(items) => {
                items.iter().for_each(|value| collect_references(value, references))
            }
            _ => {}
        }
    }
}
