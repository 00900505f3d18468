//! Descriptions and JSON Schemas of all API operations, for documentation and OpenAPI.
//!
//! They are derived from the request types and their doc comments, so they cannot drift from what
//! the agent accepts and returns.

use peerage_access_proto::Privilege;
use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

use super::{
    ApiError, ErrorCode, IF_MATCH, Kind, Method, Operation, Outline, ParamLocation, ROOT, Shape,
    operations,
};
use crate::monitor::events::Gap;

/// The location of shared response schemas in an OpenAPI document.
const SCHEMAS: &str = "/components/schemas";

/// All operations, with the schemas that their responses refer to.
#[derive(Debug)]
pub struct Descriptions {
    /// The operations, in the order in which the `operations!` macro lists them.
    pub operations: Vec<Description>,
    /// The schemas of the response types, by name.
    pub schemas: Map<String, Value>,
}

/// The description of one operation.
#[derive(Debug)]
pub struct Description {
    /// The operation's name, such as `ListMembers`.
    pub name: String,
    /// The HTTP method.
    pub method: Method,
    /// The absolute path, with `{field}` for each path parameter.
    pub path: String,
    /// The privilege that the caller must have, such as `settings.modify`.
    pub privilege: Privilege,
    /// A one-sentence summary.
    pub summary: String,
    /// The full description.
    pub text: String,
    /// The request fields: URL parameters first, body fields last.
    pub fields: Vec<Field>,
    /// The kind of response.
    pub kind: Kind,
    /// The schema of the response; for a stream, of one item.
    pub output: Value,
    /// Whether the operation can return HTTP 202, which means that the change has not yet reached
    /// the other nodes.
    pub may_be_on_its_way: bool,
    /// Whether the response has an `ETag` header.
    pub has_stamp: bool,
}

/// A field of a request.
#[derive(Debug)]
pub struct Field {
    /// The field's name.
    pub name: String,
    /// The field's location in the request.
    pub place: ParamLocation,
    /// Whether the field is required.
    pub is_required: bool,
    /// The field's description.
    pub text: String,
    /// The field's schema, without the description.
    pub schema: Value,
}

impl Descriptions {
    /// Describes all operations.
    pub fn new() -> Self {
        let mut schemas = SchemaSettings::draft2020_12()
            .with(|settings| {
                settings.definitions_path = SCHEMAS.into();
                settings.meta_schema = None;
            })
            .for_serialize()
            .into_generator();
        let mut described = Vec::new();
        macro_rules! each {
            ($($operation:ty),*) => { $(described.push(Description::for_operation::<$operation>(&mut schemas));)* };
        }
        operations!(each);
        // Errors and stream gaps are not part of any operation's output type, so their schemas are
        // added explicitly.
        schemas.subschema_for::<ApiError>();
        schemas.subschema_for::<Gap>();
        let apply_transforms = true;
        let mut definitions = schemas.take_definitions(apply_transforms);
        definitions.values_mut().for_each(clean_descriptions);
        Self { operations: described, schemas: definitions }
    }
}

impl Default for Descriptions {
    fn default() -> Self {
        Self::new()
    }
}

impl Description {
    fn for_operation<O: Operation>(schemas: &mut SchemaGenerator) -> Self {
        let request = request_schema::<O>();
        let text = description_text(&request);
        Self {
            name: O::schema_name().into_owned(),
            method: O::METHOD,
            path: format!("{ROOT}{}", O::PATH).replace("{*", "{"),
            privilege: O::PRIVILEGE,
            summary: first_sentence(&text).to_owned(),
            text,
            fields: request_fields(&request, Outline::of::<O>()),
            kind: O::Answer::KIND,
            output: schemas.subschema_for::<<O::Answer as Shape>::Output>().to_value(),
            may_be_on_its_way: O::IS_ON_ITS_WAY.is_some(),
            has_stamp: O::STAMP.is_some(),
        }
    }

    /// Returns the error codes that the agent may return for this operation.
    pub fn errors(&self) -> Vec<ErrorCode> {
        possible_errors(self.method, &self.fields)
    }
}

pub(crate) fn possible_errors(method: Method, fields: &[Field]) -> Vec<ErrorCode> {
    let is_conditional = fields.iter().any(|field| field.name == IF_MATCH);
    let mut codes = ErrorCode::OF_AGENTS.to_vec();
    codes.retain(|code| match code {
        ErrorCode::Changed => is_conditional,
        ErrorCode::TooLarge => method.has_body(),
        ErrorCode::Full | ErrorCode::NeedsForce | ErrorCode::NotReached => !method.is_read_only(),
        // Only returned for requests with a method other than this operation's.
        ErrorCode::MethodNotAllowed => false,
        _ => true,
    });
    codes
}

/// Returns the schema of an operation's request, with all subschemas inlined.
fn request_schema<O: Operation>() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.inline_subschemas = true;
        settings.meta_schema = None;
    });
    let mut schema = O::json_schema(&mut settings.for_deserialize().into_generator()).to_value();
    clean_descriptions(&mut schema);
    schema
}

