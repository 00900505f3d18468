//! Which fields the documents of sections have: the table of [`peerage_model::settings`], for people and
//! programs.

use peerage_model::access::{Area, Resource, Right, Verb};
use peerage_model::settings::{self, Rule, Section, Type};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Item, Listed, Method, Operation};

/// Tells the sections of the settings, with the fields of their documents. What lies in no section is
/// free.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct ListSections {
    /// Only the section with this name, or in which this path lies; empty for all.
    #[schemars(example = &"storage")]
    pub section: String,
}

impl Operation for ListSections {
    type Answer = Listed<SectionInfo>;
    const METHOD: Method = Method::Get;
    const PATH: &'static str = "sections";
    const VERB: Verb = Verb::audit(Area::Settings);

    fn resource(&self) -> Resource<'_> {
        Resource::Anywhere
    }
}

/// A section of the settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SectionInfo {
    /// The beginning of the paths of its documents.
    pub name: String,
    /// What its documents are for.
    pub about: String,
    /// How the last part of their paths is formed; missing where there is one document, whose path is
    /// the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The types, one of which the field `type` of each document names.
    #[serde(default)]
    pub types: Vec<TypeInfo>,
    /// The fields that a document may have, whatever its type.
    pub fields: Vec<FieldInfo>,
    /// All of that as JSON Schema (draft 2020-12).
    pub json_schema: Value,
}

impl Item for SectionInfo {
    fn right(&self) -> Option<Right<'_>> {
        // It says nothing of what is set.
        None
    }
}

/// A type of the documents of a section.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TypeInfo {
    /// What the field `type` says.
    pub name: String,
    /// What it is.
    pub about: String,
    /// The fields of this type.
    pub fields: Vec<FieldInfo>,
}

/// A field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FieldInfo {
    /// Its name.
    pub name: String,
    /// What it is for.
    pub about: String,
    /// Which values it takes, in words.
    pub expected: String,
    /// A value that fits, as it is typed.
    pub example: String,
    /// What holds where it is missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<String>,
    /// Whether a document must have it.
    pub required: bool,
    /// Whether it stays as it is as long as the document exists.
    pub fixed: bool,
    /// Whether it is a secret.
    pub secret: bool,
}

impl SectionInfo {
    /// What this version knows of the section in which a path lies.
    pub fn at(path: &str) -> Option<Self> {
        Section::of(path).map(Self::of)
    }

    /// What this version knows of a section.
    pub fn of(section: &'static Section) -> Self {
        let id = section.id.map(|form| form.expected.to_owned());
        Self {
            name: section.name.to_owned(),
            about: section.help.english.to_owned(),
            id,
            types: section.types.iter().map(TypeInfo::of).collect(),
            fields: section.fields.iter().map(FieldInfo::of).collect(),
            json_schema: settings::json_schema(section),
        }
    }
}

impl TypeInfo {
    fn of(one: &'static Type) -> Self {
        Self {
            name: one.name.to_owned(),
            about: one.help.english.to_owned(),
            fields: one.fields.iter().copied().flatten().map(FieldInfo::of).collect(),
        }
    }
}

impl FieldInfo {
    fn of(rule: &'static Rule) -> Self {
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

/// The sections of this version with their types or fields, for the help of a command.
pub fn sections_help() -> String {
    let told = |section: &peerage_model::settings::Section| {
        let (what, names) = match section.types {
            [] => ("fields", Vec::from_iter(section.fields.iter().map(|rule| rule.name))),
            types => ("types", Vec::from_iter(types.iter().map(|one| one.name))),
        };
        let id = if section.id.is_some() { "/ID" } else { "" };
        format!(
            "\n  {}{id}: {}\n          {what}: {}",
            section.name,
            section.help.english,
            names.join(", ")
        )
    };
    let sections: String = peerage_model::settings::SECTIONS.iter().map(told).collect();
    format!("Sections (`peerage settings schema SECTION` explains their fields):{sections}")
}
