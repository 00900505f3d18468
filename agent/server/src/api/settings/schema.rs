//! Handler that lists the settings sections which this version knows.

use std::collections::BTreeMap;

use peerage_access_proto::Caller;
use peerage_api::settings::schema::{ListSections, SectionInfo};
use peerage_api::{ApiError, ApiResult, ErrorCode};
use peerage_settings::{SECTIONS, Section};
use serde_json::json;

use crate::api::{Agent, List, Serve};

impl Serve<ListSections> for Agent {
    async fn serve(&self, _: &Caller, request: ListSections) -> ApiResult<List<SectionInfo>> {
        let wanted = request.section.trim_end_matches('/');
        let is_match = |section: &&Section| {
            section.name == wanted || section.name.starts_with(&format!("{wanted}/"))
        };
        let found: Vec<&'static Section> = match wanted {
            "" => SECTIONS.iter().collect(),
            path => match Section::of(path) {
                Some(section) => vec![section],
                None => SECTIONS.iter().filter(is_match).collect(),
            },
        };
        if found.is_empty() {
            let message =
                format!("{wanted} is not in a built-in section, so it may have any fields");
            return Err(ApiError::new(ErrorCode::NotFound, message)
                .hint("`peerage settings schema` lists the sections"));
        }
        Ok(List::from_vec(found.into_iter().map(describe_section).collect()))
    }
}

/// Describes a section, and marks the types and fields that are stored but have no effect.
pub fn describe_section(section: &'static Section) -> SectionInfo {
    let mut info = SectionInfo::of(section);
    mark_descriptions(section, &mut info);
    annotate_json_schema(section, &mut info);
    info
}

/// Appends "(stored only)" to the description of each type and field without effect.
fn mark_descriptions(section: &Section, info: &mut SectionInfo) {
    const MARK: &str = " (stored only)";
    for kind in &mut info.types {
        if section.is_type_stored_only(&kind.name) {
            kind.about += MARK;
        }
        for field in &mut kind.fields {
            if section.is_field_stored_only(Some(&kind.name), &field.name) {
                field.about += MARK;
            }
        }
    }
    for field in &mut info.fields {
        // The types that have an effect, but ignore this field.
        let ignoring_types = section.types.iter().map(|kind| kind.name).filter(|name| {
            !section.is_type_stored_only(name)
                && section.is_field_stored_only(Some(name), &field.name)
        });
        let types = Vec::from_iter(ignoring_types).join(", ");
        let is_ignored_by_all_types = section.is_field_stored_only(None, &field.name);
        if is_ignored_by_all_types {
            field.about += MARK;
        } else if !types.is_empty() {
            field.about += &format!(" (stored only for {types})");
        }
    }
}

/// Adds the annotation `x-stored-only` for programs. It has the names of the `types`, and of the
/// `fields` for each type, or for `""` in a section without types.
fn annotate_json_schema(section: &Section, info: &mut SectionInfo) {
    let type_names = section.types.iter().map(|kind| kind.name);
    let types = Vec::from_iter(type_names.filter(|name| section.is_type_stored_only(name)));

    let mut document_types = Vec::from_iter(section.types.iter().map(Some));
    if document_types.is_empty() {
        // The documents of this section have no type.
        document_types.push(None);
    }
    let mut fields = BTreeMap::new();
    for document_type in document_types {
        let type_name = document_type.map(|kind| kind.name);
        let mut field_names = Vec::from_iter(section.rules(document_type).map(|rule| rule.name));
        field_names.retain(|field| section.is_field_stored_only(type_name, field));
        if !field_names.is_empty() {
            fields.insert(type_name.unwrap_or_default(), field_names);
        }
    }

    // All fields of a stored-only type are stored only too, so `fields` also covers `types`.
    if !fields.is_empty() {
        info.json_schema["x-stored-only"] = json!({"types": types, "fields": fields});
    }
}