/// Extracts the fields from a request schema, sorted by location.
fn request_fields(request: &Value, outline: Outline) -> Vec<Field> {
    let required = request["required"].as_array().map(Vec::as_slice).unwrap_or_default();
    let mut fields = Vec::new();
    for (name, schema) in request["properties"].as_object().into_iter().flatten() {
        let place = outline.param_location(name);
        let text = description_text(schema);
        let mut schema = schema.clone();
        if let Some(schema) = schema.as_object_mut() {
            schema.remove("description");
            if place != ParamLocation::Body {
                strip_null(schema);
            }
            if place == ParamLocation::Path {
                schema.remove("default");
                schema.insert("minLength".into(), 1.into());
            }
        }
        let is_required =
            place == ParamLocation::Path || required.iter().any(|field| field == name);
        fields.push(Field { name: name.clone(), place, is_required, text, schema });
    }
    fields.sort_by_key(|field| field.place);
    fields
}

/// Removes `null` from the schema of a URL or header field, since an absent value is simply omitted
/// there.
fn strip_null(schema: &mut Map<String, Value>) {
    if schema.get("default").is_some_and(Value::is_null) {
        schema.remove("default");
    }
    if let Some(Value::Array(types)) = schema.get_mut("type") {
        types.retain(|kind| kind != "null");
        if let [only] = &types[..] {
            let only = only.clone();
            schema.insert("type".into(), only);
        }
    }
    // An optional field of a named type is `anyOf: [type, null]`. Keep only the type.
    if let Some(Value::Array(choices)) = schema.remove("anyOf")
        && let Some(Value::Object(named_type)) =
            choices.into_iter().find(|choice| choice["type"] != "null")
    {
        schema.extend(named_type);
    }
}

fn description_text(schema: &Value) -> String {
    schema["description"].as_str().unwrap_or_default().to_owned()
}

fn first_sentence(text: &str) -> &str {
    text.find(". ").map_or(text, |end| &text[..=end])
}

/// Rewrites all descriptions in a schema to remove Rust-specific syntax.
fn clean_descriptions(schema: &mut Value) {
    match schema {
        Value::Object(members) => {
            if let Some(Value::String(text)) = members.get_mut("description") {
                *text = strip_rustdoc(text);
            }
            members.values_mut().for_each(clean_descriptions);
        }
        Value::Array(items) => items.iter_mut().for_each(clean_descriptions),
        _ => {}
    }
}

/// Converts a doc comment to plain text: removes intra-doc links, joins wrapped lines, and replaces
/// `None` with `null`.
fn strip_rustdoc(comment: &str) -> String {
    let paragraphs = comment.split("\n\n").map(|paragraph| paragraph.replace('\n', " "));
    let text = paragraphs.collect::<Vec<_>>().join("\n\n").replace("`None`", "`null`");
    let mut plain = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while let Some((before, link)) = rest.split_once("[`") {
        let Some((name, after)) = link.split_once("`]") else { break };
        plain.push_str(before);
        let name = name.rsplit("::").next().unwrap_or(name);
        plain.push_str(&format!("`{name}`"));
        // Skip an explicit link target.
        let target = after.strip_prefix('(').and_then(|target| target.split_once(')'));
        rest = target.map_or(after, |(_, after)| after);
    }
    plain.push_str(rest);
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    fn description_of(name: &str) -> Description {
        let mut all = Descriptions::new().operations.into_iter();
        all.find(|operation| operation.name == name).expect("there is such an operation")
    }

    #[test]
    fn rustdoc_syntax_is_stripped() {
        for (comment, text) in [
            ("One line,\nand another.\n\nMore.", "One line, and another.\n\nMore."),
            (
                "As [`super::settings::ListDocuments`] tells; `None` is any.",
                "As `ListDocuments` tells; `null` is any.",
            ),
            (
                "Refused as [`needs_force`](super::X::Y), or not.",
                "Refused as `needs_force`, or not.",
            ),
            ("`links[0]` and [`", "`links[0]` and [`"),
        ] {
            assert_eq!(strip_rustdoc(comment), text);
        }
    }

    #[test]
    fn every_operation_and_field_is_documented() {
        let Descriptions { operations, schemas } = Descriptions::new();
        for operation in &operations {
            let name = &operation.name;
            assert!(operation.summary.ends_with('.'), "{name}: {:?}", operation.summary);
            for field in &operation.fields {
                assert!(!field.text.is_empty(), "{name} says nothing of {}", field.name);
            }
            assert!(!operation.output.to_string().contains("#/$defs"), "{name}");
        }
        let all = serde_json::to_string(&schemas).unwrap();
        assert!(!all.contains("::") && !all.contains("None"), "Rust shows in {all}");
    }

    #[test]
    fn url_fields_are_never_nullable() {
        let operation = description_of("SetFields");
        let locations: Vec<_> =
            operation.fields.iter().map(|field| (field.name.as_str(), field.place)).collect();
        assert_eq!(
            locations,
            [
                ("path", ParamLocation::Path),
                ("timeout", ParamLocation::Query),
                ("try_for", ParamLocation::Query),
                ("wait", ParamLocation::Query),
                ("if_match", ParamLocation::Header("If-Match")),
                ("secret", ParamLocation::Body),
                ("set", ParamLocation::Body),
                ("unset", ParamLocation::Body),
            ]
        );
        for field in operation.fields.iter().filter(|field| field.place != ParamLocation::Body) {
            assert!(!field.schema.to_string().contains("null"), "{field:?}");
        }
        assert!(operation.may_be_on_its_way && operation.has_stamp);
        assert!(operation.errors().contains(&ErrorCode::Changed));
        assert!(!description_of("GetStatus").errors().contains(&ErrorCode::Changed));
    }
}
