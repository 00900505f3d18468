//! Exposes the settings schema of [`peerage_settings`] through the API.

use peerage_access_proto::{Privilege, Requirement, Resource};
use peerage_settings::{Rule, Section, Type};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Listed, Method, Operation, Restricted};

/// Lists the settings sections, with the fields of their documents. Documents outside every section
/// are free-form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListSections {
    /// Only the section with this name, or that contains this path; empty for all.
    #[schemars(example = &"storage")]
    pub section: String,
}

impl Operation for ListSections {
    type Answer = Listed<SectionInfo>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "sections";
    const PRIVILEGE: Privilege = Privilege::SettingsAudit;

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A section of the settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SectionInfo {
    /// The path prefix of its documents.
    pub name: String,
    /// A description of the section.
    pub about: String,
    /// The format of the id that ends each document's path. Absent if the section is a single
    /// document, whose path is the section name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The allowed values of each document's `type` field.
    #[serde(default)]
    pub types: Vec<TypeInfo>,
    /// The fields common to all types.
    pub fields: Vec<FieldInfo>,
    /// The section's schema as JSON Schema (draft 2020-12).
    pub json_schema: Value,
}

impl Restricted for SectionInfo {
    fn requirement(&self) -> Option<Requirement<'_>> {
        // No per-item check is needed, because the schema reveals nothing about the stored
        // settings.
        None
    }
}

/// A document type within a section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TypeInfo {
    /// The value of the `type` field.
    pub name: String,
    /// A description of the type.
    pub about: String,
    /// The fields of this type.
    pub fields: Vec<FieldInfo>,
}

/// The description of one field in a settings section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldInfo {
    /// The field's name.
    pub name: String,
    /// A description of the field.
    pub about: String,
    /// A description of the accepted values.
    pub expected: String,
    /// An example value, as a user would type it.
    pub example: String,
    /// The default value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Whether the field is mandatory.
    pub required: bool,
    /// Whether the field is immutable after the document is created.
    pub fixed: bool,
    /// Whether the field's value is a secret.
    pub secret: bool,
}

impl SectionInfo {
    /// Returns the description of the section that contains `path`, if any.
    pub fn at(path: &str) -> Option<Self> {
        Section::of(path).map(Self::of)
    }

    /// Builds the description of a section.
    pub fn of(section: &'static Section) -> Self {
        let id = section.id.map(|form| form.expected.to_owned());
        Self {
            name: section.name.to_owned(),
            about: section.help.english.to_owned(),
            id,
            types: section.types.iter().map(TypeInfo::from_type).collect(),
            fields: section.fields.iter().map(FieldInfo::from_rule).collect(),
            json_schema: peerage_settings::json_schema(section),
        }
    }
}

impl TypeInfo {
    fn from_type(doc_type: &'static Type) -> Self {
        Self {
            name: doc_type.name.to_owned(),
            about: doc_type.help.english.to_owned(),
            fields: doc_type.fields.iter().copied().flatten().map(FieldInfo::from_rule).collect(),
        }
    }
}

impl FieldInfo {
    fn from_rule(rule: &'static Rule) -> Self {
        Self {
            name: rule.name.to_owned(),
            about: rule.help.english.to_owned(),
            expected: rule.kind.expected(),
            example: rule.kind.example(),
            default: rule.default.map(str::to_owned),
            required: rule.required,
            fixed: rule.fixed,
            secret: rule.secret,
        }
    }
}

/// Returns CLI help text that lists the sections with their types or fields.
pub fn sections_help() -> String {
    let mut sections = String::new();
    for section in peerage_settings::SECTIONS.iter() {
        let (what, names) = match section.types {
            [] => ("fields", Vec::from_iter(section.fields.iter().map(|rule| rule.name))),
            types => ("types", Vec::from_iter(types.iter().map(|doc_type| doc_type.name))),
        };
        let id = if section.id.is_some() { "/ID" } else { "" };
        sections += &format!(
            "\n  {}{id}: {}\n          {what}: {}",
            section.name,
            section.help.english,
            names.join(", ")
        );
    }
    format!("Sections (`peerage settings schema SECTION` explains their fields):{sections}")
}

/// Returns whether the section of the document at `path` defines `field` as a string.
pub fn is_text_field(path: &str, field: &str) -> bool {
    let rule = Section::of(path).and_then(|section| section.rule(field));
    rule.is_some_and(|rule| matches!(rule.kind, peerage_settings::Kind::Text(_)))
}
